//! Serializes the lists within a [`Reply`](crate::Reply) for another front end. It limits their depth, because serde
//! recurses.

use std::cell::Cell;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

/// It lies above the nesting of any script's reply.
const DEPTH_MAX: usize = 300;

const TOO_DEEP: &str = "a reply is nested too deeply";

thread_local! {
    static DEPTH: Cell<usize> = const { Cell::new(0) };
}

pub(crate) fn serialize<S: Serializer, T: Serialize>(list: &[T], to: S) -> Result<S::Ok, S::Error> {
    descend(|| list.serialize(to)).unwrap_or_else(|| Err(ser::Error::custom(TOO_DEEP)))
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<Vec<T>, D::Error> {
    descend(|| Vec::deserialize(from)).unwrap_or_else(|| Err(de::Error::custom(TOO_DEEP)))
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
