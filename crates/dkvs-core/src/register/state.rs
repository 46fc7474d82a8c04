//! The state of a register, and how commands change it.
//!
//! A client that gets no reply retries its command, at the same proposer or another. So the state has a *list* of its
//! last changes with their answers, and a listed command is answered again instead of applied again. As in RIFL (Lee et
//! al. 2015), each command carries the sequence number below which its client needs no more answers. That
//! *acknowledges* the earlier commands, and their entries are removed. So most lists are short. A list that reaches
//! [`CHANGES_MAX`] entries is *full*, and drops an old entry for each new one.
//!
//! ```text
//!   THE COMMAND                                           WHAT HAPPENS
//!   is listed                                             it gets its answer again
//!   is not listed, and its client has acknowledged it     its outcome is unknown: it may have been applied
//!   is a retry, and its entry may have been dropped       its outcome is unknown, too
//!   is none of these                                      it is applied, and listed if it changes the value
//! ```
//! A retry is listed even if it changes nothing. Otherwise its client could get the answer "not set", and the original
//! request could arrive late and still set the key.
//!
//! When a full list must drop an entry, it spares the *commits*, the commands that store the result of a transaction. A
//! commit may be a pop, whose elements are lost unless its client learns that it was applied. And a client that was cut
//! off for a few seconds may retry after thousands of other changes.
//!
//! Times and versions are hybrid: microseconds since 1970, but always above the state's last time and above the time at
//! which the command was first sent. They stay below 2^53, so JSON and Lua keep them exactly.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::{ANSWER_LEN_MAX, Value};
use crate::causal::hlc::WallMs;
use crate::causal::record::OpId;

/// Most changes in a state's list.
pub const CHANGES_MAX: usize = 64;

/// Most commands in one proposal, so that they do not push each other off the list.
pub const COMMANDS_MAX: usize = CHANGES_MAX / 2;

/// The bit that marks a sequence number as that of a transaction's commit.
pub const COMMIT_FLAG: u64 = 1 << 62;

/// A proposer waits this much longer for an expiry that another server's clock has set. So a lock ends late, not early.
pub const EXPIRY_GRACE_MS: u64 = 500;

/// Marks an expiry that has no *timekeeper*: it was not set by any one server's own clock. Every proposer adds
/// [`EXPIRY_GRACE_MS`] to it.
pub const NO_TIMEKEEPER: u64 = 0;

/// The highest version that a change may ask to exceed: a time in the year 2246. It leaves 2^48 versions below 2^53.
pub const ABOVE_MAX: u64 = (1 << 53) - (1 << 48);

/// The hybrid time at the start of a millisecond.
#[must_use]
pub fn time_at(wall_ms: WallMs) -> u64 {
    wall_ms.saturating_mul(1_000)
}

/// What Paxos decides for one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// `None` is a tombstone.
    pub value: Option<Value>,
    /// The time of the value's last change, or of its deletion; 0 if there was none.
    pub version: u64,
    /// The latest hybrid time issued for this key, including those of list entries that changed nothing.
    pub time: u64,
    /// The server whose clock has set the value's expiry, or [`NO_TIMEKEEPER`].
    pub timekeeper: u64,
    /// The last changes, oldest first.
    pub changes: VecDeque<Change>,
    /// The time of the newest change that was dropped from the list unacknowledged, because the list was full or the
    /// change too old.
    pub forgotten: u64,
}

impl State {
    /// The state of a key that no acceptor holds. `floor` is the latest time of any key that tombstone GC has removed
    /// from the acceptors. This key may have been among those, so its versions continue from there.
    #[must_use]
    pub fn absent(floor: u64) -> Self {
        Self { time: floor, forgotten: floor, ..Self::default() }
    }

    /// Whether a command that is not listed may have been applied.
    fn may_have_forgotten(&self, stamp: Stamp, condition: Condition) -> bool {
        let of_client = || self.changes.iter().filter(|change| change.op.client == stamp.op.client);
        if of_client().any(|change| change.acknowledged > stamp.op.sequence) {
            return true;
        }
        if !stamp.is_repeated || time_at(stamp.sent_ms) > self.forgotten {
            return false;
        }
        // The command's entry may have been dropped, but for a commit there is one more test. Applying the commit would
        // have removed all entries that it acknowledges. If one of them is still listed, and was there already at the
        // version that the transaction read, the commit was never applied.
        let Condition::Unchanged(read) = condition else { return true };
        !of_client().any(|change| {
            change.op.sequence < stamp.acknowledged && (1..=read).contains(&change.answer.version)
        })
    }

