//! The slowest commands of the last minutes, for `top` and the live page.
//!
//! The slow log cannot show them: while one command holds up a bundle, all commands that wait for it are slow too, and
//! push it out of the log. They may even take longer than the command that holds them up. So this ranking leaves out
//! the commands that mostly waited for a known cause.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dkvs_proto::message::activity::SlowCommand;
use tokio::time::Instant;

/// Limit on the commands in a period, and in a report.
const COMMANDS_MAX: usize = 20;

/// Each period has its own ranking, so that the next slowest commands are known when an old one ages out.
const PERIOD: Duration = Duration::from_secs(15);
const AGE_MAX: Duration = Duration::from_secs(120);

/// The number of causes that are remembered for the commands that end after them.
const CAUSES_MAX: usize = 16;

/// A slow command, with what the ranking needs to know of it.
#[derive(Clone)]
pub(crate) struct Candidate {
    pub(crate) command: SlowCommand,
    /// The command's name in the command table.
    pub(crate) name: &'static str,
    pub(crate) first_key: Option<Bytes>,
    pub(crate) bundle: Option<u8>,
    pub(crate) end: Instant,
    pub(crate) blame: Blame,
}

/// Whether a command caused the time that it took.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Blame {
    /// The command is a script whose own run was slow, or its reply is long.
    Cause,
    /// The command may have worked or waited.
    Unknown,
    /// Another command of the same step represents it in the ranking.
    Companion,
}

#[derive(Default)]
pub(super) struct Ranking {
    /// The oldest first.
    periods: VecDeque<Period>,
    /// The latest first.
    causes: VecDeque<Candidate>,
}

struct Period {
    start: Instant,
    /// The slowest first.
    ranked: Vec<Candidate>,
}

impl Ranking {
    pub(super) fn offer(&mut self, candidate: &Candidate, now: Instant) {
        if candidate.blame == Blame::Companion || candidate.has_waited_for(&self.causes) {
            return;
        }
        self.expire(now);
        if candidate.blame == Blame::Cause {
            self.causes.push_front(candidate.clone());
            self.causes.truncate(CAUSES_MAX);
            for period in &mut self.periods {
                period.ranked.retain(|other| !other.has_waited_for(&self.causes));
            }
        }
        match self.periods.back_mut() {
            Some(period) if now - period.start < PERIOD => period.offer(candidate),
            Some(_) | None => self.periods.push_back(Period { start: now, ranked: vec![candidate.clone()] }),
        }
    }

    /// The slowest commands. A repeated command appears once, so that it does not hide all others.
    pub(super) fn slowest(&mut self, now: Instant) -> Vec<SlowCommand> {
        self.expire(now);
        let mut all = Vec::from_iter(self.periods.iter().flat_map(|period| &period.ranked));
        all.sort_by_key(|candidate| Reverse(candidate.time()));
        let mut seen = BTreeSet::new();
        let distinct = all.into_iter().filter(|candidate| seen.insert(candidate.identity()));
        distinct.take(COMMANDS_MAX).map(|candidate| candidate.command.clone()).collect()
    }

    fn expire(&mut self, now: Instant) {
        self.periods.retain(|period| now - period.start < AGE_MAX);
    }
}

impl Period {
    fn offer(&mut self, candidate: &Candidate) {
        let is_same = |other: &Candidate| other.identity() == candidate.identity();
        let rank = self.ranked.partition_point(|other| other.time() >= candidate.time());
        if rank < COMMANDS_MAX && !self.ranked[..rank].iter().any(is_same) {
            self.ranked.retain(|other| !is_same(other));
            self.ranked.insert(rank, candidate.clone());
            self.ranked.truncate(COMMANDS_MAX);
        }
    }
}

impl Candidate {
    fn time(&self) -> Duration {
        Duration::from_micros(self.command.duration_us)
    }

    /// What repeats of a command have in common: the database, the name, the script's title and the first key.
    fn identity(&self) -> (u8, &str, &Bytes, Option<&Bytes>) {
        // Libraries send a script once by its source, and then by its hash.
        let name = if self.name.starts_with("eval") { "eval" } else { self.name };
        (self.command.db, name, &self.command.script, self.first_key.as_ref())
    }

    /// Whether these causes were running on the command's bundle or key for most of its time.
    fn has_waited_for(&self, causes: &VecDeque<Self>) -> bool {
        let waits =
            causes.iter().filter(|cause| self.shares_register(cause)).map(|cause| self.overlap(cause));
        self.blame != Blame::Cause && waits.sum::<Duration>() > self.time() / 2
    }

    fn shares_register(&self, other: &Self) -> bool {
        if self.bundle.is_some() {
            return self.bundle == other.bundle;
        }
        self.command.db == other.command.db && self.first_key.is_some() && self.first_key == other.first_key
    }

    fn overlap(&self, other: &Self) -> Duration {
        let first_end = self.end.min(other.end);
        let time_until_then = |candidate: &Self| candidate.time().saturating_sub(candidate.end - first_end);
        time_until_then(self).min(time_until_then(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(key: u64, duration_us: u64) -> SlowCommand {
        SlowCommand {
            time_ms: 0,
            duration_us,
            db: 1,
            words: vec!["GET".into(), key.to_string().into()],
            script: Default::default(),
            client: String::new(),
            client_name: Bytes::new(),
        }
    }

    fn candidate(command: SlowCommand, end: Instant) -> Candidate {
        let first_key = command.words.last().cloned();
        Candidate { command, name: "get", first_key, bundle: None, end, blame: Blame::Unknown }
    }

    #[test]
    fn commands_that_wait_for_a_slow_script_are_left_out() {
        let end = Instant::now();
        let later = end + Duration::from_millis(8);
        let in_bundle = |db, command, end| Candidate { bundle: Some(db), ..candidate(command, end) };
        let script = SlowCommand { words: vec!["EVAL".into()], ..get(0, 9_000) };
        let mut ranking = Ranking::default();
        (1..=40).for_each(|key| ranking.offer(&in_bundle(16, get(key, 10_000), end), end));
        ranking.offer(
            &Candidate { name: "eval", blame: Blame::Cause, ..in_bundle(16, script.clone(), end) },
            end,
        );
        ranking.offer(&in_bundle(16, get(41, 10_000), end), end);
        // These two were slow for other reasons.
        ranking.offer(&in_bundle(17, get(42, 8_000), end), end);
        ranking.offer(&in_bundle(16, get(43, 8_500), later), later);
        assert_eq!(ranking.slowest(later), [script, get(43, 8_500), get(42, 8_000)]);
    }

    #[test]
    fn the_slowest_command_outlasts_many_others_until_it_is_old() {
        let start = Instant::now();
        let mut ranking = Ranking::default();
        for duration_us in [8_000, 9_000, 7_000] {
            ranking.offer(&candidate(get(0, duration_us), start), start);
        }
        for now in [start, start + PERIOD] {
            (1..=1_000).for_each(|key| ranking.offer(&candidate(get(key, key), now), now));
        }
        assert_eq!(ranking.slowest(start + PERIOD)[..3], [get(0, 9_000), get(1_000, 1_000), get(999, 999)]);
        assert_eq!(ranking.slowest(start + AGE_MAX)[0], get(1_000, 1_000));
        assert_eq!(ranking.slowest(start + AGE_MAX + PERIOD), []);
    }
}
