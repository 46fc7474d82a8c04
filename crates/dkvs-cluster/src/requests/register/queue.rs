//! Admits commands, and queues them by register.
//!
//! Each register with commands has one task. It takes up to 32 of them, first come, first served, and decides them in
//! one proposal. So a hot key costs one sync for 32 commands.
//!
//! A request has one answer, which waits for its slowest command. Meanwhile its client may ask for the outcomes so far.
//! A transaction may *reserve* a register, which holds back other commands until it ends. A very large command or
//! script may do so for minutes.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::collections::btree_map::Entry;
use std::rc::{Rc, Weak};

use bytes::Bytes;
use dkvs_commands::{Class, Command, CommandError, Reply};
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::causal::record::OpId;
use dkvs_core::register::Round;
use dkvs_core::register::bundle::is_bundle;
use dkvs_core::register::state::{ABOVE_MAX, COMMANDS_MAX, Condition, EXPIRY_GRACE_MS, Stamp};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::Lease;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::register::{Action, Effect, NO_SPACE_REPLY, Order, Outcome, Propose, batch_id};
use dkvs_proto::page::Descriptor;
use dkvs_replica::registers::Pin;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::Registers;
use super::reservation::{Hold, Released, Reservation, Wait};
use crate::shared::deadline::Deadline;

/// Most commands that wait for one register.
pub(super) const WAITING_MAX: usize = 1_024;

/// Most commands in one request.
const ORDERS_MAX: usize = 128;

/// The commands for one register.
#[derive(Default)]
pub(super) struct Queue {
    pub(super) waiting: VecDeque<QueuedCommand>,
    pub(super) holder: Option<Reservation>,
    /// The transaction whose reservation ended last. A retransmission of its first request must not reserve the
    /// register again.
    ended: Option<OpId>,
}

/// A decoded [`Action`].
#[derive(Clone)]
pub(super) enum Job {
    Read(Command),
    Change(Change),
    /// A reservation, with the command that fetches the value for its transaction.
    Reserve(Hold, &'static Command),
    Release(OpId),
    /// Writes the newest state to all owners again, as a repair.
    Repropose,
}

#[derive(Clone)]
pub(super) struct Change {
    pub(super) command: Command,
    pub(super) condition: Condition,
    pub(super) stamp: Stamp,
    /// Whether an expiry that the change sets is relative to this server's clock.
    pub(super) has_own_time: bool,
    /// The change's effect on disk space, if its client has declared one.
    pub(super) effect: Option<Effect>,
    /// The reply of a change that must not be applied, unless an earlier copy of it was. This server may lack its
    /// uploaded pages, or the disks may be [full](super::full_disk).
    pub(super) refusal: Option<Bytes>,
}

/// A command that has no outcome yet.
pub(super) struct QueuedCommand {
    pub(super) job: Job,
    /// The round of the last proposal with this command, which may yet be decided.
    pub(super) proposed_in: Option<Round>,
    pub(super) request: Rc<Request>,
    index: usize,
}

/// What the commands of one request share. The answer is sent when the last command has ended.
pub(super) struct Request {
    pub(super) deadline: Deadline,
    /// The deadline, plus the *overtime* that was granted so far because the client still waits.
    pub(super) due: Cell<Instant>,
    pub(super) lease: Lease,
    /// The owners that the client has already tried without success.
    pub(super) passed_over: Vec<ServerIndex>,
    /// The trees that the client has uploaded for the request's commands to store. Each pin keeps the sweep from
    /// deleting a tree's pages.
    uploads: RefCell<Vec<Rc<Pin>>>,
    outcomes: RefCell<Vec<Outcome>>,
    answer: Cell<Option<OnOutcomes>>,
    _end: oneshot::Sender<()>,
}

type OnOutcomes = Box<dyn FnOnce(Vec<Outcome>)>;

impl Request {
    fn answer(&self) {
        if let Some(answer) = self.answer.take() {
            answer(self.outcomes.take());
        }
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        self.answer();
    }
}

impl Queue {
    /// The outcome for a transaction that sends its request for a reservation again. `None` if the request is new.
    fn outcome_if_repeated(&mut self, op: OpId) -> Option<Outcome> {
        if let Some(holder) = &mut self.holder
            && holder.hold.op == op
        {
            return Some(holder.repeat());
        }
        if self.ended == Some(op) {
            return Some(Outcome::Late); // Nobody would release a second reservation.
        }
        None
    }
}

impl QueuedCommand {
    /// The round in which this server has proposed the change, if it now [takes it back](super::full_disk).
    pub(super) fn taken_back(&self) -> Option<Round> {
        let Job::Change(change) = &self.job else { return None };
        self.proposed_in.filter(|_| change.refusal.as_deref() == Some(NO_SPACE_REPLY))
    }

