//! A machine from its boot to a power cut: one file system, and the processes that open the store on it one at a time.

use std::collections::BTreeMap;
use std::fmt::Display;

use super::model::Model;
use crate::file_system::simulated::random::Random;
use crate::file_system::simulated::{Disk, SimulatedFileSystem};

pub(super) struct Machine {
    pub(super) fs: SimulatedFileSystem,
    pub(super) model: Model,
    pub(super) random: Random,
    /// The last batch that a caller knows to be committed. It outlives a process, but maybe not a power cut.
    pub(super) acknowledged: usize,
    /// How often the processes have done each kind of background work.
    pub(super) work: BTreeMap<&'static str, usize>,
    /// The seed and the power cuts that have led here.
    pub(super) story: String,
    disk_at_boot: Disk,
}

/// What a power cut leaves of the changes that are not synced.
#[derive(Clone, Copy, Debug)]
pub(super) enum Unsynced {
    Lost,
    Torn,
}

impl Machine {
    pub(super) fn new(seed: u64) -> Self {
        Self::boot(Disk::empty(), Model::new(), Random::new(seed), format!("seed {seed}"))
    }

    fn boot(disk: Disk, model: Model, random: Random, story: String) -> Self {
        Self {
            fs: SimulatedFileSystem::new(disk.clone()),
            acknowledged: model.latest,
            model,
            random,
            work: BTreeMap::new(),
            disk_at_boot: disk,
            story,
        }
    }

    /// A copy that would continue as this machine does. It counts its operations and events from zero.
    pub(super) fn fork(&self) -> Self {
        let model = self.model.rebased(self.fs.event_count());
        let copy = Self::boot(self.fs.disk(), model, self.random.clone(), self.story());
        Self { acknowledged: self.acknowledged, ..copy }
    }

    /// Goes back to the moment after each event so far. For each of the `cuts` that are asked for at that moment, it
    /// cuts the power and passes the machine that boots to `check`.
    pub(super) fn cut_power(
        &mut self,
        mut cuts: impl FnMut(usize) -> &'static [Unsynced],
        mut check: impl FnMut(Machine),
    ) {
        let mut disk = self.disk_at_boot.clone();
        for (events, event) in (1..).zip(self.fs.events()) {
            disk.apply(event.change);
            for unsynced in cuts(events) {
                let image = match unsynced {
                    Unsynced::Lost => disk.synced_image(),
                    Unsynced::Torn => disk.torn_image(&mut self.random),
                };
                let cut = format!("power cut ({unsynced:?}) after event {events}");
                let story = format!("{}; {cut}, {} {}", self.story(), event.verb, event.path.display());
                let random = Random::new(self.random.next());
                check(Self::boot(image, self.model.rebased(events), random, story));
            }
        }
    }

    /// Records that the store has acknowledged this batch as durable.
    pub(super) fn promise(&mut self, batch: usize) {
        self.model.promise(batch, self.fs.event_count());
    }

    /// Only an injected failure may cause an error.
    pub(super) fn excuse(&self, error: impl Display) {
        if self.fs.failure().is_none() {
            self.fail(error);
        }
    }

    /// Repeats an `attempt` that the injected failure has hit.
    pub(super) fn with_retry<A, E: Display>(&self, attempt: impl Fn() -> Result<A, E>) -> A {
        let had_failure = self.fs.failure().is_some();
        attempt().unwrap_or_else(|error| {
            if had_failure {
                self.fail(error);
            }
            self.excuse(error);
            attempt().unwrap_or_else(|error| self.fail(error))
        })
    }

    pub(super) fn fail(&self, fault: impl Display) -> ! {
        panic!("{}: {fault}", self.story())
    }

    fn story(&self) -> String {
        match self.fs.failure() {
            Some(failure) => format!("{}; failed {failure}", self.story),
            None => self.story.clone(),
        }
    }
}
