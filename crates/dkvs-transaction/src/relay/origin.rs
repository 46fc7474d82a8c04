//! The origin's end of a link. It sends the transactions of its queue, and hands out the answers.
//!
//! The writer can only answer calls. So the origin keeps one under way while it expects anything, and the writer holds
//! that call until it has something to say, or the owners have confirmed its term. Such an empty answer is the
//! writer's heartbeat.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::transaction::AttemptPages;
use dkvs_driver::absence::{self, Clearance};
use dkvs_proto::limits::FRAME_LEN_MAX;
use dkvs_proto::message::relay::{LinkCall, RelayAnswer, SessionId};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::{Instant, sleep, sleep_until};

use super::frames::{Relayed, ToOrigin, ToWriter, encode_transaction};
use super::pipe::{CHUNK_LEN_MAX, Malformed, Pipe};
use super::routes::DOUBT;
use super::sessions::SESSION_SILENCE_MAX;
use super::{OwnSession, Route};
use crate::Transactions;
use crate::batch::JOBS_MAX;
use crate::failure::Failure;
use crate::hooks::Notes;
use crate::patience::{Level, Place};
use crate::queue::Queue;
use crate::queued::QueuedTransaction;
use crate::writer::TICK;

/// The most groups of transactions that wait for their answers. Transactions that arrive meanwhile share the next call.
const GROUPS_MAX: usize = 2;

/// A group takes no further transaction once it has this many bytes.
const GROUP_LEN: usize = 4 << 20;

/// The most calls under way. The writer holds one fewer.
pub(super) const CALLS_MAX: usize = 3;

/// The bytes of scripts that the writer keeps for a link.
const SCRIPTS_LEN_MAX: usize = 4 << 20;

/// How often an origin on a detour tries the direct route.
const DIRECT_PAUSE: Duration = Duration::from_secs(2);

/// Why an origin has left its link.
pub(crate) enum Exit {
    /// It has had nothing to relay for minutes.
    Idle,
    /// The writer has invited it to claim the bundle, and it is ready.
    Invited,
    /// The link or its term has ended, or the writer is silent.
    Ended,
    /// The same, before any call has succeeded.
    Failed,
}

/// What an origin does beside its calls.
enum Errand {
    /// It has probed the direct route, with this success.
    Probed(bool),
    /// It has checked whether the first server of its route has stopped, with this result.
    Doubted(bool),
    /// It has folded the log, after an invitation.
    Prepared,
}

struct Origin<'a, 'q> {
    transactions: &'a Transactions,
    queue: &'a mut Queue<'q>,
    session: &'a mut OwnSession,
    route: Route,
    pipe: Pipe,
    calls: FuturesUnordered<BoxFuture<'a, RelayAnswer>>,
    errands: FuturesUnordered<BoxFuture<'a, Errand>>,
    /// The transactions that were sent and have no answer, by their numbers: those that have blocked, and the others.
    blocked: BTreeMap<u64, QueuedTransaction>,
    running: BTreeMap<u64, QueuedTransaction>,
    /// Those among them that may have run on an earlier link.
    repeated: BTreeSet<u64>,
    /// Whether the writer has said that the others have not run.
    is_settled: bool,
    /// The numbers of the blocking ones among them.
    by_place: BTreeMap<Place, u64>,
    /// The last number of each group that has running transactions.
    groups: VecDeque<u64>,
    /// The last transaction of a client that caches. The origin listens at least until that has its answer.
    last_tracked: u64,
    /// The hashes of the scripts that the writer has, and their bytes.
    scripts: BTreeSet<String>,
    scripts_len: usize,
    /// Whether the last chunk was full, so that more are likely to wait.
    expects_more: bool,
    /// How much of the writer's stream the calls have acknowledged, and how much more may wait for the next call. The
    /// writer keeps those answers, and counts their memory.
    acknowledged_len: u64,
    unacknowledged_len_max: u64,
    has_heard: bool,
    is_leaving: bool,
    active_at: Instant,
    probed_at: Instant,
    /// When it begins to doubt, unless the running transactions get news.
    doubts_at: Instant,
}

