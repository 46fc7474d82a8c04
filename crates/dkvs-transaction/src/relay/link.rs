//! The writer's end of a link. It turns the origin's frames into queued transactions, and keeps their answers until a
//! call fetches them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::transaction::Note;
use dkvs_core::keyspace::RegisterName;
use dkvs_metrics::{Budget, Permit};
use dkvs_proto::message::relay::{Chunk, LinkCall, RelayAnswer};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::frames::{Relayed, ToOrigin, ToWriter, decode_transaction, encode_answer};
use super::origin::CALLS_MAX;
use super::pipe::{Malformed, Pipe};
use super::sessions::Session;
use crate::Transactions;
use crate::failure::Failure;
use crate::hooks::ProcedureDecoder;
use crate::jobs::{Results, Transaction};
use crate::patience::Patience;
use crate::queued::{Caller, QueuedTransaction};
use crate::reply_budget;
use crate::writer::TICK;

/// A living origin with blocked commands calls again within this time. Those of another are passed over, because what
/// is popped for a dead origin is lost.
const CALL_DELAY_MAX: Duration = Duration::from_millis(50);

/// A link ends if its origin expects something, and has not called for this long.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// It also ends if this many bytes wait for an origin that is overdue.
const OVERDUE_LEN_MAX: usize = 16 << 20;

pub(crate) struct Link {
    pub(super) session: Arc<Session>,
    pub(super) number: u64,
    has_ended: AtomicBool,
    state: Mutex<State>,
    /// Wakes the calls that the link holds.
    has_changed: Notify,
    replies: Budget,
}

struct State {
    pipe: Pipe,
    decoder: Box<dyn ProcedureDecoder>,
    /// Whether frames are read. Until then, an earlier link may have transactions in flight.
    is_open: bool,
    /// Set while the origin listens for written keys: the end of its stream when it has last said so.
    listens_at: Option<u64>,
    /// Whether the origin has repeated all that it will.
    has_caught_up: bool,
    /// The transactions that have no answer yet.
    unanswered: BTreeMap<u64, Unanswered>,
    /// The answers that the origin has not acknowledged: where each ends in the stream, its number, and its memory.
    unacknowledged: VecDeque<(u64, u64, Option<Permit>)>,
    /// How many calls have arrived, and how many are held.
    calls: u64,
    held: usize,
    /// When the last call has arrived or was answered.
    called_at: Instant,
}

struct Unanswered {
    patience: Arc<Patience>,
    is_told_blocked: bool,
}

/// A call that the link holds.
pub(super) struct HeldCall {
    link: Arc<Link>,
    number: u64,
}

impl Link {
    pub(super) fn new(
        session: Arc<Session>,
        number: u64,
        decoder: Box<dyn ProcedureDecoder>,
        replies: Budget,
    ) -> Arc<Self> {
        let state = State {
            pipe: Pipe::default(),
            decoder,
            is_open: false,
            listens_at: None,
            has_caught_up: false,
            unanswered: BTreeMap::new(),
            unacknowledged: VecDeque::new(),
            calls: 0,
            held: 0,
            called_at: Instant::now(),
        };
        Arc::new(Self {
            session,
            number,
            has_ended: false.into(),
            state: Mutex::new(state),
            has_changed: Notify::new(),
            replies,
        })
    }

    /// Whether its transactions must not begin any more.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }

    pub(crate) fn is_overdue(&self) -> bool {
        !self.has_ended() && self.state.lock().is_silent_for(CALL_DELAY_MAX)
    }

    /// Answers a transaction whose batch has landed. Its session keeps the answer until the origin has it.
    pub(crate) fn answer(&self, number: u64, pipeline: Option<u64>, has_written: bool, answer: Bytes) {
        let mut state = self.state.lock();
        if state.unanswered.remove(&number).is_some() {
            self.session.keep(number, pipeline, has_written, &answer, self.number);
            self.send_answer(&mut state, number, answer, false);
        }
    }

    /// Answers a transaction that has written nothing.
    pub(crate) fn answer_read(
        &self,
        number: u64,
        pipeline: Option<u64>,
        transaction: &Transaction,
        results: Result<&Results, &Failure>,
    ) {
        if !self.has_ended() {
            self.answer(number, pipeline, false, encode_answer(transaction, results));
        }
    }

