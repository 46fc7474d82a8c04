//! Keys and values, owned or borrowed.

use std::borrow::Cow;

use bytes::Bytes;

/// A key or a value. Anything that is `Into<Bytes>`, such as owned data and literals, is passed without a copy. Pass
/// anything else by reference, including a `&str` or `&[u8]` that is not `'static`:
///
/// ```no_run
/// async fn copy(client: &dkvs::Client, from: &str, to: String) -> Result<(), dkvs::Error> {
///     if let Some(value) = client.get(&from).await?.value()? {
///         client.put(&to, value).await?;
///     }
///     client.put("last copy", to).await.map(drop)
/// }
/// ```
///
/// The compiler infers `How`. It keeps the implementations for references apart from the one for `Into<Bytes>`.
pub trait IntoBytes<How> {
    /// Converts the key or value to `Bytes`.
    fn into_bytes(self) -> Bytes;
}

/// Marks the [`IntoBytes`] implementation for types that are `Into<Bytes>`.
#[derive(Debug)]
#[non_exhaustive]
pub enum Owned {}

/// Marks the [`IntoBytes`] implementations for references.
#[derive(Debug)]
#[non_exhaustive]
pub enum Borrowed {}

impl<T: Into<Bytes>> IntoBytes<Owned> for T {
    fn into_bytes(self) -> Bytes {
        self.into()
    }
}

impl IntoBytes<Borrowed> for &Bytes {
    fn into_bytes(self) -> Bytes {
        self.clone()
    }
}

impl<const N: usize> IntoBytes<Borrowed> for &[u8; N] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

macro_rules! by_copy {
    ($($type:ty => $bytes:ident),*) => {$(
        impl IntoBytes<Borrowed> for &$type {
            fn into_bytes(self) -> Bytes {
                Bytes::copy_from_slice(self.$bytes())
            }
        }
    )*};
}

by_copy!(String => as_bytes, &str => as_bytes, Cow<'_, str> => as_bytes, Vec<u8> => as_slice, &[u8] => as_ref);