impl Transactions {
    /// Relays the queue over a new link. Afterwards the transactions without an answer are back in the queue.
    pub(crate) async fn relay(
        self: &Arc<Self>,
        queue: &mut Queue<'_>,
        session: &mut OwnSession,
        route: Route,
    ) -> Exit {
        let op = self.cluster.next_op();
        let nonce = op.client ^ op.sequence.rotate_left(32);
        queue.gather_relayed();
        if session.id.is_some_and(|id| id.since < route.forgotten_before) && !queue.has_relayed() {
            *session = OwnSession::default();
        }
        session.id.get_or_insert(SessionId { since: route.version, nonce });
        session.last_link += 1;
        queue.writer.tip = None;
        let mut origin = Origin {
            transactions: self,
            queue,
            session,
            route,
            pipe: Pipe::default(),
            calls: FuturesUnordered::new(),
            errands: FuturesUnordered::new(),
            blocked: BTreeMap::new(),
            running: BTreeMap::new(),
            repeated: BTreeSet::new(),
            is_settled: false,
            by_place: BTreeMap::new(),
            groups: VecDeque::new(),
            last_tracked: 0,
            scripts: BTreeSet::new(),
            scripts_len: 0,
            expects_more: false,
            acknowledged_len: 0,
            unacknowledged_len_max: 0,
            has_heard: false,
            is_leaving: false,
            active_at: Instant::now(),
            probed_at: Instant::now(),
            doubts_at: Instant::now(),
        };
        let (exit, is_forgotten) = origin.run().await;
        // The braces end the calls, which borrow what the origin borrows.
        let Origin { mut blocked, mut running, repeated, is_settled, .. } = { origin };
        if is_settled {
            let never_run =
                blocked.iter_mut().chain(&mut running).filter(|(number, _)| !repeated.contains(number));
            never_run.for_each(|(_, queued)| queued.relayed_as = None);
        }
        queue.put_back(running.into_values());
        for queued in blocked.into_values() {
            // They keep waiting in an outage, unlike the transactions of the queue.
            if queued.level() == Level::Blocks {
                queue.writer.waiters.add(queued, false);
            } else {
                queue.waiting.push_back(queued);
            }
        }
        if is_forgotten {
            session.abandon(queue);
        }
        self.lose_track(queue).await;
        exit
    }

    /// Folds a bundle's log, so that a claim finds only a few records left to fold.
    async fn prepare(&self, db: u8) {
        let Ok(mut opened) = self.cluster.bundle(db).open().await else { return };
        let snapshot = opened.snapshot();
        let fold = |pages: AttemptPages| {
            let snapshot = snapshot.clone();
            self.work_queue
                .run(move || snapshot.working_copy(&pages).discard())
                .map(|ran| ran.unwrap_or(Ok(())))
        };
        // After a failure, the first step folds the log.
        let _ = opened.reader.run(fold).await;
    }
}

impl Origin<'_, '_> {
    /// Also returns whether the writer has refused the session.
    async fn run(&mut self) -> (Exit, bool) {
        let transactions = self.transactions;
        let mailbox = transactions.mailbox(self.queue.name.db);
        let mut ticks = transactions.ticks();
        let last = loop {
            self.queue.take_arrivals();
            self.send_impatient(mailbox.take_impatient());
            let must_retry = self.send_group().await;
            self.call();
            if self.is_leaving && self.running.is_empty() {
                return (Exit::Invited, false);
            } else if self.is_idle() && transactions.is_stopping() {
                return (Exit::Idle, false);
            }
            let retry =
                async { if must_retry { sleep(absence::RETRY_PAUSE).await } else { pending().await } };
            tokio::select! {
                biased;
                Some(answer) = self.calls.next() => match self.receive(answer).await {
                    Ok(()) => {}
                    Err(last) => break last,
                },
                Some(errand) = self.errands.next() => match errand {
                    Errand::Probed(true) => self.route.via = None,
                    Errand::Probed(false) | Errand::Doubted(false) => {}
                    Errand::Doubted(true) => break RelayAnswer::Silent,
                    Errand::Prepared => self.is_leaving = true,
                },
                _ = ticks.tick() => if self.tick() {
                    return (Exit::Idle, false);
                },
                () = mailbox.until_woken() => {}
                () = retry => {}
                () = sleep_until(self.doubts_at), if !self.running.is_empty() => self.doubt(),
            }
        };
        // The other calls may still bring the last answers of a term that has ended.
        while last == RelayAnswer::Ended
            && let Some(answer) = self.calls.next().await
        {
            drop(self.receive(answer).await);
        }
        (if self.has_heard { Exit::Ended } else { Exit::Failed }, last == RelayAnswer::Forgotten)
    }

