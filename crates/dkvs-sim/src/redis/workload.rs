//! The work of Redis clients. Each has one connection, and turns to any front end when that fails.

mod bank;
mod blocked;
mod caching;
mod failover;
mod outage;
mod resends;
mod stream;

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkvs_core::numbering::number_of_stored;
use dkvs_resp::Reply;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::connection::{Connection, Words, words};
use super::requests::Order;
use crate::history::SETTLE;
use crate::history::bank::AWAIT_TIMEOUT;
use crate::history::redis::{Call, KeyUse, Outcome, Request, Token};
use crate::history::registers::Name;
use crate::host::Host;
use crate::plan::{Form, REDIS_DB, Shape};
use crate::seed::{self, pick};
use crate::shared::Shared;
use crate::trace::{micros, now};

/// Mean pause of a client outside the rushes.
const IDLE_THINK: Duration = Duration::from_secs(10);

/// A client looks this often whether it must finish.
const LOOK_PAUSE: Duration = Duration::from_millis(500);

/// A client waits for a reply for so many timeouts of the front end.
const TIMEOUTS: u32 = 3;
const POP_TIMEOUTS: u32 = 8;

/// Part of the pipelines that arrive in two pieces.
const CUT: f64 = 0.1;

/// Attempts to read all keys in the end.
const LAST_READS: usize = 3;

/// So many of them do not count if they get `BUSY`, because a backlog of long steps may take a minute.
const BUSY_READS_MAX: usize = 200;

struct Worker {
    shared: Arc<Shared>,
    random: StdRng,
    /// The front end of its connection, or of the next one.
    front_end: Host,
    /// How often that front end's server had started when the client last connected.
    starts: u64,
    /// The connection, and its number in the history.
    connection: Option<(Connection, u32)>,
    /// The last token with which the client may have taken each lock.
    locks: BTreeMap<Name, Token>,
}

