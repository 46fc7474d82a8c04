//! Merges sorted layers of writes. For each key, the newest layer wins.

use std::cmp::Ordering;
use std::iter::Peekable;

use bytes::Bytes;

use crate::StoreError;

/// Writes, sorted by their keys. `None` removes the key.
pub type Layer<'a, V> = Box<dyn Iterator<Item = Result<(Bytes, Option<V>), StoreError>> + 'a>;

/// Merges `layers`, which are given newest first, and leaves out removed keys. The merge is lazy: it reads no entry
/// before it is needed.
///
/// `order` is the sort order of the layers: `Less` for ascending keys, `Greater` for descending ones.
pub fn merge<V>(
    layers: Vec<Layer<'_, V>>,
    order: Ordering,
) -> impl Iterator<Item = Result<(Bytes, V), StoreError>> {
    let mut layers: Vec<_> = layers.into_iter().map(Iterator::peekable).collect();
    std::iter::from_fn(move || next(&mut layers, order).transpose())
        .filter_map(|write| write.map(|(key, value)| Some((key, value?))).transpose())
}

/// Takes the first key of all layers, with its newest write.
fn next<V>(
    layers: &mut [Peekable<Layer<'_, V>>],
    order: Ordering,
) -> Result<Option<(Bytes, Option<V>)>, StoreError> {
    let mut first: Option<(usize, &Bytes)> = None;
    for (at, layer) in layers.iter_mut().enumerate() {
        match layer.peek() {
            Some(Ok((key, _))) if first.is_none_or(|(_, first)| key.cmp(first) == order) => {
                first = Some((at, key));
            }
            // The merge cannot continue, because the key of the corrupt entry is unknown.
            Some(Err(error)) => return Err(error.clone()),
            Some(Ok(_)) | None => {}
        }
    }
    let Some((at, _)) = first else { return Ok(None) };
    let Some((key, newest)) = layers[at].next().transpose()? else { return Ok(None) };
    for older in &mut layers[at + 1..] {
        older.next_if(|entry| entry.as_ref().is_ok_and(|(other, _)| *other == key));
    }
    Ok(Some((key, newest)))
}
