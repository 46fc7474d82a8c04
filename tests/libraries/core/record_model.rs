//! A model of puts and gets on one key, with three replicas, W = 2, R = 2 and two clients, run under many random
//! schedules. An oracle tracks the writes that each client has seen.
//!
//! # The model
//! Each replica has its record, its own last dot on the key, and its dot generator. Messages may be reordered, delayed,
//! duplicated or lost. A seed fixes the schedule, and a failure prints both.
//!
//! ```text
//!   put   event on the coordinator's record ─> whole record to the others ─> W hold it
//!           with a context: done
//!           without: the coordinator's own record was the context. Were dots named that it lacked?
//!                    no: done    yes: a second event, a new dot, replaces the first and the named ones
//!                                     ─> whole record to the others again ─> W hold it: done
//!   get   ask all ─> merge of the first R ─> back to those that have less ─> R hold it: done
//! ```
//!
//! The second round must be an event with a dot of its own. If it only discarded the named values, two such
//! puts side by side would discard each other, and both values would be gone. An owner names nothing if it
//! knows that the first event is already replaced ([`Record::missed_by`]): its values may be the ones that
//! replaced it.
//!
//! The coordinator makes the second event even if another put has replaced the first one meanwhile. That put
//! may never be acknowledged, and then no other event replaces the named values.
//!
//! # Faults
//! A replica may restart at any time, cleanly or not, and its coordinators die with it. It may also suffer *data loss*:
//! it loses the key but not its incarnation, loses everything, rolls back to an older copy, or has a stale last dot.
//!
//! With W = 2, a value may be on two replicas only, so the promise is to survive a single data loss. **Full
//! anti-entropy runs between two losses, and no put or get spans it.** Otherwise an acknowledgement from before one
//! loss could be counted after the next.
//!
//! # Claims
//! - No dot is ever used twice.
//! - No acknowledged write is lost: at the end it is there, or a put that replaced it is, or one that
//!   replaced that. A put with a context replaces the values that its client has seen. A put without a
//!   context replaces the values that its coordinator held or was told of.
//! - No replaced value comes back. A put whose context shows a write that was over when the client asked for
//!   it removes it for good, and a put without a context every write acknowledged before it began. Not
//!   claimed while a data loss awaits repair, because an acknowledged write may then be on less than a quorum.
//! - No put replaces a later write, that is one whose client had seen the put's value.
//! - A get shows every write acknowledged before it began, or a later one that replaced it, under the same
//!   condition.
//! - Merging in any order gives the same record, and no initial value stands beside a put.
//!
//! # Not claimed
//! - A put that is retried through a coordinator that does not know it is two events. A context may cover one
//!   while the other is still on its way, so such a value can come back after it was replaced.
//! - A client may see and replace the value of a put without a context while that put is still under way. The
//!   value can come back by that put's second event: the put took effect after the client's.
//! - Of two puts without a context side by side, the second may replace the first before an owner hears of
//!   it, and then die with its coordinator. The first is acknowledged, and a value that both had missed may
//!   stay.
//!
//! None of these loses data: the worst result is an extra sibling.
//!
//! # How it fails
//! Without any one of these rules, a schedule with a seed below the given number fails:
//!
//! | without | fails below |
//! |---|---|
//! | a new epoch when others know of more than `own` | 100 |
//! | a new epoch after an unclean start | 1,000 |
//! | an epoch used only once, also for a key that was lost | 10 |
//! | a new incarnation for a replica that lost everything | 10 |
//! | the second round | 1,000 |
//! | the second round of a put whose first event was replaced | 25,000 |
//! | a dot of its own for the second round (a discard instead) | 100 |
//! | silence about values that may have replaced the put ([`Record::missed_by`]) | 100 |
//! | contexts that cover only events that were seen ([`Record::seen_after`]) | 10 |
//! | W = 2, or R = 2 | 10 |
//! | full anti-entropy between two data losses | 100 |
//! | the vector in a merge, or the deaths it stands for | 10 |

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use dkvs_core::causal::hlc::Hlc;
use dkvs_core::causal::record::{Body, OpId, Record, Write};
use dkvs_core::causal::version::{Dot, Dots, VersionVector};
use dkvs_core::quorum::Progress;
use dkvs_core::quorum::read::{Read, ReadStep};
use dkvs_core::quorum::slots::Slots;
use dkvs_core::quorum::write::{self, WriteStep};
use dkvs_core::ring::servers::ServerIndex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const SCHEDULES: u64 = 25_000;
const REPLICAS: usize = 3;
const CLIENTS: usize = 2;
const W: usize = 2;
const R: usize = 2;

