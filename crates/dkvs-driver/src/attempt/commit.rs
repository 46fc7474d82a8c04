//! Ends an [attempt](super): commits its changes, or releases its reservation if it has none.

use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::transaction::{Changes, StepKind};
use dkvs_commands::tree::PageLimits;
use dkvs_commands::{Command, CommandError, Reply, Slot};
use dkvs_core::register::state::Stamp;
use dkvs_core::register::{Kind, Value};
use dkvs_proto::message::register::{Action, Effect};
use dkvs_proto::page::Descriptor;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::forecast::{Forecast, SnapshotSource};
use super::{HOLD_MS, OpenAttempt, RegisterTransaction, Reservation};
use crate::error::Error;
use crate::failure_reason::FailureReason;
use crate::register::id::PendingChange;
use crate::register::shared::ProposerHint;

/// The time of this many short attempts is not charged to the timeout, which should bound only the wait for the
/// cluster.
const UNTIMED_ATTEMPTS: usize = 3;

/// The request that stores the result of an attempt.
pub(super) struct Commit {
    action: Action,
    /// Whether the commit names pages that the proposer may lack: those of a guess, or of an upload.
    may_lack_pages: bool,
    /// The register keeps the commit in its list of changes for as long as this exists.
    _waiting: Option<PendingChange>,
}

