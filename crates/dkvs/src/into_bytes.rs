//! Keys and values, owned or borrowed.

use std::borrow::Cow;

use bytes::Bytes;

/// A key or a value. Owned data and literals, all that is `Into<Bytes>`, are passed without a copy. Lend anything else
/// with `&`, also a `&str` or `&[u8]` that is not `'static`:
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
    /// Converts it.
    fn into_bytes(self) -> Bytes;
}

/// Marks the [`IntoBytes`] of all that is `Into<Bytes>`.
#[derive(Debug)]
#[non_exhaustive]
pub enum Owned {}

/// Marks the [`IntoBytes`] of references.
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
