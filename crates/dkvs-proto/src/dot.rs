//! The encoding of a dot, which records, parts and contexts share. A dot names a write by its author, an [`Actor`], and
//! a counter. The actor's epoch is unrelated to the epoch of a view.

use dkvs_core::causal::version::{Actor, Dot};

use crate::read::Reader;

/// The length of an encoded dot.
pub const DOT_LEN: usize = 20;

/// Appends a dot's [`DOT_LEN`] bytes.
pub fn write_dot(dot: Dot, into: &mut Vec<u8>) {
    into.extend_from_slice(&dot.actor.incarnation.to_be_bytes());
    into.extend_from_slice(&dot.actor.epoch.to_be_bytes());
    into.extend_from_slice(&dot.counter.to_be_bytes());
}

/// The dot that [`write_dot`] wrote at the start of `bytes`; `None` when there is none.
#[must_use]
pub fn first_dot(bytes: &[u8]) -> Option<Dot> {
    read_dot(&mut Reader(bytes))
}

pub(crate) fn read_dot(reader: &mut Reader<'_>) -> Option<Dot> {
    let actor = Actor { incarnation: reader.u64()?, epoch: reader.u32()? };
    let counter = reader.u64()?;
    if counter == 0 {
        return None; // An actor counts its events from 1.
    }
    Some(Dot { actor, counter })
}