    /// Adds the first transactions of the queue to the stream. Returns whether one waits for its clearance.
    async fn send_group(&mut self) -> bool {
        let first_running = self.running.keys().next().copied().unwrap_or(u64::MAX);
        self.groups.retain(|last| *last >= first_running);
        if self.queue.waiting.is_empty() || self.groups.len() >= GROUPS_MAX || self.is_leaving {
            return false;
        }
        if let Err(failure) = self.transactions.wait_for_replies(&self.queue.name).await {
            self.queue.fail_where(|queued| queued.relayed_as.is_none().then(|| failure.clone()));
        }
        self.queue.drop_withdrawn();
        let absences = self.transactions.cluster.absences();
        let mut last = None;
        let mut must_retry = false;
        for _ in 0..JOBS_MAX {
            if self.pipe.unsent_len() >= GROUP_LEN {
                break;
            }
            let Some(queued) = self.queue.waiting.pop_front() else { break };
            match queued.clearance(absences) {
                Clearance::Granted => last = self.send(queued, Level::Blocks).or(last),
                // The writer tells whether it has run, and does not run it now.
                Clearance::Refused if queued.relayed_as.is_some() => {
                    last = self.send(queued, Level::Gone).or(last);
                }
                Clearance::Refused => queued.fail(Failure::AFTER_ABSENCE),
                Clearance::Wait => {
                    self.queue.waiting.push_front(queued);
                    must_retry = true;
                    break;
                }
            }
        }
        self.groups.extend(last);
        must_retry || last.is_none() && !self.queue.waiting.is_empty()
    }

    /// Returns the transaction's number, unless it has failed.
    fn send(&mut self, mut queued: QueuedTransaction, level_max: Level) -> Option<u64> {
        let Some(transaction) =
            encode_transaction(&queued.transaction).filter(|it| it.len() <= FRAME_LEN_MAX / 2)
        else {
            queued
                .fail(Failure::limit("the step is too large for its way to the database's writer: split it"));
            return None;
        };
        self.send_scripts(&queued);
        let is_repeated = queued.relayed_as.is_some();
        let number = *queued.relayed_as.get_or_insert_with(|| {
            self.session.last_number += 1;
            self.session.last_number
        });
        self.repeated.extend(is_repeated.then_some(number));
        let patience = queued.patience.as_ref();
        self.by_place.extend(patience.map(|patience| (patience.place, number)));
        self.pipe.push(&ToWriter::Run(Relayed {
            number,
            pipeline: queued.pipeline,
            is_repeated,
            has_client: queued.arrived.is_some(),
            level: queued.level().min(level_max),
            waited: patience.map(|patience| (patience.place.0.elapsed(), patience.has_blocked())),
            transaction,
        }));
        if queued.transaction.tracked.is_some() {
            self.last_tracked = number;
        }
        self.active_at = Instant::now();
        if self.running.is_empty() {
            self.doubts_at = self.doubts_at.max(self.active_at + DOUBT);
        }
        self.running.insert(number, queued);
        Some(number)
    }

    fn send_scripts(&mut self, queued: &QueuedTransaction) {
        if self.scripts_len > SCRIPTS_LEN_MAX {
            self.pipe.push(&ToWriter::ForgetScripts);
            self.scripts.clear();
            self.scripts_len = 0;
        }
        for procedure in queued.transaction.procedures() {
            if let Some((sha, source)) = procedure.script_sha().zip(procedure.script_source())
                && !self.scripts.contains(sha)
            {
                self.pipe.push(&ToWriter::Script(Bytes::copy_from_slice(source)));
                self.scripts.insert(sha.to_owned());
                self.scripts_len += sha.len() + source.len();
            }
        }
    }

    fn send_impatient(&mut self, places: Vec<Place>) {
        for number in places.iter().filter_map(|place| self.by_place.get(place)) {
            if let Some(queued) = self.blocked.get(number).or(self.running.get(number)) {
                self.pipe.push(&ToWriter::Lower(*number, queued.level()));
            }
        }
    }

    /// Sends what the stream has, and keeps a call under way while the writer may have something to say.
    fn call(&mut self) {
        let is_listening = self.is_listening();
        let must_acknowledge = self.pipe.popped_len() - self.acknowledged_len > self.unacknowledged_len_max;
        let needs_call = is_listening || !self.has_no_pending() || must_acknowledge;
        let calls_min = if self.expects_more { CALLS_MAX } else { usize::from(needs_call) };
        while self.calls.len() < calls_min || self.calls.len() < CALLS_MAX && self.pipe.unsent_len() > 0 {
            let call = LinkCall {
                session: self.session.id.unwrap_or_default(),
                number: self.session.last_link,
                chunk: self.pipe.take_chunk(),
                received: self.pipe.popped_len(),
                is_listening,
            };
            self.acknowledged_len = call.received;
            self.unacknowledged_len_max = CHUNK_LEN_MAX as u64;
            self.calls.push(self.transactions.call(&self.route, Some(call)).boxed());
        }
    }

