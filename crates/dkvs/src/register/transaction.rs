//! Transactions on one register: any code, run in the client on a copy of the value.
//!
//! ```text
//!   read ──> run the code ─┬─ unchanged ──> done: it was a read
//!     ^                    └─ changed ────> commit, if the register still has that version ──> done
//!     └───────────────────────────────────────── otherwise ──┘
//! ```
//! The result stays in the client until the commit is decided, so results of any length count once. The copy, a
//! [`RegisterSnapshot`], comes from one of three sources:
//!
//! | source | costs | when |
//! |---|---|---|
//! | a direct read | a read | as a rule |
//! | a reservation, which holds other commands back | a proposal | after a conflict, so that no transaction starves |
//! | a guess: what this client wrote last | nothing | while no other client changes the register |
//!
//! The copy of a large collection is its descriptor. A run that lacks pages is repeated once they are fetched, and its
//! commit carries its new pages. The fetched pages stay after a conflict, so the next run is quick.
//!
//! A transaction that is too large for that runs once, as a [long step](super::long_step).
//!
//! # Invariants
//! - A snapshot has the value and the time of a moment after [`Transaction::read`] was called. A guess has only the
//!   client's own time.
//! - A run that changes nothing counts as of that moment, and so never on a guess.
//! - A run that changes the value counts as of its commit, which proves that the snapshot was still current.
//! - The proposer ends an expiry without grace only if it told the time from which that counts.

use bytes::Bytes;
use dkvs_commands::transaction::{Changes, Miss, RunPages};
use dkvs_commands::tree::PageRequest;
use dkvs_commands::{Command, CommandError, Reply, Slot};
use dkvs_core::membership::features::{EFFECTS_PROTOCOL, REGISTER_CLOCKS_PROTOCOL};
use dkvs_core::register::Value;
use dkvs_core::register::bundle::is_bundle;
use dkvs_core::register::state::{Condition, Reading, Stamp};
use dkvs_net::Socket;
use dkvs_proto::message::register::{Action, Effect, Outcome};
use dkvs_proto::page::Page;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::forecast::{Forecast, SnapshotSource};
use super::id::PendingChange;
use super::long_step::{LONG_HOLD_MS, LongStep};
use super::pages::reader::PageReader;
use super::propose::{Executed, FORGOTTEN};
use super::shared::ProposerHint;
use super::snapshot::{RegisterSnapshot, stays_whole, with_clock};
use super::{Register, RegisterCore, nonsense, rejected};
use crate::error::{Error, OwnerReport, QuorumKind};
use crate::routing::window::WindowPermit;

/// How long the first reservation lasts. After a conflict it is twice that, or twice the time of the run.
const HOLD_MS: u16 = 100;

/// The timeout is for the cluster, so the time of this many runs does not count.
const UNTIMED_RUNS: usize = 3;

/// A transaction under way. Call [`read`](Self::read), [`run`](Self::run) and [`end`](Self::end), until that has a
/// version.
pub struct Transaction {
    register: RegisterCore,
    /// For the next run. Once the transaction is done, it is for the register's next one.
    forecast: Forecast,
    is_contended: bool,
    is_long: bool,
    start: Instant,
    hold_ms: u16,
    runs: usize,
    /// From the first reservation or commit on.
    permit: Option<WindowPermit>,
    run: Option<TransactionRun>,
    /// That of the run before, if that did not count.
    reader: Option<Box<PageReader>>,
    /// The commit whose outcome is unknown, while it can still be learned.
    undecided: Option<Commit>,
}

/// A run between `read` and `end`.
struct TransactionRun {
    version: u64,
    began: Instant,
    /// The owner that has told the value and the time. `None` for a guess.
    timekeeper: Option<ProposerHint>,
    reservation: Option<Reservation>,
    /// `None` in a cluster without pages.
    reader: Option<Box<PageReader>>,
    long_step: Option<Box<LongStep>>,
}

struct Reservation {
    reserved: Executed,
    /// The commit has the same id, and so skips the proposer's queue.
    stamp: Stamp,
    waiting: Option<PendingChange>,
}

/// The request that stores the result of a run.
struct Commit {
    action: Action,
    /// Whether the proposer may well lack pages that it names: those of a guess, or of an upload.
    may_lack_pages: bool,
    /// While it is held, the register keeps the commit in its list of changes.
    _waiting: Option<PendingChange>,
}

impl<S: Socket> Register<S> {
    /// Begins a transaction. Its timeout runs from now.
    #[doc(hidden)]
    #[must_use]
    pub fn transaction(&self, forecast: Forecast) -> Transaction {
        self.core.transaction(forecast)
    }
}

