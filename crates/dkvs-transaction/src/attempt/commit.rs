//! Ends a run of a [transaction](super): commits its changes, or releases its reservation if it has none. A *run* is
//! one execution of the transaction's code on a snapshot.
//!
//! A *reservation* makes other writers wait. A *guess* is a snapshot that was not read, but assumed to be what this
//! client wrote last. The *forecast* says which of these the next run should use.

use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::transaction::{Changes, StepKind};
use dkvs_commands::{Command, CommandError, Reply, Slot};
use dkvs_core::register::Value;
use dkvs_core::register::state::Stamp;
use dkvs_proto::message::register::{Action, Effect};
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::forecast::{Forecast, SnapshotSource};
use dkvs_commands::tree::PageLimits;
use dkvs_core::register::Kind;
use dkvs_proto::page::Descriptor;
use super::{HOLD_MS, Reservation, RegisterTransaction, TransactionRun};
use dkvs_driver::error::Error;
use dkvs_driver::failure_reason::FailureReason;
use dkvs_driver::register::id::PendingChange;
use dkvs_driver::register::shared::ProposerHint;

/// The time of this many short runs is not charged to the timeout, which should bound only the wait for the cluster.
const UNTIMED_RUNS: usize = 3;

/// The request that stores the result of a run.
pub(super) struct Commit {
    action: Action,
    /// Whether the commit names pages that the proposer may lack: those of a guess, or of an upload.
    may_lack_pages: bool,
    /// The register keeps the commit in its list of changes for as long as this exists.
    _waiting: Option<PendingChange>,
}

impl RegisterTransaction {
    /// Ends a run, and commits the value in `slot` if the run has changed it. Returns the register's version if the run
    /// has taken effect, and `None` if it has to be repeated.
    ///
    /// # Errors
    /// [`Error::Unknown`] if the run may still take effect. After other errors nothing was done.
    pub fn end(&mut self, slot: Slot, changes: Changes) -> BoxFuture<'_, Result<Option<u64>, Error>> {
        Box::pin(async move {
            let mut run =
                self.run.take().ok_or_else(|| Error::Usage("a transaction reads before it ends".into()))?;
            let run_time = run.began.elapsed();
            self.runs += 1;
            match self.kind {
                StepKind::Short if self.runs <= UNTIMED_RUNS => self.start += run_time,
                StepKind::Short => {}
                // A long step gets a whole timeout for its commit.
                StepKind::Long => self.start = Instant::now(),
            }
            if !slot.is_changed {
                return Ok(self.end_unchanged(run).await);
            }
            let effect = changes.effect;
            let mut command = changes.into_commit(&slot);
            let Some(version) = self.commit(&mut run, &mut command, effect).await? else {
                self.note_conflict(run, run_time);
                return Ok(None);
            };
            self.note_commit(&run, slot.value, &command, version);
            Ok(Some(version))
        })
    }

    /// Resends an undecided commit, with a new timeout. It takes effect at most once. The result is as for
    /// [`end`](Self::end).
    ///
    /// # Errors
    /// [`Error::Unknown`] if the outcome is still unknown.
    pub fn repeat(&mut self) -> BoxFuture<'_, Result<Option<u64>, Error>> {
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

    /// Prepares the run after a conflict: it will reserve the register, and for longer than this run did.
    fn note_conflict(&mut self, run: TransactionRun, run_time: Duration) {
        self.previous_reader = run.reader;
        let run_ms = run_time.as_millis().try_into().unwrap_or(u16::MAX);
        let held_ms = if run.reservation.is_some() { self.hold_ms } else { HOLD_MS / 2 };
        self.hold_ms = held_ms.max(run_ms).saturating_mul(2);
        self.is_contended |= run.timekeeper.is_some();
        self.forecast.source = SnapshotSource::Reservation;
    }

    /// Caches the pages that `command` has stored if it is a page commit (a `Graft`), and leaves a forecast for the
    /// register's next transaction.
    fn note_commit(&mut self, run: &TransactionRun, value: Option<Value>, command: &Command, version: u64) {
        if let Some(reader) = &run.reader {
            reader.note_bundle(value.as_ref());
        }
        let can_guess = if let Command::Graft(page_commit) = command {
            if let Some(memory) = self.register.driver.registers().page_memory.get() {
                page_commit.update_cache(&memory.cache);
            }
            // If this run has fetched pages, the next one will probably lack some too, and then needs a read anyway.
            !run.reader.as_ref().is_some_and(|reader| reader.has_fetched())
        } else {
            value.as_ref().is_none_or(stays_whole)
        };
        // A guess is worth trying only if no other client has written between this client's last two commits.
        let source = if self.forecast.written == Some(run.version) && can_guess {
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

    /// Returns the version that the run has read, or `None` if it ran on a guess.
    async fn end_unchanged(&mut self, run: TransactionRun) -> Option<u64> {
        // A run without a timekeeper, the owner that supplied its snapshot, ran on a guess. Only a commit verifies a
        // guess, so this run is invalid.
        run.timekeeper?;
        self.release(&run).await;
        self.forecast = Forecast::default();
        Some(run.version)
    }

    async fn release(&self, run: &TransactionRun) {
        if let Some(Reservation { reserved, stamp, .. }) = &run.reservation {
            self.register.release(reserved, stamp.op, self.start).await;
        }
    }

    /// Returns the new version, or `None` after a conflict.
    async fn commit(
        &mut self,
        run: &mut TransactionRun,
        command: &mut Command,
        effect: Option<Effect>,
    ) -> Result<Option<u64>, Error> {
        if matches!(command, Command::Graft(page_commit) if page_commit.is_too_large()) {
            self.release(run).await;
            return Err(Error::Rejected(CommandError::ChangeTooLarge));
        }
        let has_company = self.enter_window().await?;
        let driver = &self.register.driver;
        let (stamp, _waiting) = match &mut run.reservation {
            Some(Reservation { stamp, waiting, .. }) => {
                (Stamp { sent_ms: driver.wall_ms(), ..*stamp }, waiting.take())
            }
            None => driver.commit_stamp(&self.register.name),
        };
        let command = self.encode_commit(run, command);
        // `has_your_time` is a placeholder: each attempt sets it according to whether it goes to the owner that
        // supplied the run's time.
        let action = if let Some(effect) = effect {
            Action::CommitFor { command, version: run.version, stamp, has_your_time: false, effect }
        } else {
            Action::Commit { command, version: run.version, stamp, has_your_time: false }
        };
        let is_batched = has_company && run.reservation.is_none();
        let may_lack_pages = run.timekeeper.is_none() || self.kind.uploads_pages();
        let commit = Commit { action, may_lack_pages, _waiting };
        self.send_commit(commit, is_batched, run.timekeeper).await
    }

    /// Encodes a commit. A huge page commit is copied several times on its way, so the run frees what it can. If the
    /// register is contended it keeps the fetched pages, because a further run is likely, and has to finish within a
    /// reservation.
    fn encode_commit(&self, run: &mut TransactionRun, command: &mut Command) -> Bytes {
        let encoded = command.encode();
        if let Command::Graft(page_commit) = command
            && page_commit.free_if_huge()
            && !self.is_contended
            && let Some(reader) = &mut run.reader
        {
            reader.forget();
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
                // without pages, or it has deleted the uploaded pages during an outage. Both call for another run.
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