    /// Drops the oldest change that is not a commit, or the oldest commit if the older half of the list has only
    /// commits. The newer half always stays, because it may belong to the present proposal.
    fn forget_one(&mut self) {
        let mut older_half = self.changes.iter().take(CHANGES_MAX - COMMANDS_MAX);
        let index = older_half.position(|change| change.op.sequence & COMMIT_FLAG == 0).unwrap_or(0);
        let Some(dropped) = self.changes.remove(index) else { return };
        self.forgotten = dropped.time;
        // The older commits that were spared take the dropped change's time, so that dropping them later cannot lower
        // `forgotten`, even on a server of an earlier release.
        for commit in self.changes.iter_mut().take(index) {
            commit.time = dropped.time;
        }
    }
}

/// An entry in a state's list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The command.
    pub op: OpId,
    /// The command's [`Stamp::acknowledged`].
    pub acknowledged: u64,
    /// When the command was applied. If a later change has left the list first, this is the time of that change.
    pub time: u64,
    /// The command's answer, which a retry gets again.
    pub answer: Answer,
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The version after the command. After a conflict it is the current value's version, or 0 if there is no value.
    pub version: u64,
    /// The encoded reply. It is empty after a conflict: the command's condition did not hold.
    pub reply: SmallVec<[u8; ANSWER_LEN_MAX]>,
}

/// Identifies a command across its retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// The command's client and sequence number.
    pub op: OpId,
    /// The client needs no more answers to its commands with sequence numbers below this one.
    pub acknowledged: u64,
    /// When the command was first sent, by the client's clock.
    pub sent_ms: WallMs,
    /// Whether the command is a retry: another transmission of it may have been applied, or may be applied later.
    pub is_repeated: bool,
}

impl Stamp {
    /// The stamp with which a change gets a version above `version`. Versions are times, and each is later than the
    /// `sent_ms` of its change.
    #[must_use]
    pub fn above(self, version: u64) -> Self {
        Self { sent_ms: self.sent_ms.max(version.div_ceil(1_000)), ..self }
    }
}

/// What must hold for a command to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// No condition.
    Always,
    /// There is no value.
    Absent,
    /// There is a value.
    Present,
    /// There is a value, with this version.
    Version(u64),
    /// The state has this version, with or without a value.
    Unchanged(u64),
}

impl Condition {
    fn holds(self, State { value, version, .. }: &State) -> bool {
        match self {
            Self::Always => true,
            Self::Absent => value.is_none(),
            Self::Present => value.is_some(),
            Self::Version(wanted) => value.is_some() && *version == wanted,
            Self::Unchanged(wanted) => *version == wanted,
        }
    }
}

/// What a command has done with a value.
#[derive(Clone, Debug)]
pub struct Ran {
    /// The value afterwards.
    pub value: Option<Value>,
    /// Whether the command wrote the value.
    pub is_changed: bool,
    /// The encoded reply, which is not empty.
    pub reply: SmallVec<[u8; ANSWER_LEN_MAX]>,
}

/// The result of applying a command to a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The command has entered the list. If the proposal fails, the command may still take effect.
    Listed(Answer),
    /// The command leaves no trace: it changes nothing, or was listed before.
    Answered(Answer),
    /// An earlier transmission of the command may have been applied, and its answer is gone.
    Forgotten,
}

/// The time settings with which a proposer applies commands. To check an expiry, it builds a [`Reading`] from them.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The time that commands see.
    pub wall_ms: WallMs,
    /// The proposer's server, if the time comes from its own clock. Otherwise [`NO_TIMEKEEPER`].
    pub timekeeper: u64,
    /// Changes stay listed for this long: the longest timeout of a command.
    pub listed_ms_max: u64,
}

/// A reading of a server's clock, for setting and checking expiries. Unlike [`Now`], it is a range, because the clock
/// may be uncertain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reading {
    /// The time from which new expiries are computed.
    pub now: WallMs,
    /// The time against which expiries are checked.
    pub earliest: WallMs,
    /// The server, if the time comes from its own clock. Otherwise [`NO_TIMEKEEPER`].
    pub timekeeper: u64,
}

impl Reading {
    /// A time that is not attributed to any server's clock.
    #[must_use]
    pub fn anonymous(now: WallMs) -> Self {
        Self { now, earliest: now, timekeeper: NO_TIMEKEEPER }
    }

    /// Whether an expiry has passed. If another server's clock has set it, [`EXPIRY_GRACE_MS`] is added.
    #[must_use]
    #[inline]
    pub fn has_passed(&self, expires: WallMs, timekeeper: u64) -> bool {
        let is_timekeeper = timekeeper == self.timekeeper && timekeeper != NO_TIMEKEEPER;
        let grace_ms = if is_timekeeper { 0 } else { EXPIRY_GRACE_MS };
        self.earliest > expires.saturating_add(grace_ms)
    }
}

