//! The sessions of all origins in one term, with their links and their receipts.
//!
//! A session keeps each answer in memory until its origin has acknowledged it. A commit in which the session has
//! written stores the answers that are receipts, as the session's page.
//!
//! A session's page is removed after ten silent minutes. The same commit raises the header's `forgotten_before` above
//! the session's `since`. So a session without a page is either refused, or has never written.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::CommandError;
use dkvs_commands::transaction::{KeyUse, Note, Receipt, StoredSession, WorkingCopy, WriterHeader};
use dkvs_proto::message::relay::{Chunk, LinkCall, RelayAnswer, SessionId};
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Link;
use crate::Transactions;
use crate::batch::Member;
use crate::hooks::NewDecoder;
use crate::purge::BACKGROUND_PAUSE;
use crate::queued::Caller;
use crate::writer::TICK;
use crate::writer::mailbox::Mailbox;

/// A session is forgotten after this much silence.
pub(super) const SESSION_SILENCE_MAX: Duration = Duration::from_secs(600);

/// Even an idle writer has a barrier within this time.
const UNCONFIRMED_MAX: Duration = BACKGROUND_PAUSE.saturating_add(Duration::from_secs(1));

/// The bytes of answers in a session's page: those of reads, and those of writes, which may be the only copy of a job.
/// The longest element fits beside a full batch of others.
const READS_LEN_MAX: usize = 256 << 10;
const WRITES_LEN_MAX: usize = 10 << 20;

/// The writer invites an origin that has sent three quarters of the commands of such a period, and at least so many.
const LOAD_PERIOD: Duration = Duration::from_secs(10);
const LOAD_MIN: u64 = 100;

pub(crate) struct Sessions {
    db: u8,
    pub(crate) term: u64,
    mailbox: Arc<Mailbox>,
    state: Mutex<State>,
    /// The commands of this front end's own clients in the present period.
    local_load: AtomicU64,
    /// Wakes the heartbeats.
    confirmed: Arc<Notify>,
    confirmed_at: Mutex<Instant>,
    ended: CancellationToken,
}

struct State {
    header: WriterHeader,
    all: BTreeMap<SessionId, Attendance>,
    /// The links that wait for the end of the present step.
    unopened: Vec<Arc<Link>>,
    period_start: Instant,
}

/// A session, and what the writer knows of its origin.
struct Attendance {
    session: Arc<Session>,
    link: Option<Arc<Link>>,
    last_link: u64,
    heard_at: Instant,
    /// Whether the session may have a page.
    is_stored: bool,
    /// Whether a commit to remove that page has begun.
    is_forgotten: bool,
}

pub(super) struct Session {
    id: SessionId,
    answers: Mutex<BTreeMap<u64, KeptAnswer>>,
    /// Its clients' commands in the present period.
    load: AtomicU64,
}

/// An answer that its origin has not acknowledged.
#[derive(Clone)]
pub(super) struct KeptAnswer {
    pipeline: Option<u64>,
    has_written: bool,
    answer: Bytes,
    /// The last link that has carried it, or 0.
    link: u64,
}

impl Sessions {
    pub(crate) fn new(
        db: u8,
        header: WriterHeader,
        stored: Vec<StoredSession>,
        mailbox: Arc<Mailbox>,
    ) -> Arc<Self> {
        let inherit = |StoredSession { id, receipts }| {
            let keep = |Receipt { number, pipeline, answer }| {
                (number, KeptAnswer { pipeline, has_written: true, answer, link: 0 })
            };
            (id, Attendance::new(id, receipts.into_iter().map(keep).collect(), true))
        };
        let all = stored.into_iter().map(inherit).collect();
        Arc::new(Self {
            db,
            term: header.term,
            mailbox,
            state: Mutex::new(State { header, all, unopened: Vec::new(), period_start: Instant::now() }),
            local_load: AtomicU64::new(0),
            confirmed: Arc::default(),
            confirmed_at: Mutex::new(Instant::now()),
            ended: CancellationToken::new(),
        })
    }

    /// Whether a bundle with this header is still in the term.
    pub(crate) fn has_header(&self, header: &WriterHeader) -> bool {
        header.term == self.term && header.server == self.state.lock().header.server
    }

    pub(crate) fn end(&self) {
        self.end_links(Link::end);
    }

    /// Ends the term when no commit is undecided. The origins then need no receipts, which a restore may have removed.
    pub(crate) fn settle(&self) {
        self.end_links(Link::settle);
    }

