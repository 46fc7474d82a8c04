//! The blocked commands of a bundle, from the clients of all servers. They wait at the writer, in order of arrival.
//!
//! A write of a key *wakes* the key's lines. The batch then runs the first command of each woken line, before any other
//! transaction. A command that finds its data becomes a member, and so shares the commit of the write. One that finds
//! nothing goes back to its place, and its lines sleep again. So a push costs two tries, however many clients wait.
//!
//! A key has a *line* for each thing that commands want of it: elements of a list, new entries for a group, and so on.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use dkvs_commands::transaction::WorkingCopy;
use dkvs_driver::absence::{Absences, Clearance};

use crate::jobs::{Job, Transaction};
use crate::patience::{Level, Place};
use crate::queued::{Caller, NOT_RUN, QueuedTransaction, StepSize};

#[derive(Default)]
pub(crate) struct Waiters {
    all: BTreeMap<Place, Waiter>,
    /// The lines of each key, by the encoded command that counts what they want.
    lines: BTreeMap<Bytes, BTreeMap<Bytes, Line>>,
    /// The keys that may have a woken line, in the order of their writes.
    woken: VecDeque<Bytes>,
    /// The keys that may have data for a command that was [passed over](is_passed_over).
    passed_over: BTreeSet<Bytes>,
}

struct Waiter {
    queued: QueuedTransaction,
    /// Each of its keys, with the name of its line there.
    lines: Vec<(Bytes, Bytes)>,
}

#[derive(Default)]
struct Line {
    places: BTreeSet<Place>,
    is_woken: bool,
}

impl Waiters {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn has_woken(&self) -> bool {
        !self.woken.is_empty() && !self.is_empty()
    }

    /// Adds a blocking command. Unless it `is_woken`, it has just found nothing, and so would those in its lines.
    pub(crate) fn add(&mut self, mut queued: QueuedTransaction, is_woken: bool) {
        let Some(patience) = &queued.patience else { return queued.fail(NOT_RUN) };
        let place = patience.place;
        patience.note_blocked();
        if let Caller::Origin(link, number) = &queued.caller {
            link.tell_blocked(*number);
        }
        let lines = lines_of(&queued.transaction);
        for (key, name) in &lines {
            let line = self.lines.entry(key.clone()).or_default().entry(name.clone()).or_default();
            line.places.insert(place);
            line.is_woken = is_woken;
            if is_woken {
                self.woken.push_front(key.clone());
            }
        }
        queued.size = StepSize::Shared;
        self.all.insert(place, Waiter { queued, lines });
    }

    /// Wakes the lines of the keys that the present transaction has written.
    pub(crate) fn note_writes(&mut self, copy: &WorkingCopy<'_>) {
        if self.is_empty() {
            return;
        }
        match copy.written_keys().filter(|_| !copy.may_have_flushed()) {
            Some(keys) => keys.for_each(|key| self.wake(key)),
            None => self.wake_all(),
        }
    }

    pub(crate) fn wake_all(&mut self) {
        self.lines.values_mut().flat_map(BTreeMap::values_mut).for_each(|line| line.is_woken = true);
        self.woken = self.lines.keys().cloned().collect();
    }

    /// Gives the commands that were passed over another chance.
    pub(crate) fn wake_passed_over(&mut self) {
        for key in std::mem::take(&mut self.passed_over) {
            self.wake(&key);
        }
    }

    /// Removes the next command to try.
    pub(crate) fn take_woken(&mut self, absences: &Absences) -> Option<QueuedTransaction> {
        loop {
            let key = self.woken.front()?;
            let mut first = None;
            for line in self
                .lines
                .get_mut(key)
                .into_iter()
                .flat_map(BTreeMap::values_mut)
                .filter(|line| line.is_woken)
            {
                let found =
                    line.places.iter().find(|place| !is_passed_over(&self.all[place].queued, absences));
                if found != line.places.first() {
                    self.passed_over.insert(key.clone());
                }
                line.is_woken = found.is_some();
                first = first.into_iter().chain(found.copied()).min();
            }
            match first {
                Some(place) => return self.remove(place),
                None => self.woken.pop_front(),
            };
        }
    }

    pub(crate) fn remove(&mut self, place: Place) -> Option<QueuedTransaction> {
        let Waiter { queued, lines } = self.all.remove(&place)?;
        for (key, name) in lines {
            let Some(lines) = self.lines.get_mut(&key) else { continue };
            if lines.get_mut(&name).is_some_and(|line| line.places.remove(&place) && line.places.is_empty()) {
                lines.remove(&name);
            }
            if lines.is_empty() {
                self.lines.remove(&key);
            }
        }
        Some(queued)
    }

    /// Removes the commands that wait no longer, because of their clients or their origins.
    pub(crate) fn take_ended(&mut self) -> Vec<QueuedTransaction> {
        let has_ended = |queued: &QueuedTransaction| queued.level() != Level::Blocks || queued.is_unheard();
        let ended = self.all.iter().filter(|(_, waiter)| has_ended(&waiter.queued)).map(|(place, _)| *place);
        Vec::from_iter(ended).into_iter().filter_map(|place| self.remove(place)).collect()
    }

    /// Removes all commands, in their order.
    pub(crate) fn take_all(&mut self) -> impl DoubleEndedIterator<Item = QueuedTransaction> + use<> {
        std::mem::take(self).all.into_values().map(|waiter| waiter.queued)
    }

    fn wake(&mut self, key: &Bytes) {
        if let Some(lines) = self.lines.get_mut(key) {
            lines.values_mut().for_each(|line| line.is_woken = true);
            self.woken.push_back(key.clone());
        }
    }
}

/// Whether a command's client may be gone, so that an element would be safer with the next one.
fn is_passed_over(queued: &QueuedTransaction, absences: &Absences) -> bool {
    match &queued.caller {
        Caller::Origin(link, _) => link.is_overdue(),
        Caller::Local(_) | Caller::Nobody | Caller::GivenUp => {
            queued.arrived.is_some_and(|arrived| absences.clearance(arrived) == Clearance::Wait)
        }
    }
}

fn lines_of(transaction: &Transaction) -> Vec<(Bytes, Bytes)> {
    match &transaction.jobs[..] {
        [Job::Pop(pop)] => {
            let name = pop.length().encode();
            pop.keys.iter().map(|key| (key.clone(), name.clone())).collect()
        }
        [Job::ReadStreams { read, .. }] => {
            let name = |index| read.backlog(index).map(|backlog| backlog.encode()).unwrap_or_default();
            read.keys.iter().enumerate().map(|(index, key)| (key.clone(), name(index))).collect()
        }
        _ => Vec::new(),
    }
}