/// Names a client's operation; the oracle's word for a write.
type WriteId = u64;
type Ids = BTreeSet<WriteId>;

fn server(replica: usize) -> ServerIndex {
    ServerIndex::new(u16::try_from(replica).expect("few replicas"))
}

fn slots() -> Slots {
    Slots::strict(&(0..REPLICAS).map(server).collect::<Vec<_>>())
}

/// The writes whose values a record has. Initial values are nobody's.
fn ids(record: &Record) -> Ids {
    record.siblings().iter().filter(|s| !s.dot.actor.is_initial()).map(|s| s.write.op.sequence).collect()
}

#[derive(Clone, Debug)]
struct Replica {
    record: Record,
    own: Option<Dot>,
    dots: Dots,
    /// Backups of the replica.
    copies: Vec<(Record, Option<Dot>)>,
}

/// A request and its round, which answers repeat.
type Call = (u64, u8);

#[derive(Clone, Debug)]
enum Message {
    Merge { call: Call, to: usize, record: Record },
    Merged { call: Call, from: usize, missed: Vec<Dot> },
    Fetch { call: Call, to: usize },
    Fetched { call: Call, from: usize, record: Record },
}

/// A client's knowledge: a version vector, and the writes that it has seen with it.
#[derive(Clone, Debug, Default)]
struct Context {
    vv: VersionVector,
    shown: Ids,
    /// The shown values whose puts were over before the client asked.
    settled: Ids,
}

#[derive(Clone, Debug)]
struct Put {
    write: Write,
    /// Its last event.
    dot: Dot,
    /// `None`: it replaces all that was acknowledged before.
    context: Option<Context>,
    /// Writes acknowledged before the put began. Without a context it must replace them.
    acked_before: Ids,
    /// The client's context after an acknowledgement.
    seen: Context,
    /// The dots in the acknowledgements.
    missed: Ids,
    coordinated: write::Write<()>,
    round: u8,
}

#[derive(Clone, Debug)]
struct Get {
    acked_before: Ids,
    coordinated: Read<()>,
}

#[derive(Clone, Debug)]
enum Work {
    Put(Box<Put>),
    Get(Box<Get>),
}

#[derive(Clone, Debug)]
struct Task {
    client: usize,
    coordinator: usize,
    work: Work,
}

#[derive(Clone, Debug, Default)]
struct Client {
    waits_for: Option<u64>,
    context: Option<Context>,
    /// A put whose outcome it does not know.
    unknown: Option<(WriteId, Option<Context>)>,
}

/// The oracle's memory.
#[derive(Clone, Debug, Default)]
struct Oracle {
    dots: BTreeMap<Dot, WriteId>,
    attempts: BTreeMap<WriteId, u32>,
    acked: Ids,
    /// For each write, the puts that replaced it if they had any effect.
    replaced_by: BTreeMap<WriteId, Ids>,
    /// For each put, the writes it was shown, or found at its coordinator, and replaced.
    saw: BTreeMap<WriteId, Ids>,
    /// Writes that an acknowledged put has replaced for good.
    gone: Ids,
}

impl Oracle {
    fn replaces(&mut self, put: WriteId, old: &Ids) {
        for &old in old.iter().filter(|&&old| old != put) {
            self.replaced_by.entry(old).or_default().insert(put);
        }
    }

    /// Whether `values` has the write, or one that replaced it, directly or not.
    fn accounted_for(&self, write: WriteId, values: &Ids) -> bool {
        let mut met = Ids::from([write]);
        let mut open = vec![write];
        while let Some(write) = open.pop() {
            if values.contains(&write) {
                return true;
            }
            let by = self.replaced_by.get(&write).into_iter().flatten().copied();
            open.extend(by.filter(|&by| met.insert(by)));
        }
        false
    }

