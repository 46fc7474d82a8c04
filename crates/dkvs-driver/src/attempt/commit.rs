//! Ends an [attempt](super): commits its changes, or releases its reservation if it has none.

use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::transaction::{Changes, StepKind};
use dkvs_commands::{Command, CommandError, Reply, Slot};
use dkvs_core::register::state::Stamp;
use dkvs_proto::message::register::{Action, Effect};
use futures::future::BoxFuture;
use tokio::time::Instant;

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
    /// Whether the commit names pages that the proposer may lack: those of an assumed snapshot, or of an upload.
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
                return self.end_unchanged(attempt).await;
            }
            let effect = changes.effect;
            let mut command = changes.into_commit(&slot);
            let Some(version) = self.commit(&mut attempt, &mut command, effect).await? else {
                self.note_conflict(attempt, attempt_time);
                return Ok(None);
            };
            if let Command::Graft(page_commit) = &command
                && let Some(memory) = self.register.driver.registers().page_memory.get()
            {
                page_commit.update_cache(&memory.cache);
            }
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
            self.send_commit(commit, false, None).await
        })
    }

    /// Ends an attempt whose result is of no use, and releases its reservation.
    pub async fn abandon(&mut self) {
        if let Some(attempt) = self.attempt.take() {
            self.release(&attempt).await;
        }
    }

    /// Prepares the attempt after a conflict: it will reserve the register, and for longer than this attempt did. After
    /// an assumed snapshot it only reads, because the client has probably lost its place as the writer.
    fn note_conflict(&mut self, attempt: OpenAttempt, attempt_time: Duration) {
        self.previous_reader = Some(attempt.reader);
        let attempt_ms = attempt_time.as_millis().try_into().unwrap_or(u16::MAX);
        let held_ms = if attempt.reservation.is_some() { self.hold_ms } else { HOLD_MS / 2 };
        self.hold_ms = held_ms.max(attempt_ms).saturating_mul(2);
        self.reserves = attempt.timekeeper.is_some();
        self.is_contended |= self.reserves;
    }

    /// Returns the snapshot's version, unless that was assumed in error.
    async fn end_unchanged(&mut self, attempt: OpenAttempt) -> Result<Option<u64>, Error> {
        self.release(&attempt).await;
        let is_current = attempt.timekeeper.is_some() || self.register.version().await? == attempt.version;
        Ok(is_current.then_some(attempt.version))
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
                // The proposer lacks pages that the commit names. Either it has replaced the assumed tree by a value
                // without pages, or it has deleted the uploaded pages during an outage. Both call for another attempt.
                return Ok(None);
            }
            return Err(Error::Rejected(error));
        }
        Ok(Some(stored.version))
    }
}