/// Runs one client until clients must finish. The last one then reads all keys, which shows what was lost.
pub(crate) async fn work(shared: Arc<Shared>, index: usize) -> turmoil::Result {
    let mut worker = Worker::new(shared.clone(), "redis worker", index);
    if index == 0 {
        spawn_local(failover::outlast_absence(shared.clone()));
    }
    let cached = shared.plan.redis.bank().filter(|_| index == 0 && shared.plan.redis.has_caching_client);
    let cached = cached.map(|bundle| number_of_stored(bundle.db));
    let caching = cached.map(|db| spawn_local(caching::cache_and_listen(shared.clone(), db)));
    let mut has_settled = false;
    while worker.think().await {
        if !has_settled && let Some(healed) = shared.recorder.with(|history| history.healed) {
            // A connection may have broken or been drained unnoticed, which is no failure of the healed cluster.
            worker.connection = None;
            has_settled = now() >= healed + micros(SETTLE);
        }
        if let Some(stream) = shared.plan.redis.stream() {
            worker.step_in_stream(stream, index).await;
        } else if let Some(bundle) = shared.plan.redis.bank() {
            worker.step_in_bundle(bundle, index).await;
        } else {
            worker.step().await;
        }
    }
    if let Some(stream) = shared.plan.redis.stream() {
        worker.wake_readers(stream, index).await;
    } else if let Some(bundle) = shared.plan.redis.bank() {
        worker.wake_sleeper(bundle, index).await;
    }
    if let Some(caching) = caching {
        caching.await?;
    }
    if shared.redis_finished.fetch_add(1, Ordering::Relaxed) + 1 == shared.plan.redis_workers() {
        worker.read_all().await;
        worker.serve_a_line().await;
        worker.resend_in_a_stall().await;
        worker.pop_in_an_outage().await;
        shared.redis_finished.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

impl Worker {
    /// `role` and `index` name its random numbers.
    fn new(shared: Arc<Shared>, role: &str, index: usize) -> Self {
        let mut random = seed::random(shared.plan.seed, role, index as u64);
        let front_end = *pick(&shared.plan.redis.front_ends, &mut random);
        Self { shared, random, front_end, starts: 0, connection: None, locks: BTreeMap::new() }
    }

    /// Pauses, at most until the next rush. Returns `false` if the client must finish.
    async fn think(&mut self) -> bool {
        let (shared, plan) = (&self.shared, &self.shared.plan.redis);
        let began = now();
        let share = self.random.random_range(0.0..2.0);
        let idle = began + micros(IDLE_THINK.mul_f64(share));
        let due = || {
            let starts = [micros(plan.first_rush), shared.second_rush.load(Ordering::Relaxed)];
            let not_over =
                starts.into_iter().filter(|start| began.saturating_sub(*start) < micros(plan.rush));
            let busy =
                not_over.map(|start| start.max(began).saturating_add(micros(plan.think.mul_f64(share))));
            busy.fold(idle, u64::min)
        };
        while now() < due() && !shared.is_stopping() {
            sleep(Duration::from_micros(due() - now()).min(LOOK_PAUSE)).await;
        }
        !shared.is_stopping()
    }

    async fn step(&mut self) {
        let len = self.random.random_range(1..=self.shared.plan.redis.pipeline_max);
        let mut orders: Vec<_> = (0..len).map(|_| self.order()).collect();
        // A watch ends the pipeline, since its `MULTI` needs the reply to its read.
        let watch = orders.iter().position(|order| order.form == Form::Watch);
        let Some(append) = watch.and_then(|at| orders.drain(at..).next()) else {
            return self.call_and_resend_pops(orders).await;
        };
        orders.push(Order { request: Request::Read, ..append.clone() });
        match self.call(&orders).await.pop() {
            Some(Outcome::Done(read)) => _ = self.call(&[Order { watched: read.tokens, ..append }]).await,
            // That ends the watch.
            _ => self.connection = None,
        }
    }

    fn plain_read(&self, (name, kind): &(Name, KeyUse)) -> Order {
        Order {
            name: name.clone(),
            kind: *kind,
            request: Request::Read,
            form: Form::Plain,
            watched: None,
            shape: self.shared.plan.redis.shape,
        }
    }

    async fn read_all(&mut self) {
        let read = |key| self.plain_read(key);
        let bank = self.shared.plan.redis.bank().map(|bundle| (bundle.clone(), KeyUse::Bank));
        let orders: Vec<_> = self.shared.plan.redis.keys.iter().chain(&bank).map(read).collect();
        let mut failed_count = 0;
        for attempt in 0.. {
            self.connection = None;
            let outcomes = self.call(&orders).await;
            if outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Done(_))).count() == orders.len() {
                return;
            }
            failed_count += usize::from(attempt >= BUSY_READS_MAX || !outcomes.iter().any(Outcome::is_busy));
            sleep(LOOK_PAUSE).await;
            if failed_count == LAST_READS {
                return;
            }
        }
    }

    fn order(&mut self) -> Order {
        let (plan, random) = (&self.shared.plan.redis, &mut self.random);
        let (name, kind) = pick(&plan.keys, random).clone();
        let token = self.shared.recorder.new_register_write();
        let is_consumer = plan.has_consumers && self.front_end == plan.front_ends[0];
        let request = match (kind, random.random_range(0..10)) {
            (KeyUse::Journal, 0..5)
            | (KeyUse::Queue, 0..1)
            | (KeyUse::Lock, 0..2)
            | (KeyUse::Bank | KeyUse::Stream, _) => Request::Read,
            (KeyUse::Journal, _) if is_consumer => Request::Read,
            (KeyUse::Journal, _) => Request::Append(token),
            // More pops than pushes keep a queue short, and often empty.
            (KeyUse::Queue, 1..5) if !is_consumer => Request::Push(token),
            // A tree needs some more elements.
            (KeyUse::Queue, 5..7) if plan.page_limits.is_some() => Request::Push(token),
            (KeyUse::Queue, _) => Request::Pop,
            (KeyUse::Lock, 2..4) if self.locks.contains_key(&name) => Request::Unlock(self.locks[&name]),
            (KeyUse::Lock, _) => Request::Lock(token, random.random_range(1..=micros(plan.ttl_max) / 1_000)),
        };
        let form = match (*pick(&plan.forms, random), request) {
            (Form::Plain | Form::Multi | Form::Watch, Request::Unlock(_)) => Form::Script,
            (Form::Watch, _) if !matches!(request, Request::Append(_)) => Form::Plain,
            (Form::Plain, Request::Pop) if self.shared.plan.watches => Form::Blocking,
            // Only a script can give the next score, and the reply to `HSET` tells no place.
            (_, Request::Append(_)) if plan.shape == Shape::SortedSet => Form::Script,
            (Form::Plain, Request::Append(_)) if plan.shape == Shape::Hash => Form::Multi,
            (form, _) => form,
        };
        Order { name, kind, request, form, watched: None, shape: plan.shape }
    }

    /// Sends a pipeline, and returns the outcomes. There are none if no front end takes a connection.
    async fn call(&mut self, orders: &[Order]) -> Vec<Outcome> {
        let shared = self.shared.clone();
        let (mut connection, id) = match self.connection.take() {
            Some(open) => open,
            None => match self.connect().await {
                Ok(open) => open,
                Err(_) => {
                    self.fail_over();
                    return Vec::new();
                }
            },
        };
        let numbers: Vec<_> = orders.iter().map(|order| note_call(&shared, id, order)).collect();
        let commands: Vec<_> = orders.iter().map(Order::commands).collect();
        let random = &mut self.random;
        let cut = |len| if random.random_bool(CUT) { random.random_range(0..len) } else { len };
        let mut broken = connection.send(&commands.concat(), cut).await.err();
        let mut outcomes = Vec::new();
        for ((order, commands), number) in orders.iter().zip(&commands).zip(numbers) {
            let mut replies = Vec::new();
            while broken.is_none() && replies.len() < commands.len() {
                let patience = shared.plan.redis.patience(shared.plan.timeout);
                let time_max = self.short_timeout(id).unwrap_or(reply_timeout(patience, order.request, id));
                let reply = self.await_reply(&mut connection, time_max).await;
                broken = reply.map(|reply| replies.push(reply)).err();
            }
            let outcome = match &broken {
                None => order.outcome(&replies),
                Some(error) if error.kind() == io::ErrorKind::InvalidData => {
                    Outcome::Malformed(error.to_string())
                }
                Some(error) => Outcome::Unknown(error.to_string()),
            };
            note_return(&shared, number, &replies, &outcome);
            self.note_lock(order, &outcome);
            outcomes.push(outcome);
        }
        match broken {
            None => self.connection = Some((connection, id)),
            Some(_) => self.fail_over(),
        }
        outcomes
    }

    /// A patient client gives up only if its front end has ended, as TCP's keepalive would tell it.
    async fn await_reply(&self, connection: &mut Connection, time_max: Duration) -> io::Result<Reply> {
        let mut reply = pin!(connection.read());
        loop {
            match timeout(time_max, &mut reply).await {
                Err(_) if self.shared.plan.redis.is_patient && self.front_end_starts() == self.starts => {}
                reply => return reply?,
            }
        }
    }

    fn front_end_starts(&self) -> u64 {
        self.shared.servers[self.front_end].starts.load(Ordering::Relaxed)
    }

    fn fail_over(&mut self) {
        self.front_end = *pick(&self.shared.plan.redis.front_ends, &mut self.random);
    }

    async fn connect(&mut self) -> io::Result<(Connection, u32)> {
        let server = self.front_end;
        self.starts = self.front_end_starts();
        let mut connection = self.patiently(Connection::open(self.shared.ips[server])).await?;
        let db = self.shared.plan.redis.bundle.as_ref().map_or(REDIS_DB, |bundle| bundle.db);
        connection.send(&[self.select(db)], |len| len).await?;
        assert_eq!(self.patiently(connection.read()).await?, Reply::OK, "SELECT needs no server");
        let id = self.shared.recorder.new_redis_number();
        self.shared.trace.note(now(), format_args!("Redis connection {id} goes to server {server}"));
        Ok((connection, id))
    }

    /// The command that selects the database with this stored number.
    fn select(&self, db: u8) -> Words {
        words(&format!("SELECT {}", number_of_stored(db)))
    }

    async fn patiently<T>(&self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        timeout(self.shared.plan.timeout * TIMEOUTS, work).await?
    }

    fn note_lock(&mut self, order: &Order, outcome: &Outcome) {
        let is_granted = matches!(outcome, Outcome::Done(answer) if answer.is_granted);
        if let Request::Lock(token, _) = order.request
            && (is_granted || matches!(outcome, Outcome::Unknown(_)))
        {
            self.locks.insert(order.name.clone(), token);
        } else if matches!((order.request, outcome), (Request::Unlock(_), Outcome::Done(_))) {
            self.locks.remove(&order.name);
        }
    }
}