    fn tried_once(&self, write: WriteId) -> bool {
        self.attempts.get(&write) == Some(&1)
    }
}

struct World {
    random: StdRng,
    replicas: Vec<Replica>,
    bag: Vec<Message>,
    tasks: BTreeMap<u64, Task>,
    clients: Vec<Client>,
    oracle: Oracle,
    next_task: u64,
    next_write: WriteId,
    next_incarnation: u64,
    /// Some replica has lost data since the last full anti-entropy.
    has_lost_data: bool,
    initial: Option<Record>,
    story: Option<Vec<String>>,
}

type Played = Result<(), String>;

impl World {
    fn new(seed: u64, with_story: bool) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let initial = random.random_bool(0.2).then(|| Record::initial(b"k", Bytes::from_static(b"initial")));
        let mut world = Self {
            random,
            replicas: Vec::new(),
            bag: Vec::new(),
            tasks: BTreeMap::new(),
            clients: vec![Client::default(); CLIENTS],
            oracle: Oracle::default(),
            next_task: 0,
            next_write: 1,
            next_incarnation: 1,
            has_lost_data: false,
            initial,
            story: with_story.then(Vec::new),
        };
        for _ in 0..REPLICAS {
            let dots = world.fresh_dots();
            let record = world.initial.clone().unwrap_or_default();
            world.replicas.push(Replica { record, own: None, dots, copies: Vec::new() });
        }
        world
    }

    fn tell(&mut self, what: impl FnOnce() -> String) {
        if let Some(story) = &mut self.story {
            story.push(what());
        }
    }

    /// Incarnations are random in a server; here it is enough that they are new.
    fn fresh_dots(&mut self) -> Dots {
        self.next_incarnation += 1;
        Dots::new(self.next_incarnation, 1)
    }

    fn any_replica(&mut self) -> usize {
        self.random.random_range(0..REPLICAS)
    }

    fn step(&mut self) -> Played {
        match self.random.random_range(0..100) {
            0..20 => self.client_acts(),
            20..85 => self.deliver(),
            85..89 => self.lose_message(),
            89..92 => self.client_gives_up(),
            92..94 => self.restart(),
            94..97 => self.lose_data(),
            97..99 => self.keep_copies(),
            _ => self.exchange_all(),
        }
    }

    // ------------------------------------------------------------------------------------------- clients

    fn client_acts(&mut self) -> Played {
        let client = self.random.random_range(0..CLIENTS);
        if self.clients[client].waits_for.is_some() {
            return Ok(());
        }
        let at = self.any_replica();
        if let Some((id, context)) = self.clients[client].unknown.take()
            && self.random.random_bool(0.2)
        {
            return self.put(client, at, id, context);
        }
        match self.random.random_range(0..3) {
            0 => self.get(client, at),
            1 => {
                let id = self.new_write();
                self.put(client, at, id, None)
            }
            _ => {
                let id = self.new_write();
                let context = self.clients[client].context.clone();
                self.put(client, at, id, context)
            }
        }
    }

    fn new_write(&mut self) -> WriteId {
        self.next_write += 1;
        self.next_write
    }

    /// The outcome stays unknown to the client. The coordinator goes on.
    fn client_gives_up(&mut self) -> Played {
        let client = self.random.random_range(0..CLIENTS);
        if let Some(task) = self.clients[client].waits_for.take() {
            self.tell(|| format!("client {client} gives up on request {task}"));
            if let Some(Task { work: Work::Put(put), .. }) = self.tasks.get(&task) {
                self.clients[client].unknown = Some((put.write.op.sequence, put.context.clone()));
            }
        }
        Ok(())
    }

    // -------------------------------------------------------------------------------------- coordinators

    fn begin(&mut self, client: usize, coordinator: usize, work: Work) -> u64 {
        self.next_task += 1;
        self.tasks.insert(self.next_task, Task { client, coordinator, work });
        self.clients[client].waits_for = Some(self.next_task);
        self.next_task
    }

    /// A put's event at its coordinator.
    fn event(&mut self, at: usize, context: &VersionVector, write: &Write) -> Result<Dot, String> {
        let id = write.op.sequence;
        let replica = &mut self.replicas[at];
        let mut known = replica.record.vv().clone();
        known.merge(context);
        let dot = replica.dots.next(&known, replica.own).expect("epochs do not run out");
        if let Some(before) = self.oracle.dots.insert(dot, id) {
            return Err(format!("dot {dot:?} of write {before} is used again for write {id} at {at}"));
        }
        replica.record.event(context, dot, write.clone());
        replica.own = Some(dot);
        Ok(dot)
    }

    fn put(&mut self, client: usize, at: usize, id: WriteId, context: Option<Context>) -> Played {
        *self.oracle.attempts.entry(id).or_default() += 1;
        let held = &self.replicas[at].record;
        let own = Context { vv: held.vv().clone(), shown: ids(held), settled: Ids::new() };
        let replaced = context.clone().unwrap_or(own);
        // Clocks that nobody can rely on.
        let hlc = Hlc::from_bits(self.random.random_range(0..4));
        let body = if id.is_multiple_of(5) { Body::Tombstone } else { Body::Value(Bytes::new()) };
        let write = Write { op: OpId { client: 0, sequence: id }, hlc, expires: None, body };
        let dot = self.event(at, &replaced.vv, &write)?;
        self.oracle.replaces(id, &replaced.shown);
        self.oracle.saw.entry(id).or_default().extend(&replaced.shown);

        let seen = seen_after(&self.replicas[at].record, &replaced, dot, id);
        let acked_before = self.oracle.acked.clone();
        let is_blind = context.is_none();
        let put = Put {
            write,
            dot,
            context,
            acked_before,
            seen,
            missed: Ids::new(),
            coordinated: write::Write::new(slots(), W, server(at), is_blind),
            round: 1,
        };
        let with = if put.context.is_some() { "with" } else { "without" };
        let task = self.begin(client, at, Work::Put(Box::new(put)));
        let record = &self.replicas[at].record;
        let told =
            format!("request {task}: client {client} puts {id} at {at} {with} a context -> {record:?}");
        self.tell(|| told);
        self.put_goes_on(task)?;
        self.put_acked((task, 1), at, &[])
    }

    fn put_acked(&mut self, call: Call, from: usize, missed: &[Dot]) -> Played {
        let (task, round) = call;
        let Some(Task { coordinator, work: Work::Put(put), .. }) = self.tasks.get_mut(&task) else {
            return Ok(());
        };
        if put.round != round {
            return Ok(());
        }
        put.missed.extend(missed.iter().filter_map(|dot| self.oracle.dots.get(dot)));
        if from == *coordinator {
            put.coordinated.own_copy(Ok(()));
        } else {
            put.coordinated.acked(server(from), missed);
        }
        self.put_goes_on(task)
    }

    fn put_goes_on(&mut self, task: u64) -> Played {
        while let Some(Task { coordinator, work: Work::Put(put), .. }) = self.tasks.get_mut(&task) {
            let (at, call) = (*coordinator, (task, put.round));
            match put.coordinated.next(|_| true) {
                WriteStep::Merge(owner) => {
                    let record = self.replicas[at].record.clone();
                    self.bag.push(Message::Merge { call, to: owner.as_usize(), record });
                }
                WriteStep::SecondEvent(missed) => self.put_again(task, at, missed)?,
                WriteStep::Answer => self.put_done(task),
                WriteStep::Wait => break,
                step @ (WriteStep::StandIn { .. }
                | WriteStep::Relay(_)
                | WriteStep::Hint(_)
                | WriteStep::Done) => {
                    return Err(format!("{step:?} in a strict put of which no owner fails"));
                }
            }
        }
        Ok(())
    }

    /// The second round of a put without a context. A second event replaces the first one and the values that
    /// it had missed.
    fn put_again(&mut self, task: u64, at: usize, missed: VersionVector) -> Played {
        let Some(Task { work: Work::Put(mut put), client, .. }) = self.tasks.remove(&task) else {
            return Ok(());
        };
        self.tell(|| format!("request {task}: second round, it had missed {missed:?}"));
        let id = put.write.op.sequence;
        let undone = |later: &&WriteId| {
            self.oracle.saw[*later].contains(&id)
                && self.oracle.tried_once(id)
                && self.oracle.tried_once(**later)
        };
        if let Some(later) = put.missed.iter().find(undone) {
            return Err(format!("put {id} replaces write {later}, which had replaced it"));
        }
        self.oracle.replaces(id, &put.missed);
        let mut replaced = missed;
        replaced.add(put.dot);
        put.dot = self.event(at, &replaced, &put.write)?;
        put.seen = Context { vv: put.seen.vv, ..Context::default() };
        put.seen.vv.merge(&replaced);
        put.seen = seen_after(&self.replicas[at].record, &put.seen, put.dot, put.write.op.sequence);
        put.round = 2;
        put.coordinated.second_event_made();
        self.tasks.insert(task, Task { client, coordinator: at, work: Work::Put(put) });
        self.put_goes_on(task)?;
        self.put_acked((task, 2), at, &[])
    }

    fn put_done(&mut self, task: u64) {
        let Some(Task { work: Work::Put(put), client, .. }) = self.tasks.remove(&task) else { return };
        let id = put.write.op.sequence;
        self.tell(|| format!("request {task}: write {id} is acknowledged"));
        self.oracle.acked.insert(id);
        let was_retried = !self.oracle.tried_once(id);
        // Owners name nothing if they know that the put's value is replaced. The put that replaced it must do
        // the rest, unless it dies.
        let is_left_to_another = self.oracle.replaced_by.contains_key(&id) && put.round == 1;
        let gone = match put.context {
            Some(context) => context.settled,
            None if self.has_lost_data || was_retried || is_left_to_another => Ids::new(),
            None => put.acked_before,
        };
        self.oracle.gone.extend(gone.into_iter().filter(|&old| old != id));
        if self.clients[client].waits_for == Some(task) {
            self.clients[client].waits_for = None;
            self.clients[client].context = Some(put.seen);
        }
    }

    fn get(&mut self, client: usize, at: usize) -> Played {
        let coordinated = Read::new(slots(), R, server(at));
        let get = Get { acked_before: self.oracle.acked.clone(), coordinated };
        let task = self.begin(client, at, Work::Get(Box::new(get)));
        self.tell(|| format!("request {task}: client {client} gets at {at}"));
        let own = self.replicas[at].record.clone();
        self.get_replied(task, at, own)
    }

    fn get_replied(&mut self, task: u64, from: usize, record: Record) -> Played {
        if let Some(Task { work: Work::Get(get), .. }) = self.tasks.get_mut(&task) {
            get.coordinated.replied(server(from), record);
        }
        self.get_goes_on(task)
    }

    fn get_goes_on(&mut self, task: u64) -> Played {
        while let Some(Task { coordinator, work: Work::Get(get), .. }) = self.tasks.get_mut(&task) {
            let at = *coordinator;
            match get.coordinated.next(|_| true) {
                ReadStep::Fetch(owner) => {
                    self.bag.push(Message::Fetch { call: (task, 1), to: owner.as_usize() });
                }
                ReadStep::Repair(owner) => {
                    let target = get.coordinated.target().expect("repairs follow the target").clone();
                    if owner == server(at) {
                        self.replicas[at].record.merge(&target);
                        get.coordinated.repaired(owner);
                    } else {
                        self.bag.push(Message::Merge {
                            call: (task, 2),
                            to: owner.as_usize(),
                            record: target,
                        });
                    }
                }
                ReadStep::Answer => return self.get_done(task),
                ReadStep::Wait => break,
                step @ ReadStep::FetchHints { .. } => return Err(format!("{step:?} in a strict get")),
            }
        }
        Ok(())
    }

    fn get_done(&mut self, task: u64) -> Played {
        let Some(Task { client, work: Work::Get(get), .. }) = self.tasks.remove(&task) else { return Ok(()) };
        if get.coordinated.progress() != Progress::Reached {
            return Err(format!("get {task} gives up, although no owner has failed"));
        }
        let target = get.coordinated.target().expect("a get that is reached has a target").clone();
        let shown = ids(&target);
        self.tell(|| format!("request {task}: the get returns {target:?}"));
        if let Some(lost) = get.acked_before.iter().find(|&&write| !self.oracle.accounted_for(write, &shown))
            && !self.has_lost_data
        {
            return Err(format!("get {task} misses write {lost}, which was acknowledged before it began"));
        }
        if self.clients[client].waits_for == Some(task) {
            self.clients[client].waits_for = None;
            let settled = if self.has_lost_data {
                Ids::new()
            } else {
                shown.intersection(&get.acked_before).copied().collect()
            };
            self.clients[client].context = Some(Context { vv: target.vv().clone(), shown, settled });
        }
        Ok(())
    }

    // ------------------------------------------------------------------------------------------- network

    fn deliver(&mut self) -> Played {
        if self.bag.is_empty() {
            return Ok(());
        }
        let which = self.random.random_range(0..self.bag.len());
        let again = self.random.random_bool(0.1);
        let message = if again { self.bag[which].clone() } else { self.bag.swap_remove(which) };
        self.tell(|| format!("comes {message:?}"));
        match message {
            Message::Merge { call, to, record } => {
                let missed = self.replicas[to].record.missed_by(&record);
                self.replicas[to].record.merge(&record);
                self.bag.push(Message::Merged { call, from: to, missed });
                Ok(())
            }
            Message::Merged { call, from, missed } => match self.tasks.get_mut(&call.0) {
                Some(Task { work: Work::Put(_), .. }) => self.put_acked(call, from, &missed),
                Some(Task { work: Work::Get(get), .. }) => {
                    get.coordinated.repaired(server(from));
                    self.get_goes_on(call.0)
                }
                None => Ok(()),
            },
            Message::Fetch { call, to } => {
                let record = self.replicas[to].record.clone();
                self.bag.push(Message::Fetched { call, from: to, record });
                Ok(())
            }
            Message::Fetched { call, from, record } => self.get_replied(call.0, from, record),
        }
    }

    fn lose_message(&mut self) -> Played {
        if !self.bag.is_empty() {
            let which = self.random.random_range(0..self.bag.len());
            self.bag.swap_remove(which);
        }
        Ok(())
    }

    // -------------------------------------------------------------------------------------------- faults

    /// Tasks of a stopped server get no answer any more.
    fn abandon(&mut self, stopped: impl Fn(usize) -> bool) {
        let (ended, going_on) =
            std::mem::take(&mut self.tasks).into_iter().partition(|(_, t)| stopped(t.coordinator));
        self.tasks = going_on;
        let ended: BTreeMap<u64, Task> = ended;
        for (id, task) in ended {
            if self.clients[task.client].waits_for == Some(id) {
                self.clients[task.client].waits_for = None;
                if let Work::Put(put) = task.work {
                    self.clients[task.client].unknown = Some((put.write.op.sequence, put.context));
                }
            }
        }
    }

    fn restart(&mut self) -> Played {
        let at = self.any_replica();
        let clean = self.random.random_bool(0.5);
        self.tell(|| format!("{at} restarts, cleanly: {clean}"));
        self.abandon(|coordinator| coordinator == at);
        if !clean {
            self.replicas[at].dots = self.fresh_dots();
        }
        Ok(())
    }

    fn lose_data(&mut self) -> Played {
        if self.has_lost_data {
            return Ok(());
        }
        self.has_lost_data = true;
        let at = self.any_replica();
        let kind = self.random.random_range(0..4);
        let what =
            ["loses the key", "loses everything", "comes back as an older copy", "has an older last dot"]
                [kind];
        self.tell(|| format!("{at} {what}"));
        let copies = &self.replicas[at].copies;
        let (record, own) = if kind >= 2 && !copies.is_empty() {
            copies[self.random.random_range(0..copies.len())].clone()
        } else {
            (Record::new(), None)
        };
        self.replicas[at].own = own;
        if kind == 3 {
            return Ok(());
        }
        self.replicas[at].record = record;
        if kind > 0 {
            self.abandon(|coordinator| coordinator == at);
            self.replicas[at].dots = self.fresh_dots();
            if let Some(initial) = &self.initial {
                self.replicas[at].record.merge(initial);
            }
        }
        Ok(())
    }

    fn keep_copies(&mut self) -> Played {
        for replica in &mut self.replicas {
            replica.copies.push((replica.record.clone(), replica.own));
        }
        Ok(())
    }

    fn exchange_all(&mut self) -> Played {
        self.tell(|| "all exchange all; what was under way is given up".to_owned());
        self.abandon(|_| true);
        let all = self.merged_in([0, 1, 2]);
        self.replicas.iter_mut().for_each(|replica| replica.record.merge(&all));
        self.has_lost_data = false;
        Ok(())
    }

    // --------------------------------------------------------------------------------------------- claims

    fn merged_in(&self, order: [usize; REPLICAS]) -> Record {
        let mut all = Record::new();
        order.iter().for_each(|&replica| all.merge(&self.replicas[replica].record));
        all
    }

    fn judge(&mut self) -> Played {
        self.exchange_all()?;
        let end = self.merged_in([0, 1, 2]);
        for order in [[0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            if self.merged_in(order) != end {
                return Err(format!(
                    "merged in the order {order:?} it is {:?}, not {end:?}",
                    self.merged_in(order)
                ));
            }
        }
        let left = ids(&end);
        if let Some(lost) = self.oracle.acked.iter().find(|&&write| !self.oracle.accounted_for(write, &left))
        {
            return Err(format!("write {lost} was acknowledged and is lost: {end:?}"));
        }
        if let Some(back) =
            self.oracle.gone.iter().find(|&&old| left.contains(&old) && self.oracle.tried_once(old))
        {
            return Err(format!("write {back} was replaced and is back: {end:?}"));
        }
        for sibling in end.siblings().iter().filter(|sibling| !sibling.dot.actor.is_initial()) {
            if self.oracle.dots.get(&sibling.dot) != Some(&sibling.write.op.sequence) {
                return Err(format!("{:?} carries another value than it was made for", sibling.dot));
            }
        }
        if !left.is_empty()
            && left.len() != end.siblings().iter().map(|s| s.write.op).collect::<BTreeSet<_>>().len()
        {
            return Err(format!("an initial value stands beside a put: {end:?}"));
        }
        Ok(())
    }
}

