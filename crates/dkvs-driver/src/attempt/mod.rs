//! The attempts at a transaction on one register: any code, run in the client on a copy of the value. The client is a
//! program that calls `Register::update`, or a front end, whose steps are one such transaction each.
//!
//! ```text
//!   read ──> run the code ─┬─ unchanged ──> done: it was a read
//!     ^                    └─ changed ────> commit, if the register still has that version ──> done
//!     └───────────────────────────────────────── otherwise ──┘
//! ```
//! Each pass is an *attempt*. The result stays in the client until the commit is decided, so a transaction
//! takes effect only once, however long its result. The copy, a
//! [`RegisterSnapshot`](crate::register::RegisterSnapshot), comes from one of three sources:
//!
//! | source | costs | when |
//! |---|---|---|
//! | a direct read | a read | as a rule |
//! | a reservation, which holds other commands back | a proposal | after a conflict, so that no transaction starves |
//! | the client's own last commit | nothing | at the writer of a bundle |
//!
//! The copy of a large collection is its descriptor. An attempt that lacks pages begins again once they are fetched,
//! and its commit carries its new pages. The fetched pages stay after a conflict, so the next attempt is quick.
//!
//! A transaction that is too large for that becomes a long step (`long_step.rs`), which waits for its pages.
//!
//! `read.rs` takes the snapshot, and `commit.rs` ends the attempt. Both follow the [`StepKind`].
//!
//! # Invariants
//! - A snapshot that was read has the value and the time of a moment after [`RegisterTransaction::read`] was called. An
//!   attempt that changes nothing takes effect at that moment.
//! - On a snapshot that was [assumed](RegisterTransaction::assume), such an attempt ends with a *barrier*: a read which
//!   proves that the version is still the same.
//! - An attempt that changes the value takes effect at its commit, which proves that the snapshot was still current.
//! - The proposer adds a grace period to a new expiry, for clocks that differ, unless the attempt took its time from
//!   that proposer.

mod commit;

mod long_step;
mod read;

use dkvs_commands::transaction::{AttemptPages, Miss, StepKind};
use dkvs_core::register::state::Stamp;
use dkvs_proto::message::register::Action;
use tokio::time::Instant;

use self::commit::Commit;
use self::long_step::LongAttemptState;
use crate::error::{Error, QuorumKind};
use crate::register::id::PendingChange;
use crate::register::pages::reader::PageReader;
use crate::register::propose::Executed;
use crate::register::shared::ProposerHint;
use crate::register::{RegisterDriver, nonsense};
use crate::routing::window::WindowPermit;

/// How long the first reservation lasts. Each conflict doubles it, to at least twice the time of the attempt.
const HOLD_MS: u16 = 100;

/// A transaction under way. Call [`read`](Self::read), [`run`](Self::run) and [`end`](Self::end) in that order, and
/// repeat until `end` returns a version.
pub struct RegisterTransaction {
    register: RegisterDriver,
    kind: StepKind,
    /// Whether the next attempt reserves the register.
    reserves: bool,
    /// Whether an attempt has met a conflict.
    is_contended: bool,
    /// The timeout counts from this moment.
    start: Instant,
    /// How long the next reservation lasts.
    hold_ms: u16,
    /// How many attempts have ended or were given up.
    attempts: usize,
    /// The slot in the write window, which limits the client's writes in flight. The first reservation or commit
    /// acquires it.
    permit: Option<WindowPermit>,
    attempt: Option<OpenAttempt>,
    /// The reader of an attempt that met a conflict, kept for the pages that it has fetched.
    previous_reader: Option<Box<PageReader>>,
    /// The commit whose outcome is unknown, while it can still be learned.
    undecided: Option<Commit>,
}

/// An attempt between `read` and `end`.
struct OpenAttempt {
    /// The version of the snapshot.
    version: u64,
    began: Instant,
    /// The owner that has supplied the value and the time. `None` for an assumed snapshot.
    timekeeper: Option<ProposerHint>,
    reservation: Option<Reservation>,
    /// Fetches the snapshot's pages.
    reader: Box<PageReader>,
    long_step: Option<Box<LongAttemptState>>,
}

/// A reservation that the proposer has granted.
struct Reservation {
    reserved: Executed,
    /// The reservation's id and time. The commit reuses the id, and so skips the proposer's queue.
    stamp: Stamp,
    /// Keeps the register from forgetting that id. The commit takes this over, because it has the same id.
    waiting: Option<PendingChange>,
}

