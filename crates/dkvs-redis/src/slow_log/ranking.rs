//! The slowest commands of the last minutes, for `top` and the live page.
//!
//! The log cannot tell them: while one command holds up a bundle, all that wait for it are slow too, and push it out.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dkvs_proto::message::activity::SlowCommand;
use tokio::time::Instant;

/// The commands of a period, and of a report.
const COMMANDS_MAX: usize = 20;

/// Each period has its own ranking, so that the next slowest commands are known when an old one goes.
const PERIOD: Duration = Duration::from_secs(15);
const AGE_MAX: Duration = Duration::from_secs(120);

#[derive(Default)]
pub(super) struct Ranking {
    /// The oldest first.
    periods: VecDeque<Period>,
}

struct Period {
    start: Instant,
    /// The slowest first.
    commands: Vec<SlowCommand>,
}

impl Ranking {
    pub(super) fn offer(&mut self, command: &SlowCommand, now: Instant) {
        self.expire(now);
        match self.periods.back_mut() {
            Some(period) if now - period.start < PERIOD => period.offer(command),
            Some(_) | None => self.periods.push_back(Period { start: now, commands: vec![command.clone()] }),
        }
    }

    /// A command that was repeated appears once, so that it does not hide all others.
    pub(super) fn slowest(&mut self, now: Instant) -> Vec<SlowCommand> {
        self.expire(now);
        let mut all = Vec::from_iter(self.periods.iter().flat_map(|period| &period.commands));
        all.sort_by_key(|command| Reverse(command.duration_us));
        let mut seen = BTreeSet::new();
        all.into_iter().filter(|command| seen.insert(identity(command))).take(COMMANDS_MAX).cloned().collect()
    }

    fn expire(&mut self, now: Instant) {
        self.periods.retain(|period| now - period.start < AGE_MAX);
    }
}

impl Period {
    fn offer(&mut self, command: &SlowCommand) {
        let is_same = |other: &SlowCommand| identity(other) == identity(command);
        let rank = self.commands.partition_point(|other| other.duration_us >= command.duration_us);
        if rank < COMMANDS_MAX && !self.commands[..rank].iter().any(is_same) {
            self.commands.retain(|other| !is_same(other));
            self.commands.insert(rank, command.clone());
            self.commands.truncate(COMMANDS_MAX);
        }
    }
}

/// The database, and the words of a command up to where most have their first key.
fn identity(SlowCommand { db, words, .. }: &SlowCommand) -> (u8, &[Bytes]) {
    let is_script = words[0].get(..4).is_some_and(|start| start.eq_ignore_ascii_case(b"eval"));
    (*db, &words[..words.len().min(if is_script { 4 } else { 2 })])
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

    #[test]
    fn the_slowest_command_outlasts_many_others_until_it_is_old() {
        let start = Instant::now();
        let mut ranking = Ranking::default();
        for duration_us in [8_000, 9_000, 7_000] {
            ranking.offer(&get(0, duration_us), start);
        }
        for now in [start, start + PERIOD] {
            (1..=1_000).for_each(|key| ranking.offer(&get(key, key), now));
        }
        assert_eq!(ranking.slowest(start + PERIOD)[..3], [get(0, 9_000), get(1_000, 1_000), get(999, 999)]);
        assert_eq!(ranking.slowest(start + AGE_MAX)[0], get(1_000, 1_000));
        assert_eq!(ranking.slowest(start + AGE_MAX + PERIOD), []);
    }
}
