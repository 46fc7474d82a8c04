//! Moves a register's value to another name, while others may change it.
//!
//! ```text
//!   copy the pages ──> copy those that are new by now ──> reserve the source ──> copy the last ones
//!                                                               ^                       │
//!                                                      it has changed            write the target
//!                                                               └─── delete the source <┘
//! ```
//! The two names may have different owners, so a rename is not atomic. A *reservation* makes the source's proposer hold
//! back other changes for a short time. These changes then find no value. A reservation may end early, so safety rests
//! on conditional writes alone.
//!
//! # Invariants
//! - The source is deleted only in the version that the target has received, so no change is lost.
//! - The value counts as moved only after that deletion.
//! - The target is written again or rolled back only if nobody else has changed it.

use std::collections::BTreeSet;
use std::time::Duration;

use dkvs_commands::{Command, Reply};
use dkvs_core::register::Value;
use dkvs_core::register::state::{Condition, Stamp};
use dkvs_driver::error::{Error, QuorumKind};
use dkvs_driver::register::pages::reader::PageReader;
use dkvs_driver::register::pages::upload::{Receivers, UploadSource};
use dkvs_driver::register::{Decided, RegisterDriver, nonsense, unexpected};
use dkvs_proto::message::register::{Action, Outcome};
use dkvs_proto::page::{Descriptor, PageId};
use tokio::time::Instant;

/// A *pass* copies the B-tree pages that the target's owners lack. The copy has caught up with the writers once a pass
/// takes at most this long.
const CAUGHT_UP: Duration = Duration::from_millis(20);
const PASSES_MAX: usize = 8;

/// Bounds on the length of a reservation. Within them, it leaves time for `PASSES_IN_HOLD` passes like the last one,
/// and doubles with each attempt.
const HOLD_MIN: Duration = Duration::from_millis(100);
const HOLD_MAX: Duration = Duration::from_secs(2);
const PASSES_IN_HOLD: u32 = 8;
const ATTEMPTS_MAX: usize = 4;

/// How a rename has ended.
#[derive(Debug)]
pub(crate) enum Renamed {
    /// The target has the value, and the source was deleted.
    Moved,
    /// The source has no value.
    NoValue,
    /// The target has a value, which was not to be replaced.
    TargetTaken,
    /// Nothing was done: the source changes faster than it can be copied.
    Outpaced,
    /// The target has a copy, and the source was not deleted because it has changed since.
    OnlyCopied,
    /// The target has a copy, and then the rename has failed with this error.
    Interrupted(Error),
}

struct Rename<'a> {
    source: &'a RegisterDriver,
    target: &'a RegisterDriver,
    replaces: bool,
    /// The pages that the target's owners have received, and the root of the latest tree among them.
    copied: BTreeSet<PageId>,
    copied_root: Option<PageId>,
    /// The target's owners. All passes share them, so that only the first pass waits for an owner that is down.
    receivers: Option<Receivers>,
    written: Option<WrittenTarget>,
}

#[derive(Clone, Copy)]
struct WrittenTarget {
    version: u64,
    /// Whether the target had no value before the rename.
    was_free: bool,
}

/// What to do after an attempt to write the target.
enum Next {
    DeleteSource,
    Again,
    End(Renamed),
}

/// Moves the value to another register, with its expiry. `seen` is what [`RegisterDriver::open`] has just found.
///
/// After [`Error::Unknown`] the target may have got a copy. After other errors nothing was done.
pub(crate) async fn rename(
    source: &RegisterDriver,
    seen: &Value,
    target: &RegisterDriver,
    replaces: bool,
) -> Result<Renamed, Error> {
    target.check()?;
    let mut rename = Rename {
        source,
        target,
        replaces,
        copied: BTreeSet::new(),
        copied_root: None,
        receivers: None,
        written: None,
    };
    match Box::pin(rename.run(seen)).await {
        Err(error) if rename.written.is_some() => Ok(Renamed::Interrupted(error)),
        ended => ended,
    }
}

