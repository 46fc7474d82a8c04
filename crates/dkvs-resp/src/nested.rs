//! Serializes the lists within a [`Reply`](crate::Reply) for another front end. It limits their depth, because serde
//! recurses.

use std::cell::Cell;

use dkvs_proto::limits::LIST_LEN_MAX;
use dkvs_proto::wire;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

const DEPTH_MAX: usize = 16;

const TOO_LARGE: &str = "a reply is too deep or too long";

thread_local! {
    static DEPTH: Cell<usize> = const { Cell::new(0) };
}

pub(crate) fn serialize<S: Serializer, T: Serialize>(list: &[T], to: S) -> Result<S::Ok, S::Error> {
    let written = if list.len() <= LIST_LEN_MAX { descend(|| wire::list::serialize(list, to)) } else { None };
    written.unwrap_or_else(|| Err(ser::Error::custom(TOO_LARGE)))
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<Vec<T>, D::Error> {
    descend(|| wire::list::deserialize(from)).unwrap_or_else(|| Err(de::Error::custom(TOO_LARGE)))
}

/// Runs `work` one level deeper. `None` at the limit.
fn descend<A>(work: impl FnOnce() -> A) -> Option<A> {
    let depth = DEPTH.get();
    if depth == DEPTH_MAX {
        return None;
    }
    DEPTH.set(depth + 1);
    let result = work();
    DEPTH.set(depth);
    Some(result)
}
