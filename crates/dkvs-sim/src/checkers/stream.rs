//! Sorts the calls on the [stream](crate::history::stream). A register that may have gone back counts only up to that
//! moment.

use super::redis::by_key;
use crate::history::History;
use crate::history::redis::{Call, KeyUse, Request, Token};
use crate::history::stream::{EntryId, GROUPS, GroupState, GroupStep, StreamStep};

/// What a snapshot tells by lacking a group.
static ABSENT: GroupState =
    GroupState { last_delivered: EntryId(0, 0), pending: Vec::new(), held: Vec::new() };

pub(crate) struct StreamCalls {
    pub(crate) calls: Vec<Call>,
}

/// The calls that tell of one group.
#[derive(Clone, Copy)]
pub(crate) struct GroupCalls<'a> {
    pub(crate) number: usize,
    calls: &'a [Call],
}

impl StreamCalls {
    pub(crate) fn of(history: &History) -> Self {
        Self { calls: by_key(history, KeyUse::Stream).concat() }
    }

    pub(crate) fn addition(&self, token: Token) -> Option<&Call> {
        self.calls.iter().find(|call| call.request == Request::Stream(StreamStep::Add(token)))
    }

    /// The highest id that a reply has shown before this call.
    pub(crate) fn last_id_before(&self, later: &Call) -> Option<EntryId> {
        self.calls.iter().filter(|call| call.precedes(later)).flat_map(Call::ids).max()
    }

    pub(crate) fn group(&self, number: usize) -> GroupCalls<'_> {
        GroupCalls { number, calls: &self.calls }
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = GroupCalls<'_>> {
        (0..GROUPS).map(|number| self.group(number))
    }
}

impl<'a> GroupCalls<'a> {
    pub(crate) fn snapshots(self) -> impl Iterator<Item = (&'a Call, &'a GroupState)> {
        let reads = self.calls.iter().filter(|call| call.request == Request::Read);
        reads.filter_map(move |read| Some((read, read.answer()?.groups.get(&self.number).unwrap_or(&ABSENT))))
    }

    pub(crate) fn steps(self) -> impl Iterator<Item = (&'a Call, GroupStep)> {
        self.calls.iter().filter_map(move |call| {
            let (consumer, step) = call.group_step()?;
            (consumer.group == self.number).then_some((call, step))
        })
    }

    pub(crate) fn calls_of(self, wanted: GroupStep) -> impl Iterator<Item = &'a Call> {
        self.steps().filter(move |(_, step)| *step == wanted).map(|(call, _)| call)
    }

    /// The calls that ask for new entries.
    pub(crate) fn deliveries(self) -> impl Iterator<Item = &'a Call> {
        self.steps().filter(|(_, step)| step.takes_new_entries()).map(|(call, _)| call)
    }

    /// The highest id that is known to have been delivered before this call.
    pub(crate) fn delivered_before(self, later: &Call) -> EntryId {
        let received = self.steps().filter(|(call, _)| call.precedes(later)).flat_map(|(call, _)| call.ids());
        let seen =
            self.snapshots().filter(|(read, _)| read.precedes(later)).map(|(_, state)| state.last_delivered);
        received.chain(seen).max().unwrap_or_default()
    }
}