impl RegisterCore {
    pub(super) fn transaction(&self, forecast: Forecast) -> Transaction {
        Transaction {
            register: self.clone(),
            is_contended: matches!(forecast.source, SnapshotSource::Reservation),
            is_long: false,
            forecast,
            start: Instant::now(),
            hold_ms: HOLD_MS,
            runs: 0,
            permit: None,
            run: None,
            reader: None,
            undecided: None,
        }
    }
}

impl Transaction {
    /// Whether the outcome of the last run is unknown, and [`repeat`](Self::repeat) may yet learn it.
    #[must_use]
    pub fn is_undecided(&self) -> bool {
        self.undecided.is_some()
    }

    /// What the register's next transaction should begin with, once this one is done.
    #[must_use]
    pub fn into_forecast(self) -> Forecast {
        self.forecast
    }

    /// Takes a snapshot. A large collection comes as its descriptor.
    ///
    /// # Errors
    /// Without a majority of the owners. Nothing was done.
    pub fn read(&mut self) -> BoxFuture<'_, Result<RegisterSnapshot, Error>> {
        Box::pin(async move {
            self.register.check()?;
            // This ends the renewals of a long run that was given up.
            self.run = None;
            let RegisterCore { client, timeout, .. } = &self.register;
            let deadline = client.allow_for_start(self.start + *timeout);
            if is_bundle(&self.register.name) {
                client.with_bundles(deadline).await?;
            } else {
                client.with_registers(deadline).await?;
            }
            let has_pages = client.has_pages();
            let (value, clock, mut run) =
                match (std::mem::take(&mut self.forecast.source), self.forecast.written) {
                    (SnapshotSource::Guess(value), Some(version)) => (
                        value,
                        Reading::anonymous(self.register.client.wall_ms()),
                        TransactionRun::new(version, None),
                    ),
                    (SnapshotSource::Read, _) if self.has_register_clocks() => {
                        self.read_directly(has_pages).await?
                    }
                    (SnapshotSource::Read | SnapshotSource::Reservation | SnapshotSource::Guess(_), _) => {
                        self.reserve(has_pages).await?
                    }
                };
            let slot = Slot::new(value, clock.now);
            let snapshot = RegisterSnapshot {
                slot,
                clock,
                version: run.version,
                is_guess: run.timekeeper.is_none(),
                is_bundle: is_bundle(&self.register.name),
            };
            if has_pages {
                let new = || Box::new(PageReader::new(self.register.clone(), None));
                let reader = run.reader.insert(self.reader.take().unwrap_or_else(new));
                reader.move_to(snapshot.slot.value.as_ref());
                reader.catch_up(snapshot.slot.value.as_ref()).await;
            }
            if self.is_long {
                let long_step = run.long_step.insert(Box::new(LongStep::new(self.register.clone())));
                if let Some(Reservation { reserved, stamp, .. }) = &run.reservation {
                    long_step.renew(stamp.op, run.version, reserved.clone());
                }
            }
            self.run = Some(run);
            Ok(snapshot)
        })
    }

    /// Runs `code` on the present snapshot until it misses no page. Returns `None` if it needs a new snapshot for that.
    ///
    /// # Errors
    /// If no owner gives the pages. Nothing was done.
    pub async fn run<T, F: Future<Output = Result<T, Miss>>>(
        &mut self,
        mut code: impl FnMut(Option<RunPages>) -> F,
    ) -> Result<Option<T>, Error> {
        let run = self.run.as_mut().ok_or_else(nonsense)?;
        let (Some(reader), Some(_)) = (&mut run.reader, run.timekeeper) else {
            // The tree of a guess may be long gone, so nothing is fetched for it.
            let pages = run.reader.as_ref().map(|reader| reader.run_pages());
            return Ok(code(pages).await.ok());
        };
        match reader.run(|pages| code(Some(pages))).await {
            // The owners may have swept the snapshot away while this client was held up.
            Err(Error::Unavailable(_)) if self.runs == 0 => {
                self.runs += 1;
                self.start = Instant::now();
                Ok(None)
            }
            ran => ran.map(Some),
        }
    }

    /// Lets the runs fail once they have fetched so many bytes of pages.
    pub fn set_fetched_len_max(&mut self, len_max: Option<usize>) {
        if let Some(reader) = self.run.as_mut().and_then(|run| run.reader.as_mut()) {
            reader.set_len_max(len_max);
        }
    }

    /// Makes it a long step, which needs protocol 17. One that may write reserves the register from its start.
    ///
    /// In place of [`run`](Self::run), the caller starts one run on [`long_pages`](Self::long_pages). Until that ends, it
    /// [serves](Self::serve) its requests, and calls [`keep_alive`](Self::keep_alive) a few times a second.
    pub fn make_long(&mut self, may_write: bool) {
        self.is_long = true;
        self.forecast.source = if may_write { SnapshotSource::Reservation } else { SnapshotSource::Read };
    }

    /// The pages on which a long run begins.
    ///
    /// # Errors
    /// Unless this is a long step that has read.
    pub fn long_pages(&mut self) -> Result<RunPages, Error> {
        Ok(self.long_step()?.1.run_pages())
    }

    /// Fetches or uploads pages for a long run.
    ///
    /// # Errors
    /// Without the owners. Nothing was done.
    pub async fn serve(&mut self, request: PageRequest) -> Result<Vec<Page>, Error> {
        let (long_step, reader) = self.long_step()?;
        long_step.serve(request, reader).await
    }

    /// Keeps the pages of a long run. Returns `false` if the register has changed, so that it needs a new snapshot.
    ///
    /// # Errors
    /// Without the owners. Nothing was done.
    pub async fn keep_alive(&mut self) -> Result<bool, Error> {
        self.start = Instant::now();
        let (long_step, reader) = self.long_step()?;
        if long_step.is_outdated() {
            self.forecast.source = SnapshotSource::Reservation;
            return Ok(false);
        }
        long_step.renew_pins(reader).await.map(|()| true)
    }

    /// Ends a run, and stores its slot if that is changed. Returns the register's version if the run counts, and `None`
    /// if it has to be repeated.
    ///
    /// # Errors
    /// [`Error::Unknown`] if the run may still take effect. After other errors nothing was done.
    pub fn end(&mut self, slot: Slot, changes: Changes) -> BoxFuture<'_, Result<Option<u64>, Error>> {
        Box::pin(async move {
            let mut run =
                self.run.take().ok_or_else(|| Error::Usage("a transaction reads before it ends".into()))?;
            let worked = run.began.elapsed();
            self.runs += 1;
            if self.is_long {
                self.start = Instant::now();
            } else if self.runs <= UNTIMED_RUNS {
                self.start += worked;
            }
            if !slot.is_changed {
                return Ok(self.end_unchanged(run).await);
            }
            let effect = changes.effect;
            let mut command = changes.into_commit(&slot);
            let Some(version) = self.commit(&mut run, &mut command, effect).await? else {
                self.reader = run.reader;
                let worked_ms = worked.as_millis().try_into().unwrap_or(u16::MAX);
                let held_ms = if run.reservation.is_some() { self.hold_ms } else { HOLD_MS / 2 };
                self.hold_ms = held_ms.max(worked_ms).saturating_mul(2);
                self.is_contended |= run.timekeeper.is_some();
                self.forecast.source = SnapshotSource::Reservation;
                return Ok(None);
            };
            if let Some(reader) = &run.reader {
                reader.note_bundle(slot.value.as_ref());
            }
            let can_guess = if let Command::Graft(page_commit) = &command {
                if let Some(memory) = self.register.client.registers().page_memory.get() {
                    page_commit.update_cache(&memory.cache);
                }
                // Otherwise the next run will probably lack pages too, and then needs a read anyway.
                !run.reader.as_ref().is_some_and(|reader| reader.has_fetched())
            } else {
                slot.value.as_ref().is_none_or(stays_whole)
            };
            let source = if self.forecast.written == Some(run.version) && can_guess {
                // Copy the value, because a slice would pin the buffer that it came in.
                SnapshotSource::Guess(
                    slot.value.map(|value| Value { bytes: Bytes::copy_from_slice(&value.bytes), ..value }),
                )
            } else if self.is_contended {
                SnapshotSource::Reservation
            } else {
                SnapshotSource::Read
            };
            self.forecast = Forecast { written: Some(version), source };
            Ok(Some(version))
        })
    }

    /// Sends an undecided commit again, with a new timeout. It counts once. The result is as for [`end`](Self::end).
    ///
    /// # Errors
    /// [`Error::Unknown`] if the outcome is still unknown.
    pub fn repeat(&mut self) -> BoxFuture<'_, Result<Option<u64>, Error>> {
        Box::pin(async move {
            let mut commit =
                self.undecided.take().ok_or_else(|| Error::Usage("no commit is undecided".into()))?;
            commit.action.mark_repeated();
            // It takes no place in the window, which a long outage of some keys would otherwise fill.
            self.permit = None;
            self.start = Instant::now();
            self.forecast = Forecast::default();
            self.send_commit(commit, false, None).await
        })
    }

    fn long_step(&mut self) -> Result<(&mut LongStep, &mut PageReader), Error> {
        let run = self.run.as_mut().ok_or_else(nonsense)?;
        run.long_step.as_deref_mut().zip(run.reader.as_deref_mut()).ok_or_else(nonsense)
    }

    async fn read_directly(
        &self,
        has_pages: bool,
    ) -> Result<(Option<Value>, Reading, TransactionRun), Error> {
        let command = match has_pages {
            true if is_bundle(&self.register.name) => Command::FetchClocked,
            true => Command::FetchStored,
            false => Command::FetchTimed,
        };
        let decided = self.register.read(&command).await?;
        let (value, clock) = with_clock(decided.reply()?)?;
        Ok((value, clock, TransactionRun::new(decided.version, Some(decided.source))))
    }

    async fn reserve(&mut self, has_pages: bool) -> Result<(Option<Value>, Reading, TransactionRun), Error> {
        self.enter_window().await?;
        let (stamp, waiting) = self.register.client.commit_stamp(&self.register.name);
        let op = stamp.op;
        let hold_ms = self.hold_ms;
        let action = if self.is_long {
            Action::ReserveLong { op, hold_ms: LONG_HOLD_MS }
        } else if has_pages {
            Action::ReserveStored { op, hold_ms }
        } else {
            Action::Reserve { op, hold_ms }
        };
        let reserved = self.submit(action, false, None).await?;
        let Outcome::Reserved { version, reply, now } = &reserved.outcome else { return Err(nonsense()) };
        let reply = Reply::decode(reply).ok_or_else(nonsense)?;
        let reply = if let Reply::Whole(value) = reply { Reply::Timed(value, *now) } else { reply };
        let (value, clock) = with_clock(reply)?;
        let run = TransactionRun::new(*version, Some(reserved.hint()));
        Ok((
            value,
            clock,
            TransactionRun { reservation: Some(Reservation { reserved, stamp, waiting }), ..run },
        ))
    }

    async fn end_unchanged(&mut self, run: TransactionRun) -> Option<u64> {
        // Nothing has checked a guess.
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
            return Err(rejected(CommandError::ChangeTooLarge));
        }
        let has_company = self.enter_window().await?;
        let client = &self.register.client;
        let (stamp, _waiting) = match &mut run.reservation {
            Some(Reservation { stamp, waiting, .. }) => {
                (Stamp { sent_ms: client.wall_ms(), ..*stamp }, waiting.take())
            }
            None => client.commit_stamp(&self.register.name),
        };
        let command = self.encode_commit(run, command);
        // Each attempt says whether it goes to the timekeeper.
        let action = if let Some(effect) = effect
            && client.snapshot().ring.features().speaks(EFFECTS_PROTOCOL)
        {
            Action::CommitFor { command, version: run.version, stamp, has_your_time: false, effect }
        } else if self.has_register_clocks() {
            Action::Commit { command, version: run.version, stamp, has_your_time: false }
        } else {
            Action::Change { command, condition: Condition::Unchanged(run.version), stamp }
        };
        let is_batched = has_company && run.reservation.is_none();
        let commit = Commit { action, may_lack_pages: run.timekeeper.is_none() || self.is_long, _waiting };
        self.send_commit(commit, is_batched, run.timekeeper).await
    }

    /// A huge page commit is copied several times on its way, so its run frees what it can. After a conflict it keeps
    /// the fetched pages, since a further run has to fit a reservation.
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
            && !report.owners.iter().any(|(_, owner)| *owner == OwnerReport::Failed(FORGOTTEN.into()))
        {
            self.undecided = Some(commit);
        }
        let stored = executed?.decided()?;
        if stored.reply.is_empty() {
            return Ok(None);
        }
        if let Reply::Error(error) = stored.reply()? {
            if may_lack_pages && error == CommandError::Malformed {
                // The proposer has flattened the tree that this client wrote, or the upload has not outlasted an outage.
                return Ok(None);
            }
            return Err(rejected(error));
        }
        Ok(Some(stored.version))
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

    /// Returns whether other writes were under way.
    async fn enter_window(&mut self) -> Result<bool, Error> {
        let RegisterCore { client, timeout, .. } = &self.register;
        let permit = match self.permit.take() {
            Some(permit) => permit,
            None => client.window(QuorumKind::Write).enter(self.start, *timeout).await?,
        };
        self.start = self.start.max(permit.start);
        Ok(!self.permit.insert(permit).is_only())
    }

    fn has_register_clocks(&self) -> bool {
        self.register.client.snapshot().ring.features().speaks(REGISTER_CLOCKS_PROTOCOL)
    }
}

impl TransactionRun {
    fn new(version: u64, timekeeper: Option<ProposerHint>) -> Self {
        Self { version, began: Instant::now(), timekeeper, reservation: None, reader: None, long_step: None }
    }
}

impl std::fmt::Debug for Transaction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Transaction on {:?}", self.register)
    }
}