    /// The error is the answer with which the link ends.
    async fn receive(&mut self, answer: RelayAnswer) -> Result<(), RelayAnswer> {
        let RelayAnswer::Open(chunk) = answer else { return Err(answer) };
        self.has_heard = true;
        self.expects_more = chunk.bytes.len() == CHUNK_LEN_MAX;
        let has_news = !chunk.bytes.is_empty();
        self.pipe.add_chunk(chunk).map_err(|Malformed| RelayAnswer::Silent)?;
        while let Some(frame) = self.pipe.pop().map_err(|Malformed| RelayAnswer::Silent)? {
            self.take(frame).await;
        }
        if has_news {
            self.doubts_at = self.doubts_at.max(Instant::now() + DOUBT);
        }
        if has_news && !self.expects_more {
            self.queue.gather().await;
        }
        Ok(())
    }

    async fn take(&mut self, frame: ToOrigin) {
        let transactions = self.transactions;
        let db = self.queue.name.db;
        match frame {
            ToOrigin::Done { number, is_from_receipt, answer } => {
                let Some(queued) = self.running.remove(&number).or_else(|| self.blocked.remove(&number))
                else {
                    return;
                };
                if let Some(patience) = &queued.patience {
                    self.by_place.remove(&patience.place);
                }
                self.repeated.remove(&number);
                transactions.answer_relayed(queued, &answer, is_from_receipt);
            }
            ToOrigin::Blocked(number) => {
                let Some(queued) = self.running.remove(&number) else { return };
                queued.patience.iter().for_each(|patience| patience.note_blocked());
                self.repeated.remove(&number);
                self.blocked.insert(number, queued);
            }
            ToOrigin::Notes(notes) => {
                let Self { running, blocked, .. } = &*self;
                let find =
                    |number| running.get(&number).or(blocked.get(&number))?.transaction.tracked.as_deref();
                transactions.hooks.track(db, Notes { all: &notes, find: &find }).await;
            }
            ToOrigin::Settled => self.is_settled = true,
            ToOrigin::Invitation if transactions.is_stopping() => {}
            ToOrigin::Invitation => {
                let prepare = async move {
                    if transactions.hooks.own_name().await.is_empty() {
                        return Errand::Probed(false);
                    }
                    transactions.prepare(db).await;
                    Errand::Prepared
                };
                self.errands.push(prepare.boxed());
            }
        }
    }

    fn doubt(&mut self) {
        self.doubts_at = Instant::now() + TICK;
        let cluster = &self.transactions.cluster;
        let server = self.route.first_server().clone();
        self.errands.push(async move { Errand::Doubted(cluster.avoid_if_stopped(&server).await) }.boxed());
    }

    /// Returns whether the origin should give up its session, long before the writer does.
    fn tick(&mut self) -> bool {
        self.unacknowledged_len_max = 0;
        for (number, queued) in &self.running {
            if queued.patience.is_none() && queued.is_unheard() {
                self.pipe.push(&ToWriter::Lower(*number, Level::Gone));
            }
        }
        if self.route.via.is_some() && self.probed_at.elapsed() >= DIRECT_PAUSE {
            self.probed_at = Instant::now();
            let transactions = self.transactions;
            let mut direct = self.route.clone();
            direct.via = None;
            self.errands.push(async move { Errand::Probed(transactions.probe(&direct).await) }.boxed());
        }
        if !self.is_idle() {
            self.active_at = Instant::now();
        }
        self.active_at.elapsed() >= SESSION_SILENCE_MAX / 2
    }

    fn has_no_pending(&self) -> bool {
        self.running.is_empty() && self.blocked.is_empty()
    }

    fn is_listening(&self) -> bool {
        let is_tracked = |queued: &QueuedTransaction| queued.transaction.tracked.is_some();
        self.transactions.has_listeners(self.queue)
            || self
                .running
                .range(..=self.last_tracked)
                .chain(self.blocked.range(..=self.last_tracked))
                .any(|(_, it)| is_tracked(it))
    }

    fn is_idle(&self) -> bool {
        self.has_no_pending() && self.queue.waiting.is_empty() && !self.is_listening()
    }
}
