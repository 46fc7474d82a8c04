//! Builds the notice that describes this server's copy of a watched key to the client.
//!
//! A copy can change without a commit: its value expires, or it becomes usable when the server's startup checks end. So
//! reading a copy also returns when to read it next.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::rc::Rc;

use bytes::Bytes;
use dkvs_commands::{Class, Command};
use dkvs_proto::codec::encoded_len;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::{PutBody, Token};
use dkvs_proto::message::watch::{Interest, Notice};
use dkvs_replica::RecordKind;
use dkvs_replica::client_view::values;
use tokio::time::Instant;

use crate::requests::key::check_key;
use crate::requests::register::{Registers, check_name, decode};
use crate::shared::millis::ms;
use crate::shared::owners::Owners;

/// The delay before an unusable copy is read again.
const UNUSABLE_PAUSE_MS: u64 = 1_000;

/// The delay before an expired value is read again, until its bytes are dropped.
const HIDDEN_PAUSE_MS: u64 = 5_000;

/// The longest read command of a watch, in bytes. It bounds the work that one watcher adds to each commit.
const COMMAND_LEN_MAX: usize = 256;

/// What a client watches: an [`Interest`] that has been validated.
pub(super) struct Subject {
    /// The quorum key, or the name of the register.
    pub(super) key: Bytes,
    /// The read command to run on a register; `None` for a quorum key.
    command: Option<Box<Command>>,
    is_reply_only: bool,
    pub(super) len: usize,
}