    pub(super) fn deadline(&self) -> Instant {
        self.request.due.get()
    }

    /// The job to run. `None` for the first transmission of a change whose lease has ended, because its client may have
    /// turned to another server.
    pub(super) fn job_in_time(&self) -> Option<&Job> {
        let is_first_copy = matches!(&self.job, Job::Change(change) if !change.stamp.is_repeated);
        if is_first_copy && !self.request.lease.holds() {
            return None;
        }
        Some(&self.job)
    }

    /// The bytes that the command may add to the register.
    pub(super) fn carried_len(&self) -> usize {
        if let Job::Change(change) = &self.job { change.command.carried_len() } else { 0 }
    }

    pub(super) fn is_change(&self) -> bool {
        matches!(self.job, Job::Change(_))
    }

    pub(super) fn is_reproposal(&self) -> bool {
        matches!(self.job, Job::Repropose)
    }
}

impl Job {
    fn transaction(&self) -> Option<OpId> {
        match self {
            Self::Change(change) => Some(change.stamp.op),
            Self::Reserve(Hold { op, .. }, _) | Self::Release(op) => Some(*op),
            Self::Read(_) | Self::Repropose => None,
        }
    }
}

impl Registers {
    /// Admits and queues the commands of a request. The request is answered when all of them have ended, or at its
    /// deadline.
    pub(crate) fn propose(
        self: &Rc<Self>,
        Propose { passed_over, timeout_ms, orders, .. }: Propose,
        lease: Lease,
        answer: impl FnOnce(Vec<Outcome>) + 'static,
    ) {
        if orders.len() > ORDERS_MAX {
            return answer(Vec::new());
        }
        // The client has failed at these owners, so it must not be redirected to them.
        for outbox in passed_over.iter().filter_map(|owner| self.outboxes.get(owner.as_usize())) {
            outbox.is_suspected.set(true);
        }
        let deadline = Deadline::new(Instant::now(), timeout_ms, self.config.timeout_max, &lease);
        let due = Cell::new(deadline.regular);
        let outcomes = RefCell::new(vec![Outcome::Interrupted; orders.len()]);
        let (_end, ended) = oneshot::channel();
        let batch = batch_id(&orders);
        // Weak, because the queues keep this closure.
        let registers = Rc::downgrade(self);
        let answer = move |outcomes| {
            if let Some(batch) = batch
                && let Some(registers) = registers.upgrade()
            {
                registers.batches.borrow_mut().remove(&batch);
            }
            answer(outcomes);
        };
        let request = Rc::new(Request {
            deadline,
            due,
            lease,
            passed_over,
            uploads: RefCell::default(),
            outcomes,
            answer: Cell::new(Some(Box::new(answer))),
            _end,
        });
        if let Some(batch) = batch {
            self.batches.borrow_mut().insert(batch, Rc::downgrade(&request));
        }
        let is_batch = orders.len() > 1;
        let now = self.confirmed_time().map(|time| time.now);
        let mut waits = false;
        for (index, Order { name, action }) in orders.into_iter().enumerate() {
            match self.admit(&name, action, &request, now) {
                Ok(job) => {
                    let command = QueuedCommand { job, proposed_in: None, request: request.clone(), index };
                    waits |= self.enqueue(name, command);
                }
                Err(outcome) => request.outcomes.borrow_mut()[index] = outcome,
            }
        }
        if is_batch && waits {
            // A command behind a long queue must not make the others miss their deadline.
            let lease = request.lease.clone();
            let request = Rc::downgrade(&request);
            self.spawn(async move {
                if deadline.run(&lease, ended).await.is_none()
                    && let Some(request) = request.upgrade()
                {
                    request.answer();
                }
            });
        }
    }

    /// The current outcomes of a request, with `Interrupted` for commands that have not ended. Empty if the request has
    /// not arrived, or is already answered.
    pub(crate) fn outcomes_so_far(&self, batch: OpId) -> Vec<Outcome> {
        let request = self.batches.borrow().get(&batch).and_then(Weak::upgrade);
        request.map(|request| request.outcomes.borrow().clone()).unwrap_or_default()
    }