fn reply_timeout(patience: Duration, request: Request, connection: u32) -> Duration {
    // Half of the connections wait out an outage for a pop. The others leave.
    let is_patient = request == Request::Pop && connection.is_multiple_of(2);
    let blocked = if request.waits_long() { AWAIT_TIMEOUT } else { 0 };
    Duration::from_micros(blocked) + patience * if is_patient { POP_TIMEOUTS } else { TIMEOUTS }
}

/// Puts a call into the history, and returns its number.
fn note_call(shared: &Shared, connection: u32, order: &Order) -> usize {
    let number = shared.recorder.with(|history| {
        let calls = &mut history.registers.redis;
        calls.push(Call {
            number: calls.len(),
            connection,
            name: order.name.clone(),
            kind: order.kind,
            called: now(),
            returned: now(),
            request: order.request,
            outcome: Outcome::Unknown(String::new()),
        });
        calls.len() - 1
    });
    shared.trace.note(now(), format_args!("Redis connection {connection} sends c{number}: {order:?}"));
    number
}

fn note_return(shared: &Shared, number: usize, replies: &[Reply], outcome: &Outcome) {
    shared.trace.note(now(), format_args!("Redis call c{number} gets {replies:?}"));
    shared.recorder.with(|history| {
        let call = &mut history.registers.redis[number];
        call.returned = now();
        call.outcome = outcome.clone();
    });
}