    pub(crate) fn tell_blocked(&self, number: u64) {
        if self
            .state
            .lock()
            .unanswered
            .get_mut(&number)
            .is_some_and(|it| !std::mem::replace(&mut it.is_told_blocked, true))
        {
            self.tell(&ToOrigin::Blocked(number));
        }
    }

    pub(super) fn tell_notes(&self, notes: Vec<Note>) {
        self.tell(&ToOrigin::Notes(notes));
    }

    pub(super) fn invite(&self) {
        self.tell(&ToOrigin::Invitation);
    }

    pub(super) fn is_listening(&self) -> bool {
        !self.has_ended() && self.state.lock().listens_at.is_some()
    }

    /// Whether the origin has called within this time.
    pub(super) fn has_called_within(&self, time: Duration) -> bool {
        !self.has_ended() && !self.state.lock().is_silent_for(time)
    }

    /// Whether a living origin may still lack answers.
    pub(super) fn is_delivering(&self) -> bool {
        let state = self.state.lock();
        !state.unacknowledged.is_empty() && !state.is_silent_for(TICK)
    }

    /// The answers that it has can still be fetched.
    pub(super) fn end(&self) {
        self.has_ended.store(true, Ordering::Release);
        self.has_changed.notify_waiters();
    }

    /// Ends the link once all transactions that have run have their answers, and tells the origin so.
    pub(super) fn settle(&self) {
        if !self.has_ended() {
            self.tell(&ToOrigin::Settled);
        }
        self.end();
    }

    /// Releases the memory budget of the answers that may never be fetched.
    pub(super) fn release_budget(&self) {
        self.state.lock().unacknowledged.iter_mut().for_each(|(.., charge)| *charge = None);
    }

    /// Whether its origin has left commands or listeners behind.
    pub(super) fn is_deserted(&self) -> bool {
        let state = self.state.lock();
        let is_expecting = state.listens_at.is_some()
            || !state.unanswered.is_empty()
            || !state.unacknowledged.is_empty()
            || state.pipe.unsent_len() > 0;
        is_expecting && state.is_silent_for(SILENCE_MAX)
            || state.pipe.unsent_len() > OVERDUE_LEN_MAX && state.is_silent_for(SILENCE_MAX / 4)
    }

    /// Takes what a call carries.
    pub(super) fn accept(
        self: &Arc<Self>,
        call: LinkCall,
        db: u8,
        transactions: &Arc<Transactions>,
    ) -> HeldCall {
        let mut state = self.state.lock();
        if state.is_silent_for(CALL_DELAY_MAX) && !state.unanswered.is_empty() {
            // Its blocked commands may have been passed over.
            transactions.mailbox(db).wake();
        }
        state.calls += 1;
        state.held += 1;
        state.called_at = Instant::now();
        let Chunk { offset, bytes } = &call.chunk;
        if call.is_listening {
            state.listens_at = state.listens_at.max(Some(offset.saturating_add(bytes.len() as u64)));
        } else {
            // This call may have been overtaken by one that listens.
            state.listens_at.take_if(|listens_at| *listens_at <= *offset);
        }
        let count = state.unacknowledged.partition_point(|(end, ..)| *end <= call.received);
        for (_, number, _) in state.unacknowledged.drain(..count) {
            self.session.acknowledge(number);
        }
        if state.pipe.add_chunk(call.chunk).is_err() {
            self.end();
        }
        self.read_frames(&mut state, db, transactions);
        self.has_changed.notify_waiters();
        HeldCall { link: self.clone(), number: state.calls }
    }

    /// Begins to read frames. No batch may be open or in flight.
    pub(super) fn open(self: &Arc<Self>, db: u8, transactions: &Arc<Transactions>) {
        let mut state = self.state.lock();
        state.is_open = true;
        if state.listens_at.is_some() {
            // The origin hears of all writes from now on, but its clients may have cached older states.
            state.pipe.push(&ToOrigin::Notes(vec![Note::AllWritten]));
            self.has_changed.notify_waiters();
        }
        self.read_frames(&mut state, db, transactions);
    }