    /// Validates and decodes one command. `now` is the cluster's time, if that is known.
    fn admit(
        &self,
        name: &Bytes,
        action: Action,
        request: &Request,
        now: Option<WallMs>,
    ) -> Result<Job, Outcome> {
        self.check().and_then(|()| self.owners.replica.check_voting()).map_err(Outcome::Refused)?;
        let group = self.own_group(name).map_err(Outcome::Refused)?;
        if action != Action::Settle {
            self.check_open(name).map_err(Outcome::Refused)?;
        }
        if let Some(other) = self.proposer(group).filter(|proposer| *proposer != self.owners.peers.me) {
            return Err(Outcome::Elsewhere(other));
        }
        if self.should_yield(group, &request.passed_over) {
            return Err(Outcome::Refused(Refusal::NoVote));
        }
        let now = now.ok_or(Outcome::Refused(Refusal::NoVote))?;
        let change = |command: Bytes, condition, stamp: Stamp, has_own_time, effect| {
            let ahead_ms = stamp.sent_ms.saturating_sub(now);
            // Servers that agree on the time may still differ by `EXPIRY_GRACE_MS`, and so may their front ends.
            if ahead_ms > self.config.clock_skew_ms_max.max(EXPIRY_GRACE_MS) {
                let ahead_s = ahead_ms / 1_000;
                let reason = format!("the client's clock is {ahead_s} s ahead of the servers': set it right");
                return Err(Outcome::Refused(Refusal::Invalid(reason)));
            }
            let command = decode(&command, Class::Short).map_err(Outcome::Refused)?;
            let mut refusal = None;
            if let Some(root) = Descriptor::root_of(command.stored_value()) {
                match self.owners.replica.whole_pin(name, root) {
                    Some(pin) => request.uploads.borrow_mut().push(pin),
                    // The upload's pin has expired, for example during an outage. A long step that repeats its commit
                    // must still learn the outcome, so admit it.
                    None if stamp.is_repeated && matches!(condition, Condition::Unchanged(_)) => {
                        refusal = Some(Reply::Error(CommandError::Malformed).encode());
                    }
                    // This refusal makes the client move on to an owner that has received its whole upload.
                    None => return Err(Outcome::Refused(Refusal::NoVote)),
                }
            }
            Ok(Job::Change(Change { command, condition, stamp, has_own_time, effect, refusal }))
        };
        let fetch_stored = if is_bundle(name) { &Command::FetchClocked } else { &Command::FetchStored };
        Ok(match action {
            Action::Read(command) => Job::Read(decode(&command, Class::Read).map_err(Outcome::Refused)?),
            Action::Change { command, condition, stamp } => change(command, condition, stamp, true, None)?,
            Action::ChangeAbove { above, .. } if above > ABOVE_MAX => {
                let reason = format!("no register can have a version above {above}");
                return Err(Outcome::Refused(Refusal::Invalid(reason)));
            }
            Action::ChangeAbove { command, condition, stamp, above } => {
                let mut job = change(command, condition, stamp, true, None)?;
                // The client's clock has passed its check, so the stamp may now carry the version.
                if let Job::Change(change) = &mut job {
                    change.stamp = change.stamp.above(above);
                }
                job
            }
            Action::Commit { command, version, stamp, has_your_time, effect } => {
                change(command, Condition::Unchanged(version), stamp, has_your_time, effect)?
            }
            Action::ReserveStored { op, hold_ms } => Job::Reserve(Hold::short(op, hold_ms), fetch_stored),
            Action::ReserveLong { op, hold_ms } => Job::Reserve(Hold::long(op, hold_ms), fetch_stored),
            Action::Release(op) => Job::Release(op),
            Action::Settle => Job::Repropose,
        })
    }

    /// Queues a command, and starts the register's task if there is none. Returns whether other commands are ahead of
    /// it.
    fn enqueue(self: &Rc<Self>, name: Bytes, command: QueuedCommand) -> bool {
        let mut queues = self.queues.borrow_mut();
        let queue = queues.entry(name);
        let waits = matches!(queue, Entry::Occupied(_));
        let queue = match queue {
            Entry::Occupied(queue) => queue.into_mut(),
            Entry::Vacant(entry) => {
                let queue = Rc::<RefCell<Queue>>::default();
                self.spawn(self.clone().serve(entry.key().clone(), queue.clone()));
                entry.insert(queue)
            }
        };
        let mut queue = queue.borrow_mut();
        let is_its = |holder: &Reservation| command.job.transaction() == Some(holder.hold.op);
        if let Job::Reserve(Hold { op, .. }, _) = command.job
            && let Some(outcome) = queue.outcome_if_repeated(op)
        {
            self.end(command, outcome);
            return false;
        }
        let ended = queue.holder.take_if(|holder| is_its(holder)).map(|holder| holder.hold.op);
        queue.ended = ended.or(queue.ended);
        if matches!(command.job, Job::Release(_)) {
            self.end(command, Outcome::Done { version: 0, reply: Bytes::new() });
        } else if ended.is_some() {
            // The commit that ends a reservation skips the queue, or a waiting change would invalidate it.
            queue.waiting.push_front(command);
        } else if queue.waiting.len() < WAITING_MAX {
            queue.waiting.push_back(command);
            self.metrics.waiting.set(queue.waiting.len());
        } else {
            self.metrics.waiting.was_full();
            self.end(command, Outcome::Refused(Refusal::Overloaded));
        }
        waits
    }