impl RegisterTransaction {
    /// Ends an attempt, and commits the value in `slot` if the attempt has changed it. Returns the register's version
    /// if the attempt has taken effect, and `None` if it has to be repeated.
    ///
    /// # Errors
    /// [`Error::Unknown`] if the attempt may still take effect. After other errors nothing was done.
    pub fn end(&mut self, slot: Slot, changes: Changes) -> BoxFuture<'_, Result<Option<u64>, Error>> {
        Box::pin(async move {
            let mut attempt = self
                .attempt
                .take()
                .ok_or_else(|| Error::Usage("a transaction reads before it ends".into()))?;
            let attempt_time = attempt.began.elapsed();
            self.attempts += 1;
            match self.kind {
                StepKind::Short if self.attempts <= UNTIMED_ATTEMPTS => self.start += attempt_time,
                StepKind::Short => {}
                // A long step gets a whole timeout for its commit.
                StepKind::Long => self.start = Instant::now(),
            }
            if !slot.is_changed {
                return Ok(self.end_unchanged(attempt).await);
            }
            let effect = changes.effect;
            let mut command = changes.into_commit(&slot);
            let Some(version) = self.commit(&mut attempt, &mut command, effect).await? else {
                self.note_conflict(attempt, attempt_time);
                return Ok(None);
            };
            self.note_commit(&attempt, slot.value, &command, version);
            Ok(Some(version))
        })
    }

    /// Resends an undecided commit, with a new timeout. It takes effect at most once. The result is as for
    /// [`end`](Self::end).
    ///
    /// # Errors
    /// [`Error::Unknown`] if the outcome is still unknown.
    pub fn resend(&mut self) -> BoxFuture<'_, Result<Option<u64>, Error>> {
        Box::pin(async move {
            let mut commit =
                self.undecided.take().ok_or_else(|| Error::Usage("no commit is undecided".into()))?;
            commit.action.mark_repeated();
            // A repeated commit holds no slot in the write window, which a long outage of some keys would otherwise
            // fill.
            self.permit = None;
            self.start = Instant::now();
            self.forecast = Forecast::default();
            self.send_commit(commit, false, None).await
        })
    }

    /// Prepares the attempt after a conflict: it will reserve the register, and for longer than this attempt did.
    fn note_conflict(&mut self, attempt: OpenAttempt, attempt_time: Duration) {
        self.previous_reader = Some(attempt.reader);
        let attempt_ms = attempt_time.as_millis().try_into().unwrap_or(u16::MAX);
        let held_ms = if attempt.reservation.is_some() { self.hold_ms } else { HOLD_MS / 2 };
        self.hold_ms = held_ms.max(attempt_ms).saturating_mul(2);
        self.is_contended |= attempt.timekeeper.is_some();
        self.forecast.source = SnapshotSource::Reservation;
    }

    /// Caches the pages that `command` has stored if it is a page commit (a `Graft`), and leaves a forecast for the
    /// register's next transaction.
    fn note_commit(&mut self, attempt: &OpenAttempt, value: Option<Value>, command: &Command, version: u64) {
        attempt.reader.note_bundle(value.as_ref());
        let can_guess = if let Command::Graft(page_commit) = command {
            if let Some(memory) = self.register.driver.registers().page_memory.get() {
                page_commit.update_cache(&memory.cache);
            }
            // If this attempt has fetched pages, the next one will probably lack some too, and then needs a read
            // anyway.
            !attempt.reader.has_fetched()
        } else {
            value.as_ref().is_none_or(stays_whole)
        };
        // A guess is worth trying only if no other client has written between this client's last two commits.
        let source = if self.forecast.written == Some(attempt.version) && can_guess {
            // Copy the value, because a slice would pin the buffer that it came in.
            SnapshotSource::Guess(
                value.map(|value| Value { bytes: Bytes::copy_from_slice(&value.bytes), ..value }),
            )
        } else if self.is_contended {
            SnapshotSource::Reservation
        } else {
            SnapshotSource::Read
        };
        self.forecast = Forecast { written: Some(version), source };
    }

    /// Returns the version that the attempt has read, or `None` if it ran on a guess.
    async fn end_unchanged(&mut self, attempt: OpenAttempt) -> Option<u64> {
        // An attempt without a timekeeper, the owner that supplied its snapshot, ran on a guess. Only a commit verifies
        // a guess, so this attempt is invalid.
        attempt.timekeeper?;
        self.release(&attempt).await;
        self.forecast = Forecast::default();
        Some(attempt.version)
    }

    async fn release(&self, attempt: &OpenAttempt) {
        if let Some(Reservation { reserved, stamp, .. }) = &attempt.reservation {
            self.register.release(reserved, stamp.op, self.start).await;
        }
    }

    /// Returns the new version, or `None` after a conflict.
    async fn commit(
        &mut self,
        attempt: &mut OpenAttempt,
        command: &mut Command,
        effect: Option<Effect>,
    ) -> Result<Option<u64>, Error> {
        if matches!(command, Command::Graft(page_commit) if page_commit.is_too_large()) {
            self.release(attempt).await;
            return Err(Error::Rejected(CommandError::ChangeTooLarge));
        }
        let has_company = self.enter_window().await?;
        let driver = &self.register.driver;
        let (stamp, _waiting) = match &mut attempt.reservation {
            Some(Reservation { stamp, waiting, .. }) => {
                (Stamp { sent_ms: driver.wall_ms(), ..*stamp }, waiting.take())
            }
            None => driver.commit_stamp(&self.register.name),
        };
        let command = self.encode_commit(attempt, command);
        // `has_your_time` is a placeholder: each send sets it according to whether it goes to the owner that
        // supplied the attempt's time.
        let action =
            Action::Commit { command, version: attempt.version, stamp, has_your_time: false, effect };
        let is_batched = has_company && attempt.reservation.is_none();
        let may_lack_pages = attempt.timekeeper.is_none() || self.kind.uploads_pages();
        let commit = Commit { action, may_lack_pages, _waiting };
        self.send_commit(commit, is_batched, attempt.timekeeper).await
    }

    /// Encodes a commit. A huge page commit is copied several times on its way, so the attempt frees what it can. If
    /// the register is contended it keeps the fetched pages, because a further attempt is likely, and has to finish
    /// within a reservation.
    fn encode_commit(&self, attempt: &mut OpenAttempt, command: &mut Command) -> Bytes {
        let encoded = command.encode();
        if let Command::Graft(page_commit) = command
            && page_commit.free_if_huge()
            && !self.is_contended
        {
            attempt.reader.forget();
        }
        encoded
    }

    async fn send_commit(
        &mut self,
        commit: Commit,
        is_batched: bool,
        hint: Option<ProposerHint>,
    ) -> Result<Option<u64>, Error> {
        let may_lack_pages = commit.may_lack_pages;
        let executed = self.submit(commit.action.clone(), is_batched, hint).await;
        if let Err(Error::Unknown(report)) = &executed
            && !report.has_reason(|reason| *reason == FailureReason::Forgotten)
        {
            self.undecided = Some(commit);
        }
        let stored = executed?.decided()?;
        if stored.reply.is_empty() {
            return Ok(None);
        }
        if let Reply::Error(error) = stored.reply()? {
            if may_lack_pages && error == CommandError::Malformed {
                // The proposer lacks pages that the commit names. Either it has replaced the guessed tree by a value
                // without pages, or it has deleted the uploaded pages during an outage. Both call for another attempt.
                return Ok(None);
            }
            return Err(Error::Rejected(error));
        }
        Ok(Some(stored.version))
    }
}

/// Whether the proposer stores this value unchanged, without splitting it into pages. Otherwise the client cannot guess
/// it: without a page commit, only the proposer knows the ids of the new pages.
fn stays_whole(value: &Value) -> bool {
    value.kind == Kind::STRING
        || (Descriptor::of(value).is_none() && value.bytes.len() <= PageLimits::default().flat_len_max)
}