    fn end_links(&self, end: fn(&Link)) {
        let state = self.state.lock();
        self.ended.cancel();
        for link in state.links() {
            end(link);
            link.release_budget();
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.ended.is_cancelled()
    }

    pub(crate) async fn until_ended(&self) {
        self.ended.cancelled().await;
    }

    /// Lets the heartbeats go, because the owners have just shown that the term lasts. So a writer that is deposed, cut
    /// off or stuck falls silent.
    pub(crate) fn confirm(&self) {
        *self.confirmed_at.lock() = Instant::now();
        self.confirmed.notify_waiters();
    }

    /// Answers a probe, unless the term has long gone without a confirmation.
    pub(super) async fn answer_probe(self: Arc<Self>) -> RelayAnswer {
        let confirmed = self.confirmed.notified();
        if self.confirmed_at.lock().elapsed() > UNCONFIRMED_MAX {
            self.ended.run_until_cancelled(confirmed).await;
        }
        if self.has_ended() { RelayAnswer::Ended } else { RelayAnswer::Open(Chunk::default()) }
    }

    /// Passes a call to its link, which may be a new one.
    pub(super) fn answer(
        &self,
        call: LinkCall,
        transactions: &Arc<Transactions>,
        decoder: NewDecoder<'_>,
    ) -> BoxFuture<'static, RelayAnswer> {
        match self.link_for(&call, transactions, decoder) {
            Ok(link) => link.accept(call, self.db, transactions).answer(self.confirmed.clone()).boxed(),
            Err(refusal) => ready(refusal).boxed(),
        }
    }

    fn link_for(
        &self,
        call: &LinkCall,
        transactions: &Transactions,
        decoder: NewDecoder<'_>,
    ) -> Result<Arc<Link>, RelayAnswer> {
        let state = &mut *self.state.lock();
        if state.is_forgotten(call.session) {
            return Err(RelayAnswer::Forgotten);
        }
        let attendance = state
            .all
            .entry(call.session)
            .or_insert_with(|| Attendance::new(call.session, BTreeMap::new(), false));
        attendance.heard_at = Instant::now();
        // A link that the writer does not know must begin at the start of its streams.
        if call.number > attendance.last_link && call.received == 0 && !self.has_ended() {
            let link = Link::new(
                attendance.session.clone(),
                call.number,
                decoder(),
                transactions.backpressure.replies.clone(),
            );
            attendance.last_link = call.number;
            attendance.link.replace(link.clone()).inspect(|earlier| earlier.end());
            state.unopened.push(link);
            self.mailbox.wake();
        }
        attendance.link.clone().filter(|link| link.number == call.number).ok_or(RelayAnswer::Ended)
    }

    pub(crate) fn has_new_links(&self) -> bool {
        !self.state.lock().unopened.is_empty()
    }

    /// Lets the new links begin. No batch may be open or in flight.
    pub(crate) fn open_links(&self, transactions: &Arc<Transactions>) {
        let unopened = std::mem::take(&mut self.state.lock().unopened);
        unopened.iter().for_each(|link| link.open(self.db, transactions));
    }

    pub(super) fn close(&self, id: SessionId) -> Option<BTreeMap<u64, KeptAnswer>> {
        let mut state = self.state.lock();
        if state.is_forgotten(id) {
            return None;
        }
        let Some(attendance) = state.all.get_mut(&id) else { return Some(BTreeMap::new()) };
        // The next purge removes its page. No header need refuse it, as it never calls again.
        attendance.is_forgotten = true;
        Some(attendance.session.answers.lock().clone())
    }

    /// Adds to a commit the pages of the sessions whose `members` have written. A purge also removes those of silent
    /// sessions, which it returns.
    pub(crate) fn store(
        &self,
        members: &[Member],
        is_purge: bool,
        copy: &mut WorkingCopy<'_>,
    ) -> Result<Vec<SessionId>, CommandError> {
        let mut changed = BTreeMap::new();
        for member in members {
            if let Caller::Origin(link, _) = &member.queued.caller
                && member.has_written()
            {
                changed.entry(link.session.id).or_insert_with(|| link.session.clone());
            }
        }
        let mut state = self.state.lock();
        let forgotten = if is_purge { state.begin_forgetting() } else { Vec::new() };
        if !forgotten.is_empty() {
            // The others must not seem forgotten too.
            let others = state.all.iter().filter(|(_, attendance)| !attendance.is_forgotten);
            changed.extend(others.map(|(id, attendance)| (*id, attendance.session.clone())));
        }
        state.all.iter_mut().for_each(|(id, attendance)| attendance.is_stored |= changed.contains_key(id));
        let header = (!forgotten.is_empty()).then(|| state.header.clone());
        drop(state);
        header.map_or(Ok(()), |header| copy.forget_sessions(&forgotten, &header))?;
        changed.values().try_for_each(|session| copy.put_session(&session.page(members)))?;
        Ok(forgotten)
    }