    /// Decides a register's commands until none is left.
    async fn serve(self: Rc<Self>, name: Bytes, queue: Rc<RefCell<Queue>>) {
        while let Some(mut commands) = self.take(&queue) {
            self.join_reproposal(&name, &mut commands);
            if let Some(released) = self.decide(&name, commands).await {
                self.await_release(&name, &queue, released).await;
            }
        }
        self.queues.borrow_mut().remove(&name);
    }

    /// Reserves the register for a transaction, which holds back its further commands.
    pub(super) fn reserve(&self, name: &[u8], hold: Hold, outcome: Outcome) -> Released {
        let (reservation, released) = Reservation::new(hold, outcome);
        if let Some(queue) = self.queues.borrow().get(name) {
            queue.borrow_mut().holder = Some(reservation);
        }
        released
    }

    /// Waits until the register's reservation is released, or its time is up.
    async fn await_release(self: &Rc<Self>, name: &Bytes, queue: &RefCell<Queue>, mut released: Released) {
        let next_wait = || queue.borrow().holder.as_ref()?.next_wait(Instant::now());
        while let Some(wait) = next_wait() {
            let (Wait::ThenEnd(until) | Wait::ThenServe(until)) = wait;
            let is_released = timeout_at(until, &mut released).await.is_ok();
            if is_released || matches!(wait, Wait::ThenEnd(_)) {
                return;
            }
            // Boxed, so that this rare path does not enlarge every register's task.
            Box::pin(self.serve_beside_long_step(name, queue)).await;
        }
    }

    /// While a long step holds the register, decides the waiting reads, and sends the changes back for their clients to
    /// retry.
    async fn serve_beside_long_step(self: &Rc<Self>, name: &Bytes, queue: &RefCell<Queue>) {
        let mut reads = Vec::new();
        let waiting = std::mem::take(&mut queue.borrow_mut().waiting);
        self.metrics.waiting.set(0);
        for command in waiting {
            match command.job {
                Job::Read(_) | Job::Repropose => reads.push(command),
                Job::Change(_) | Job::Reserve(..) | Job::Release(_) => {
                    // Naming this server makes the client retry here, and not at another proposer.
                    self.end(command, Outcome::Elsewhere(self.owners.peers.me));
                }
            }
        }
        while !reads.is_empty() {
            let mut commands = reads.drain(..COMMANDS_MAX.min(reads.len())).collect();
            self.join_reproposal(name, &mut commands);
            self.decide(name, commands).await;
        }
    }

    /// Dequeues the commands of the next proposal. The batch ends with the first reservation.
    fn take(&self, queue: &RefCell<Queue>) -> Option<Vec<QueuedCommand>> {
        let Queue { waiting, holder, .. } = &mut *queue.borrow_mut();
        if waiting.is_empty() {
            return None;
        }
        // A reservation that is still here has run out of time.
        *holder = None;
        let reserve =
            waiting.iter().take(COMMANDS_MAX).position(|command| matches!(command.job, Job::Reserve(..)));
        let commands =
            waiting.drain(..reserve.map_or(COMMANDS_MAX.min(waiting.len()), |at| at + 1)).collect();
        self.metrics.waiting.set(waiting.len());
        Some(commands)
    }

    /// Stores a command's outcome, and drops it. Dropping the last command of a request sends the answer.
    ///
    /// A change that was proposed may still take effect, so its client must not be told that nothing was done.
    pub(super) fn end(&self, command: QueuedCommand, mut outcome: Outcome) {
        if let Outcome::NoQuorum { was_proposed, .. } = &mut outcome {
            *was_proposed = command.proposed_in.is_some();
        } else if command.proposed_in.is_some() && matches!(outcome, Outcome::Refused(_) | Outcome::Late) {
            outcome = Outcome::Interrupted;
        }
        if matches!(command.job, Job::Read(_) | Job::Change(..)) {
            self.metrics.count(&outcome);
        }
        // The request may have been answered at its deadline.
        if let Some(slot) = command.request.outcomes.borrow_mut().get_mut(command.index) {
            *slot = outcome;
        }
    }
}

/// Decodes a command that must be of this class.
pub(crate) fn decode(bytes: &[u8], class: Class) -> Result<Command, Refusal> {
    let fits = |command: &Command| command.class() == class;
    let unknown = || Refusal::invalid("the server does not know this command: is it of an older release?");
    Command::decode(bytes).filter(fits).ok_or_else(unknown)
}