    fn read_frames(self: &Arc<Self>, state: &mut State, db: u8, transactions: &Arc<Transactions>) {
        while state.is_open && !self.has_ended() {
            match state.pipe.pop() {
                Ok(Some(ToWriter::Run(relayed))) => {
                    if let Some(queued) = self.admit(state, relayed) {
                        transactions.push(RegisterName::of_bundle(db), queued);
                    }
                }
                Ok(Some(ToWriter::Lower(number, level))) => {
                    if let Some(Unanswered { patience, .. }) = state.unanswered.get(&number)
                        && patience.lower(level)
                    {
                        transactions.mailbox(db).note_impatient(patience.place);
                    }
                }
                Ok(Some(ToWriter::Script(source))) => state.decoder.add_script(source),
                Ok(Some(ToWriter::ForgetScripts)) => state.decoder.forget_scripts(),
                Ok(None) => return,
                Err(Malformed) => self.end(),
            }
        }
    }

    /// The transaction to run, unless it is answered at once.
    fn admit(self: &Arc<Self>, state: &mut State, relayed: Relayed) -> Option<QueuedTransaction> {
        let Relayed { number, pipeline, is_repeated, has_client, level, waited, transaction } = relayed;
        if is_repeated && let Some(answer) = self.session.repeat(number, pipeline, self.number) {
            self.send_answer(state, number, answer, true);
            return None;
        }
        if !is_repeated && !std::mem::replace(&mut state.has_caught_up, true) {
            self.session.drop_unrepeated(self.number);
        }
        let Some(transaction) = decode_transaction(&transaction, &*state.decoder) else {
            let failure = Failure::other(
                "the database's writer cannot read the command: do all servers run the same release?",
            );
            self.send_answer(
                state,
                number,
                encode_answer(&Transaction::of(Vec::new()), Err(&failure)),
                false,
            );
            return None;
        };
        self.session.count_load(has_client);
        let now = Instant::now();
        let since = waited.and_then(|(waited, _)| now.checked_sub(waited)).unwrap_or(now);
        let patience = Patience::new(since, level, waited.is_some_and(|(_, has_blocked)| has_blocked));
        state.unanswered.insert(number, Unanswered { patience: patience.clone(), is_told_blocked: false });
        let queued = QueuedTransaction::new(transaction, Caller::Origin(self.clone(), number));
        Some(QueuedTransaction { pipeline, patience: Some(patience), ..queued })
    }

    fn send_answer(&self, state: &mut State, number: u64, answer: Bytes, is_from_receipt: bool) {
        let charge = reply_budget::charge(&self.replies, answer.len()).filter(|_| !self.has_ended());
        let end = state.pipe.push(&ToOrigin::Done { number, is_from_receipt, answer });
        state.unacknowledged.push_back((end, number, charge));
        self.has_changed.notify_waiters();
    }

    fn tell(&self, frame: &ToOrigin) {
        self.state.lock().pipe.push(frame);
        self.has_changed.notify_waiters();
    }
}

impl State {
    fn is_silent_for(&self, time: Duration) -> bool {
        self.held == 0 && self.called_at.elapsed() > time
    }
}

impl HeldCall {
    /// Waits until the link has something to say, the origin needs the call's place, or the term is `confirmed` in one
    /// of the next ticks.
    pub(super) async fn answer(self, confirmed: Arc<Notify>) -> RelayAnswer {
        let link = &self.link;
        let is_due = || {
            let state = link.state.lock();
            state.pipe.unsent_len() > 0
                || link.has_ended()
                || state.held >= CALLS_MAX && state.calls - self.number + 1 >= CALLS_MAX as u64
        };
        let until_due = async {
            loop {
                let has_changed = link.has_changed.notified();
                if is_due() {
                    return;
                }
                has_changed.await;
            }
        };
        let until_heartbeat = async {
            sleep(TICK / 2).await;
            confirmed.notified().await;
        };
        tokio::select! {
            biased;
            () = until_due => {}
            () = until_heartbeat => {}
        }
        let chunk = link.state.lock().pipe.take_chunk();
        if chunk.bytes.is_empty() && link.has_ended() { RelayAnswer::Ended } else { RelayAnswer::Open(chunk) }
    }
}

impl Drop for HeldCall {
    fn drop(&mut self) {
        let mut state = self.link.state.lock();
        state.held -= 1;
        state.called_at = Instant::now();
    }
}