    /// Drops the sessions whose pages a commit has removed.
    pub(crate) fn forget(&self, ids: &[SessionId]) {
        if !ids.is_empty() {
            self.state.lock().all.retain(|id, _| !ids.contains(id));
        }
    }

    /// Whether clients of an origin cache keys.
    pub(crate) fn has_listeners(&self) -> bool {
        self.state.lock().links().any(|link| link.is_listening())
    }

    /// Sends each listening origin the notes that concern it.
    pub(crate) fn tell(&self, notes: &[Note], members: &[Member]) {
        let listeners = Vec::from_iter(self.state.lock().links().filter(|link| link.is_listening()).cloned());
        for listener in listeners {
            let own = |key_use: &KeyUse| match &members
                .get(usize::try_from(key_use.transaction).ok()?)?
                .queued
                .caller
            {
                Caller::Origin(link, number) if Arc::ptr_eq(link, &listener) => {
                    Some(KeyUse { transaction: *number, ..key_use.clone() })
                }
                Caller::Origin(..) | Caller::Local(_) | Caller::Nobody | Caller::GivenUp => None,
            };
            let notes = Vec::from_iter(notes.iter().filter_map(|note| match note {
                Note::Read(read) => own(read).map(Note::Read),
                Note::OwnWrite(write) => {
                    Some(own(write).map_or_else(|| Note::Written(write.key.clone()), Note::OwnWrite))
                }
                Note::Written(_) | Note::AllWritten => Some(note.clone()),
                Note::Event(..) | Note::EventsLost(..) => None,
            }));
            if !notes.is_empty() {
                listener.tell_notes(notes);
            }
        }
    }

    pub(crate) fn count_local(&self, commands: u64) {
        self.local_load.fetch_add(commands, Ordering::Relaxed);
    }

    /// Ends the links of silent origins, and lets the writer follow the load. Returns whether an origin relies on
    /// heartbeats.
    pub(crate) fn tick(&self) -> bool {
        let state = &mut *self.state.lock();
        for attendance in state.all.values_mut() {
            let is_silent = attendance.heard_at.elapsed() > SESSION_SILENCE_MAX;
            attendance.link.take_if(|link| is_silent || link.is_deserted()).inspect(|link| link.end());
        }
        state.all.retain(|_, attendance| {
            attendance.is_stored || attendance.heard_at.elapsed() <= SESSION_SILENCE_MAX
        });
        if state.period_start.elapsed() >= LOAD_PERIOD {
            state.period_start = Instant::now();
            let loads = Vec::from_iter(
                state.links().map(|link| (link.session.load.swap(0, Ordering::Relaxed), link)),
            );
            let total =
                self.local_load.swap(0, Ordering::Relaxed) + loads.iter().map(|(load, _)| load).sum::<u64>();
            if let Some((_, link)) = loads.iter().find(|(load, _)| *load >= LOAD_MIN && 4 * load >= 3 * total)
            {
                link.invite();
            }
        }
        state.links().any(|link| link.has_called_within(TICK))
    }

    pub(crate) fn is_delivering(&self) -> bool {
        self.state.lock().links().any(|link| link.is_delivering())
    }

    /// Invites the busiest origin that still calls. Returns whether there is one.
    pub(crate) fn invite_successor(&self) -> bool {
        let state = self.state.lock();
        let calling = state.links().filter(|link| link.has_called_within(TICK));
        calling
            .max_by_key(|link| link.session.load.load(Ordering::Relaxed))
            .inspect(|link| link.invite())
            .is_some()
    }
}

impl State {
    fn links(&self) -> impl Iterator<Item = &Arc<Link>> {
        self.all.values().filter_map(|attendance| attendance.link.as_ref())
    }

    fn is_forgotten(&self, id: SessionId) -> bool {
        self.all
            .get(&id)
            .map_or(id.since < self.header.forgotten_before, |attendance| attendance.is_forgotten)
    }

