//! Sorts the calls on the [bank](crate::history::bank). A bundle that may have gone back counts only up to that moment.

use std::collections::BTreeSet;

use super::redis::by_key;
use crate::history::History;
use crate::history::bank::{BankKey, Snapshot, Step, Token};
use crate::history::redis::{Call, KeyUse, Request};

pub(crate) struct Bank {
    pub(crate) calls: Vec<Call>,
}

/// An `EXEC` with its `WATCH`.
pub(crate) struct Guarded<'a> {
    pub(crate) key: BankKey,
    pub(crate) watch: &'a Call,
    pub(crate) exec: &'a Call,
}

impl Bank {
    pub(crate) fn of(history: &History) -> Self {
        Self { calls: by_key(history, KeyUse::Bank).concat() }
    }

    pub(crate) fn snapshots(&self) -> impl Iterator<Item = (&Call, &Snapshot)> {
        self.calls.iter().filter_map(|call| Some((call, call.snapshot()?)))
    }

    /// The snapshots that have this receipt.
    pub(crate) fn snapshots_after(&self, receipt: Token) -> impl Iterator<Item = (&Call, &Snapshot)> {
        self.snapshots().filter(move |(read, _)| read.shows(receipt))
    }

    /// The steps that have changed something, or may have.
    pub(crate) fn changes(&self) -> impl Iterator<Item = (&Call, Step)> {
        self.calls.iter().filter(|call| call.may_be_granted()).filter_map(|call| Some((call, call.step()?)))
    }

    /// The steps whose receipts a snapshot has.
    pub(crate) fn seen_by(&self, read: &Call) -> impl Iterator<Item = Step> {
        self.calls
            .iter()
            .filter_map(Call::step)
            .filter(|step| step.receipt().is_some_and(|token| read.shows(token)))
    }

    /// The flushes that have run, or may have.
    pub(crate) fn flushes(&self) -> impl Iterator<Item = &Call> {
        self.changes().filter(|(_, step)| *step == Step::Flush).map(|(call, _)| call)
    }

    pub(crate) fn may_flush_between(&self, first: &Call, last: &Call) -> bool {
        self.flushes().any(|flush| !flush.precedes(first) && !last.precedes(flush))
    }

    /// The eras that replies have named.
    pub(crate) fn eras(&self) -> BTreeSet<Token> {
        self.calls.iter().filter_map(Call::era).collect()
    }

    pub(crate) fn guarded(&self) -> impl Iterator<Item = Guarded<'_>> {
        self.calls.iter().enumerate().filter_map(|(at, watch)| {
            let Request::Step(Step::Watch(key)) = watch.request else { return None };
            let exec = self.calls[at + 1..].iter().find(|call| call.connection == watch.connection)?;
            Some(Guarded { key, watch, exec })
        })
    }

    /// The calls that have written a key, or may have.
    pub(crate) fn writes(&self, key: BankKey) -> impl Iterator<Item = &Call> {
        self.changes().filter(move |(_, step)| step.writes(key)).map(|(call, _)| call)
    }
}