/// The next state of a register, while commands are applied to it.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// The state so far.
    pub state: State,
    /// Whether `state` differs from the state that the proposal began with.
    pub is_changed: bool,
    now: Now,
}

impl Proposal {
    /// Begins with `state`. Expiry is a change like any other, so it happens here.
    #[must_use]
    pub fn new(state: State, now: Now) -> Self {
        Self::expiring_by(state, now, now.wall_ms)
    }

    /// Like [`Self::new`], for a proposer that only knows that the time is `earliest` or later: see
    /// [`clocks`](super::clocks).
    #[must_use]
    pub fn expiring_by(state: State, now: Now, earliest: WallMs) -> Self {
        let clock = Reading { now: now.wall_ms, earliest, timekeeper: now.timekeeper };
        let expires = state.value.as_ref().and_then(|value| value.expires);
        let mut proposal = Self { state, is_changed: false, now };
        if expires.is_some_and(|expires| clock.has_passed(expires, proposal.state.timekeeper)) {
            proposal.state.version = proposal.tick(0);
            proposal.state.value = None;
        }
        proposal
    }

    /// Applies a command, unless it was applied before. Its answer is valid once the proposal is decided.
    pub fn apply(
        &mut self,
        stamp: Stamp,
        condition: Condition,
        run: impl FnOnce(Option<Value>) -> Ran,
    ) -> Applied {
        self.apply_timed_by(self.now.timekeeper, stamp, condition, run)
    }

    /// Like [`Self::apply`] for a command whose expiry was computed from the clock of `timekeeper`.
    pub fn apply_timed_by(
        &mut self,
        timekeeper: u64,
        stamp: Stamp,
        condition: Condition,
        run: impl FnOnce(Option<Value>) -> Ran,
    ) -> Applied {
        let Stamp { op, sent_ms, .. } = stamp;
        let state = &self.state;
        if let Some(change) = state.changes.iter().find(|change| change.op == op) {
            return Applied::Answered(change.answer.clone());
        }
        if state.may_have_forgotten(stamp, condition) {
            return Applied::Forgotten;
        }
        if !condition.holds(state) {
            let version = if state.value.is_some() { state.version } else { 0 };
            return self.unchanged(stamp, Answer { version, reply: SmallVec::new() });
        }
        let Ran { value, is_changed, reply } = run(state.value.clone());
        if !is_changed {
            return self.unchanged(stamp, Answer { version: state.version, reply });
        }
        let expiry = |value: &Option<Value>| value.as_ref().and_then(|value| value.expires);
        if expiry(&value) != expiry(&state.value) {
            self.state.timekeeper = timekeeper;
        }
        let version = self.tick(sent_ms);
        self.state.value = value;
        self.state.version = version;
        self.list(stamp, Answer { version, reply })
    }

    /// Sets or deletes the value, with a version above `above`. Nothing is listed, so the change must not be retried.
    pub fn replace(&mut self, value: Option<Value>, above: u64) {
        self.state.version = self.tick(above.div_ceil(1_000));
        self.state.timekeeper = self.now.timekeeper;
        self.state.value = value;
    }

    fn unchanged(&mut self, stamp: Stamp, answer: Answer) -> Applied {
        if !stamp.is_repeated {
            return Applied::Answered(answer);
        }
        self.tick(stamp.sent_ms);
        self.list(stamp, answer)
    }

    fn tick(&mut self, sent_ms: WallMs) -> u64 {
        self.is_changed = true;
        self.state.time = self.state.time.max(time_at(sent_ms.max(self.now.wall_ms))).saturating_add(1);
        self.state.time
    }

    fn list(&mut self, Stamp { op, acknowledged, .. }: Stamp, answer: Answer) -> Applied {
        let State { changes, forgotten, .. } = &mut self.state;
        // The new entry replaces the client's acknowledged entries, so it inherits their highest `acknowledged`.
        let of_client = changes.iter().filter(|change| change.op.client == op.client);
        let acknowledged = of_client.map(|change| change.acknowledged).fold(acknowledged, u64::max);
        changes.retain(|change| change.op.client != op.client || change.op.sequence >= acknowledged);
        let too_old = time_at(self.now.wall_ms.saturating_sub(self.now.listed_ms_max));
        while let Some(oldest) = changes.front()
            && oldest.time < too_old
        {
            *forgotten = oldest.time;
            changes.pop_front();
        }
        if changes.len() >= CHANGES_MAX {
            self.state.forget_one();
        }
        let time = self.state.time;
        self.state.changes.push_back(Change { op, acknowledged, time, answer: answer.clone() });
        Applied::Listed(answer)
    }
}