pub(super) struct ObservedCopy {
    pub(super) notice: Notice,
    /// A digest that is equal for notices with the same content, so that duplicates are not sent.
    pub(super) digest: u64,
    /// When to read the copy again, even if no commit changes it.
    pub(super) again: Option<Timer>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Timer {
    pub(super) clock: TimerClock,
    pub(super) at_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TimerClock {
    /// The local wall clock, by which quorum keys expire.
    Wall,
    /// The cluster's time, by which registers expire.
    Cluster,
    Monotonic,
}

/// This server's copies and clocks.
pub(super) struct Copies {
    pub(super) owners: Rc<Owners>,
    pub(super) registers: Rc<Registers>,
    pub(super) start: Instant,
}

impl TimerClock {
    pub(super) const ALL: [Self; 3] = [Self::Wall, Self::Cluster, Self::Monotonic];

    fn at(self, at_ms: u64) -> Timer {
        Timer { clock: self, at_ms }
    }
}

impl Subject {
    pub(super) fn of(interest: &Interest) -> Result<Self, Refusal> {
        let len = encoded_len(interest);
        match interest {
            Interest::Key(key) => {
                check_key(key).map(|()| Self { key: key.clone(), command: None, is_reply_only: false, len })
            }
            Interest::Register { command, .. } if command.len() > COMMAND_LEN_MAX => {
                Err(Refusal::Invalid(format!("the command of a watch has at most {COMMAND_LEN_MAX} bytes")))
            }
            Interest::Register { name, command, is_reply_only } => {
                check_name(name)?;
                let command = Some(Box::new(decode(command, Class::Read)?));
                Ok(Self { key: name.clone(), command, is_reply_only: *is_reply_only, len })
            }
        }
    }

    pub(super) fn kind(&self) -> RecordKind {
        if self.command.is_some() { RecordKind::Register } else { RecordKind::QuorumKey }
    }
}

impl Copies {
    /// The current time on a clock, in milliseconds.
    pub(super) fn now(&self, clock: TimerClock) -> u64 {
        match clock {
            TimerClock::Wall => self.owners.clock.now(),
            // If the cluster's time is unknown, all its timers fire, and their copies are then reported as unusable.
            TimerClock::Cluster => self.registers.confirmed_time().map_or(u64::MAX, |time| time.now),
            TimerClock::Monotonic => ms(self.start.elapsed()),
        }
    }

    /// Reads the copy of a watched key. The notice is shortened to at most `len_max` bytes.
    pub(super) async fn read(&self, subject: &Subject, len_max: usize) -> ObservedCopy {
        let reading = match &subject.command {
            Some(command) => self.read_register(subject, command).await,
            None => self.read_key(&subject.key).await,
        };
        let mut reading = reading.unwrap_or_else(|| {
            let again = TimerClock::Monotonic.at(self.now(TimerClock::Monotonic) + UNUSABLE_PAUSE_MS);
            ObservedCopy { notice: Notice::Unusable, digest: 0, again: Some(again) }
        });
        while encoded_len(&reading.notice) > len_max {
            shorten(&mut reading.notice);
        }
        reading
    }

    async fn read_key(&self, key: &Bytes) -> Option<ObservedCopy> {
        self.owners.replica.check_up_to_date().ok()?;
        let stored = self.owners.replica.fetch(key).await.ok().filter(|stored| !stored.is_incomplete())?;
        let record = stored.entry().record;
        let now = self.now(TimerClock::Wall);
        let values = values(&record, now);
        let live = || values.iter().filter(|found| found.body != PutBody::Tombstone);
        let next_expiry = live().filter_map(|found| found.expires).min();
        let hides_value = record
            .siblings()
            .iter()
            .any(|sibling| sibling.is_expired(now) && sibling.write.body.value().is_some())
            || record.heads().any(|head| head.is_expired(now) && !head.is_marked);
        let again = if hides_value {
            // Keep polling, because the wall clock may be wrong, and setting it back would make the value visible
            // again.
            let pause_ms =
                next_expiry.map_or(HIDDEN_PAUSE_MS, |at| at.saturating_sub(now).min(HIDDEN_PAUSE_MS));
            Some(TimerClock::Monotonic.at(self.now(TimerClock::Monotonic) + pause_ms))
        } else {
            next_expiry.map(|at| TimerClock::Wall.at(at))
        };
        let live = u32::try_from(live().count()).unwrap_or(u32::MAX);
        let context = self.owners.peers.endpoint.keys().contexts().encode(key, record.vv());
        Some(ObservedCopy {
            digest: digest((&context, live)),
            notice: Notice::Key { context: Token(context), live, values },
            again,
        })
    }

    async fn read_register(&self, subject: &Subject, command: &Command) -> Option<ObservedCopy> {
        let replica = &self.owners.replica;
        replica.load_register(&subject.key).await.ok()?;
        replica.check_voting().ok()?;
        let head = replica.synced_register(&subject.key)?.ok()?.map(|accepted| accepted.head());
        let now = self.registers.confirmed_time()?.now;
        let Some(held) = self.registers.show(&subject.key, Some(command), Some(now)) else {
            // The value may have expired, which only the proposer can decide.
            return Some(ObservedCopy { notice: Notice::Unread, digest: digest(head?.version), again: None });
        };
        let again = head.and_then(|head| head.expires).map(|at| TimerClock::Cluster.at(at.saturating_add(1)));
        let Ok(held) = held else {
            // The client reads a large collection itself. The digest is inverted, so that it differs from the one
            // above, which the same version gets once it has expired.
            return Some(ObservedCopy { notice: Notice::Unread, digest: !digest(head?.version), again });
        };
        let ballot = held.ballot.map(|ballot| (ballot.round.number, ballot.round.random, ballot.step));
        let digest = if subject.is_reply_only { digest(&held.reply) } else { digest(ballot) };
        Some(ObservedCopy { notice: Notice::Register(held), digest, again })
    }
}

/// Shortens a notice by dropping its values or, if it has none, all its content.
fn shorten(notice: &mut Notice) {
    match notice {
        Notice::Key { values, .. } if !values.is_empty() => values.clear(),
        Notice::Register(held) if !held.reply.is_empty() => held.reply.clear(),
        Notice::Key { .. } | Notice::Register(_) | Notice::Unread | Notice::Unusable | Notice::Full => {
            *notice = Notice::Unread;
        }
    }
}

fn digest(of: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(of)
}