impl RegisterTransaction {
    /// Begins a transaction. Its timeout runs from now.
    #[must_use]
    pub fn new(register: RegisterDriver) -> Self {
        Self {
            register,
            kind: StepKind::Short,
            reserves: false,
            is_contended: false,
            start: Instant::now(),
            hold_ms: HOLD_MS,
            attempts: 0,
            permit: None,
            attempt: None,
            previous_reader: None,
            undecided: None,
        }
    }

    /// Makes even the first attempt reserve the register, for a transaction that is likely to meet a conflict.
    pub fn reserve_first(&mut self) {
        self.reserves = true;
    }

    /// Whether the outcome of the last attempt is unknown, and [`resend`](Self::resend) may yet learn it.
    #[must_use]
    pub fn is_undecided(&self) -> bool {
        self.undecided.is_some()
    }

    /// Whether an attempt has met a conflict.
    pub fn is_contended(&self) -> bool {
        self.is_contended
    }

    /// Runs `code` on the present snapshot until it misses no page. Returns `None` if the caller has to read again.
    ///
    /// # Errors
    /// Fails if no owner can supply the pages. Nothing was done.
    pub async fn run<T, F: Future<Output = Result<T, Miss>>>(
        &mut self,
        mut code: impl FnMut(AttemptPages) -> F,
    ) -> Result<Option<T>, Error> {
        loop {
            match code(self.pages()?).await {
                Ok(result) => return Ok(Some(result)),
                Err(miss) => {
                    if !self.fetch(miss).await? {
                        return Ok(None);
                    }
                }
            }
        }
    }

    /// The pages of the present snapshot that are at hand. Drop them before the next fetch.
    ///
    /// # Errors
    /// Fails unless the transaction has a snapshot.
    pub fn pages(&self) -> Result<AttemptPages, Error> {
        Ok(self.attempt.as_ref().ok_or_else(nonsense)?.reader.attempt_pages())
    }

    /// Fetches pages of the present snapshot. Returns `false` if the caller has to read again.
    ///
    /// # Errors
    /// Fails if no owner can supply the pages. Nothing was done.
    pub async fn fetch(&mut self, miss: Miss) -> Result<bool, Error> {
        match self.attempt.as_mut().ok_or_else(nonsense)?.reader.fetch_missed(miss).await {
            // The owners may have deleted the snapshot's pages while this client was held up, so the transaction reads
            // again, once.
            Err(Error::Unavailable(_)) if self.attempts == 0 => {
                self.attempts += 1;
                self.start = Instant::now();
                Ok(false)
            }
            fetched => fetched.map(|()| true),
        }
    }

    /// Makes the attempts fail once they have fetched `len_max` bytes of pages.
    pub fn set_fetched_len_max(&mut self, len_max: Option<usize>) {
        if let Some(attempt) = &mut self.attempt {
            attempt.reader.set_len_max(len_max);
        }
    }

    /// Makes the transaction a long step. If it may write, it reserves the register at once.
    ///
    /// In place of [`run`](Self::run), the caller starts one attempt on its [`pages`](Self::pages). Until that
    /// attempt ends, the caller [serves](Self::serve) its requests, and calls [`keep_alive`](Self::keep_alive) a few
    /// times a second.
    pub fn make_long(&mut self, may_write: bool) {
        self.kind = StepKind::Long;
        self.reserves = may_write;
    }

    async fn submit(
        &mut self,
        action: Action,
        is_batched: bool,
        hint: Option<ProposerHint>,
    ) -> Result<Executed, Error> {
        let executed = self.register.submit(action, self.start, is_batched, hint).await;
        executed.inspect_err(|error| self.permit.iter_mut().for_each(|permit| permit.failed(error)))
    }

    /// Acquires a slot in the write window, unless the transaction has one. Returns whether other writes were in
    /// flight.
    async fn enter_window(&mut self) -> Result<bool, Error> {
        let RegisterDriver { driver, timeout, .. } = &self.register;
        let permit = match self.permit.take() {
            Some(permit) => permit,
            None => driver.window(QuorumKind::Write).enter(self.start, *timeout).await?,
        };
        self.start = self.start.max(permit.start);
        Ok(!self.permit.insert(permit).is_only())
    }
}
