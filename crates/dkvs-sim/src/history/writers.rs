//! The part of the history that is about the writers of bundles.

use std::collections::BTreeMap;
use std::ops::Range;

use super::Micros;
use super::redis::OutagePop;

/// The terms of all bundles, and the results of the scenes that need a writer.
#[derive(Clone, Debug, Default)]
pub struct Writers {
    /// The first claim that any disk has stored, by its bundle and its term. It may have stayed undecided.
    pub claims: BTreeMap<(u8, u64), Claim>,
    /// The time in which the only fault was a cut link between the writer and another front end.
    pub single_cut: Option<Range<Micros>>,
    /// The result of the outage after the faults, if an origin has relayed its pop.
    pub relayed_pop: Option<OutagePop>,
    /// What the clients have got that were blocked at all front ends.
    pub line: Option<ServedLine>,
    /// Whether an element has stayed in its list, although a client was blocked for it at a silent origin.
    pub is_kept_from_silent_origin: Option<bool>,
}

/// A header that names a new writer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// When a disk has first stored it.
    pub at: Micros,
    /// The name of the writer's server.
    pub server: String,
}

/// The result of one push of the elements 0, 1 and so on, for which as many clients were blocked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServedLine {
    /// The element of each client, in the order of their arrival.
    pub received: Vec<usize>,
    /// The length of the list, by the next command of the push's pipeline.
    pub left: i64,
}

impl Writers {
    /// The claims of one bundle, in the order of their terms.
    pub(crate) fn claims_of(&self, db: u8) -> impl Iterator<Item = &Claim> {
        self.claims.range((db, 0)..=(db, u64::MAX)).map(|(_, claim)| claim)
    }
}