/// Returns the context of a put's client after an acknowledgement: its own put, which replaced the values of
/// its earlier context, unless its dot cannot be named.
fn seen_after(record: &Record, before: &Context, dot: Dot, id: WriteId) -> Context {
    let vv = record.seen_after(&before.vv, dot);
    if vv.covers(dot) {
        Context { vv, shown: Ids::from([id]), settled: Ids::from([id]) }
    } else {
        before.clone()
    }
}

fn play(seed: u64, with_story: bool) -> (Played, World) {
    let mut world = World::new(seed, with_story);
    let steps = world.random.random_range(20..120);
    let played = (0..steps).try_for_each(|_| world.step()).and_then(|()| world.judge());
    (played, world)
}

/// How often things happened over all schedules, so that a model in which nothing happens is noticed.
#[derive(Default)]
struct Tally {
    acked: usize,
    gone: usize,
    siblings_left: usize,
}

impl fmt::Debug for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acked, gone, siblings_left } = self;
        write!(
            f,
            "{acked} writes acknowledged, {gone} replaced for good, {siblings_left} endings with siblings"
        )
    }
}

#[test]
#[ignore = "second tier"]
fn no_acknowledged_write_is_lost_and_no_replaced_value_comes_back() {
    let mut tally = Tally::default();
    for seed in 0..SCHEDULES {
        let (played, world) = play(seed, false);
        if let Err(broken) = played {
            let story = play(seed, true).1.story.unwrap_or_default();
            panic!("seed {seed}: {broken}\n{}", story.join("\n"));
        }
        tally.acked += world.oracle.acked.len();
        tally.gone += world.oracle.gone.len();
        tally.siblings_left += usize::from(world.replicas[0].record.siblings().len() > 1);
    }
    println!("{tally:?}");
    let enough = usize::try_from(SCHEDULES).unwrap();
    assert!(
        tally.acked > enough && tally.gone > enough / 2 && tally.siblings_left > enough / 10,
        "{tally:?}"
    );
}

#[test]
fn a_seed_plays_one_schedule() {
    for seed in [1, 77, 4_711] {
        assert_eq!(play(seed, true).1.story, play(seed, true).1.story);
    }
}