    /// Refuses the silent sessions from now on, and returns them.
    fn begin_forgetting(&mut self) -> Vec<SessionId> {
        let mut ids = Vec::new();
        for (id, attendance) in &mut self.all {
            if attendance.is_stored && attendance.heard_at.elapsed() > SESSION_SILENCE_MAX {
                attendance.is_forgotten = true;
                attendance.link.take().inspect(|link| link.end());
                self.header.forgotten_before = self.header.forgotten_before.max(id.since.saturating_add(1));
            }
            if attendance.is_forgotten {
                ids.push(*id);
            }
        }
        ids
    }
}

impl Attendance {
    fn new(id: SessionId, answers: BTreeMap<u64, KeptAnswer>, is_stored: bool) -> Self {
        let session = Arc::new(Session { id, answers: Mutex::new(answers), load: AtomicU64::new(0) });
        Self { session, link: None, last_link: 0, heard_at: Instant::now(), is_stored, is_forgotten: false }
    }
}

impl Session {
    /// Keeps an answer, if it is or may become a receipt.
    pub(super) fn keep(
        &self,
        number: u64,
        pipeline: Option<u64>,
        has_written: bool,
        answer: &Bytes,
        link: u64,
    ) {
        if has_written || pipeline.is_some() {
            self.answers
                .lock()
                .insert(number, KeptAnswer { pipeline, has_written, answer: answer.clone(), link });
        }
    }

    pub(super) fn acknowledge(&self, number: u64) {
        self.answers.lock().remove(&number);
    }

    /// The answer to a transaction that is repeated on this `link`, if it must not run again.
    pub(super) fn repeat(&self, number: u64, pipeline: Option<u64>, link: u64) -> Option<Bytes> {
        let mut answers = self.answers.lock();
        answers.entry(number).and_modify(|kept| kept.link = link);
        find_receipt(&answers, number, pipeline)
    }

    /// Drops the answers that the origin has not asked for again on this `link`, because it has them.
    pub(super) fn drop_unrepeated(&self, link: u64) {
        self.answers.lock().retain(|_, kept| kept.link == link);
    }

    pub(super) fn count_load(&self, has_client: bool) {
        self.load.fetch_add(has_client.into(), Ordering::Relaxed);
    }

    /// The page that this session has after the commit of these `members`.
    fn page(&self, members: &[Member]) -> StoredSession {
        let mut answers = self.answers.lock().clone();
        for member in members {
            if let Caller::Origin(link, number) = &member.queued.caller
                && link.session.id == self.id
            {
                let Member { queued, answer, .. } = member;
                let kept = KeptAnswer {
                    pipeline: queued.pipeline,
                    has_written: member.has_written(),
                    answer: answer.clone(),
                    link: link.number,
                };
                answers.insert(*number, kept);
            }
        }
        let writes = answers.iter().filter(|(_, kept)| kept.has_written);
        let last_writes: BTreeMap<u64, u64> =
            writes.filter_map(|(number, kept)| Some((kept.pipeline?, *number))).collect();
        let mut lens_left = [READS_LEN_MAX, WRITES_LEN_MAX];
        let receipts =
            answers.into_iter().filter_map(|(number, KeptAnswer { pipeline, has_written, answer, .. })| {
                let precedes_write =
                    pipeline.and_then(|id| last_writes.get(&id)).is_some_and(|last| *last > number);
                let len_left = &mut lens_left[usize::from(has_written)];
                (has_written || precedes_write).then(|| {
                    let fits = answer.len() <= *len_left;
                    *len_left -= if fits { answer.len() } else { 0 };
                    Receipt { number, pipeline, answer: if fits { answer } else { Bytes::new() } }
                })
            });
        StoredSession { id: self.id, receipts: receipts.collect() }
    }
}

/// The answer to a repeated transaction that must not run again. It is empty if it was too long to keep.
pub(super) fn find_receipt(
    answers: &BTreeMap<u64, KeptAnswer>,
    number: u64,
    pipeline: Option<u64>,
) -> Option<Bytes> {
    let precedes_write =
        || answers.range(number..).any(|(_, later)| later.has_written && later.pipeline == pipeline);
    match answers.get(&number) {
        Some(kept) if kept.has_written || precedes_write() => Some(kept.answer.clone()),
        Some(_) | None => (pipeline.is_some() && precedes_write()).then(Bytes::new),
    }
}