impl Rename<'_> {
    async fn run(&mut self, seen: &Value) -> Result<Renamed, Error> {
        // This check only avoids a useless copy: the write checks again that the target is free.
        if !self.replaces
            && Descriptor::of(seen).is_some()
            && self.target.read(&Command::FetchShort(0)).await?.reply()? != Reply::Whole(None)
        {
            return Ok(Renamed::TargetTaken);
        }
        // The write of the target may have to fail over from a server that has just crashed.
        let failover = self.target.driver.silence(self.target.timeout);
        let mut hold = HOLD_MIN + failover + self.catch_up(seen).await? * PASSES_IN_HOLD;
        // Two renames in opposite directions wait for each other's reservation. One must outlast the other, and the
        // order of the names decides which.
        if self.source.name < self.target.name {
            hold *= 2;
        }
        // All requests of the rename share one slot of the write window, which limits the client's writes in flight.
        // Otherwise the changes that wait for the reservation could take all slots, and block the rename.
        let window = self.source.driver.window(QuorumKind::Write);
        let _permit = window.enter(Instant::now(), self.source.timeout).await?;
        for _ in 0..ATTEMPTS_MAX {
            if let Some(renamed) = self.attempt(hold.min(HOLD_MAX)).await? {
                return Ok(renamed);
            }
            hold *= 2;
        }
        self.give_up(Renamed::Outpaced).await
    }

    /// Copies pages until few are left. Returns the time of the last pass.
    async fn catch_up(&mut self, seen: &Value) -> Result<Duration, Error> {
        let mut took = self.copy_pages(seen).await?;
        for _ in 1..PASSES_MAX {
            if took <= CAUGHT_UP {
                break;
            }
            let reply = self.source.read(&Command::FetchStored).await?.reply()?;
            let Some(value) = value_of(reply)? else { break };
            took = self.copy_pages(&value).await?;
        }
        Ok(took)
    }

    /// Gives the target's owners the pages that they lack. Returns how long that has taken.
    async fn copy_pages(&mut self, value: &Value) -> Result<Duration, Error> {
        let Some(root) = Descriptor::root_of(Some(value)) else { return Ok(Duration::ZERO) };
        if self.copied_root == Some(root) {
            return Ok(Duration::ZERO);
        }
        let start = Instant::now();
        // An owner accepts a tree only after an upload of its root. So the root is sent even if it was a child in an
        // earlier tree.
        self.copied.remove(&root);
        let mut reader = PageReader::new(self.source.clone(), Some(value));
        let receivers = match &mut self.receivers {
            Some(receivers) => receivers,
            None => self.receivers.insert(Receivers::of(self.target).await?),
        };
        receivers.write_tree(root, UploadSource::Rest(&mut reader, &mut self.copied)).await?;
        self.copied_root = Some(root);
        Ok(start.elapsed())
    }

    /// Moves the value under one reservation. `None` if the reservation was too short.
    async fn attempt(&mut self, hold: Duration) -> Result<Option<Renamed>, Error> {
        let source = self.source;
        let (stamp, _waiting) = source.driver.stamp(&source.name, None);
        let op = stamp.op;
        let hold_ms = u16::try_from(hold.as_millis()).unwrap_or(u16::MAX);
        let reserve = Action::ReserveStored { op, hold_ms };
        let reserved = source.submit(reserve, Instant::now(), false, None).await?;
        let Outcome::Reserved { version, reply, .. } = &reserved.outcome else { return Err(nonsense()) };
        let value = value_of(Reply::decode(reply).ok_or_else(nonsense)?)?;

        let ended = match self.write_target(value, hold).await {
            Ok(Next::DeleteSource) => {
                // The delete carries the id of the reservation, and so skips the proposer's queue.
                let delete = Action::Change {
                    command: Command::DELETE.encode(),
                    condition: Condition::Version(*version),
                    stamp: Stamp { sent_ms: source.driver.wall_ms(), ..stamp },
                };
                let deleted = source.submit(delete, Instant::now(), false, Some(reserved.hint())).await?;
                return Ok(if deleted.decided()?.is_conflict() { None } else { Some(Renamed::Moved) });
            }
            Ok(Next::Again) => Ok(None),
            Ok(Next::End(renamed)) => Ok(Some(renamed)),
            Err(error) => Err(error),
        };
        source.release(&reserved, op, Instant::now()).await;
        ended
    }

    async fn write_target(&mut self, value: Option<Value>, hold: Duration) -> Result<Next, Error> {
        let Some(value) = value else { return self.give_up(Renamed::NoValue).await.map(Next::End) };
        if self.copy_pages(&value).await? > hold / 2 {
            // The reservation would probably expire before the delete, and the target's current value could not be
            // restored then.
            return Ok(Next::Again);
        }
        let condition = match self.written {
            Some(written) => Condition::Version(written.version),
            None if self.replaces => Condition::Always,
            None => Condition::Absent,
        };
        let store = Command::Store { value: Some(value), ttl_ms: None };
        let stored = self.change_target(&store, condition).await?;
        if stored.is_conflict() {
            return Ok(Next::End(if self.written.is_some() {
                Renamed::OnlyCopied
            } else {
                Renamed::TargetTaken
            }));
        }
        let reply = stored.reply()?;
        let Reply::Integer(old_values) = reply else { return Err(unexpected(&reply)) };
        let was_free = self.written.map_or(old_values == 0, |written| written.was_free);
        self.written = Some(WrittenTarget { version: stored.version, was_free });
        Ok(Next::DeleteSource)
    }

    async fn change_target(&self, command: &Command, condition: Condition) -> Result<Decided, Error> {
        let (stamp, _waiting) = self.target.driver.stamp(&self.target.name, None);
        let action = Action::Change { command: command.encode(), condition, stamp };
        self.target.submit(action, Instant::now(), false, None).await?.decided()
    }

    /// Rolls back the write of the target. Returns `reason` if the target is as before, and `OnlyCopied` otherwise.
    async fn give_up(&self, reason: Renamed) -> Result<Renamed, Error> {
        let Some(WrittenTarget { version, was_free }) = self.written else { return Ok(reason) };
        if !was_free {
            return Ok(Renamed::OnlyCopied);
        }
        let deleted = self.change_target(&Command::DELETE, Condition::Version(version)).await?;
        Ok(if deleted.is_conflict() { Renamed::OnlyCopied } else { reason })
    }
}

fn value_of(reply: Reply) -> Result<Option<Value>, Error> {
    let Reply::Timed(value, _) = reply else { return Err(unexpected(&reply)) };
    Ok(value)
}
