//! One client of the benchmark: a socket, and operations in flight.
//!
//! Clients share only the count of operations. Each collects its measurements and hands them over once a
//! second, so a measurement costs neither a lock nor a system call.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{Barrier, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::Interval;

use super::data;
use super::sample::{Fault, Sample, nanos};
use super::schedule::Schedule;
use super::workload::{Action, Chooser};
use crate::args::Common;
use crate::args::bench::BenchOp;
use crate::connect::Cluster;
use crate::failure::Failure;

/// Time between two samples of a client.
const SAMPLE_TIME: Duration = Duration::from_secs(1);

/// Operations in flight while the clients write missing keys.
const FILL_OUTSTANDING: usize = 64;

/// Attempts to write a missing key before the benchmark gives up.
const FILL_ATTEMPTS: usize = 3;

/// Shortest sleep between operations. Those that become due meanwhile start together.
const PACE_MIN: Duration = Duration::from_micros(50);

/// The first tick comes after one [`SAMPLE_TIME`].
pub(super) fn every_sample_time() -> Interval {
    tokio::time::interval_at(tokio::time::Instant::now() + SAMPLE_TIME, SAMPLE_TIME)
}

/// State that all clients share.
pub(super) struct Shared {
    pub(super) op: BenchOp,
    common: Common,
    schedule: Schedule,
    /// The next key to check before the benchmark starts.
    filling: AtomicU64,
    /// All clients wait here, so that they start together.
    ready: Barrier,
    /// Start of the first operation.
    start: OnceLock<Instant>,
    /// The number of the next operation.
    next: AtomicU64,
    /// At a fixed rate: a permit for each operation that is due and has not started.
    due: Semaphore,
    /// Turns true when the user ends the benchmark.
    pub(super) stop: watch::Sender<bool>,
}

impl Shared {
    pub(super) fn new(op: &BenchOp, common: &Common) -> Self {
        Self {
            schedule: Schedule::new(op),
            filling: AtomicU64::new(0),
            ready: Barrier::new(op.clients),
            start: OnceLock::new(),
            next: AtomicU64::new(0),
            due: Semaphore::new(0),
            stop: watch::Sender::new(false),
            op: op.clone(),
            common: common.clone(),
        }
    }

    /// Start of the first operation; `None` while keys are being written.
    pub(super) fn start(&self) -> Option<Instant> {
        self.start.get().copied()
    }

    /// Number of keys checked so far.
    pub(super) fn filled(&self) -> u64 {
        self.filling.load(Ordering::Relaxed).min(self.op.keys)
    }

    /// Adds a permit whenever an operation is due. This needs a thread, because the runtime's timers count in
    /// milliseconds.
    fn pace(&self, start: Instant) {
        let mut next = 0;
        while let Some(due) = self.schedule.due(next) {
            let early = due.saturating_sub(start.elapsed());
            if !early.is_zero() {
                std::thread::sleep(early.max(PACE_MIN));
            }
            let now = start.elapsed();
            let mut permits = 0;
            while self.schedule.due(next).is_some_and(|due| due <= now) {
                next += 1;
                permits += 1;
            }
            self.due.add_permits(permits);
        }
        // Wake all waiting tasks, so that they find the end.
        self.due.add_permits(self.op.clients * self.op.outstanding());
    }
}

/// Runs so many clients to the end of the benchmark, on this thread.
pub(super) fn run(
    shared: &Arc<Shared>,
    count: usize,
    samples: &UnboundedSender<Sample>,
) -> Result<(), Failure> {
    // At a fixed rate, another thread wakes the workers. Tokio would take them one at a time between its own tasks. Each
    // request would then leave in a datagram of its own, and the client would fall behind.
    let runtime = Builder::new_current_thread()
        .global_queue_interval(1)
        .enable_all()
        .build_local(LocalOptions::default());
    let runtime = runtime.map_err(Failure::Runtime)?;
    let ended = runtime.block_on(async {
        let mut clients = JoinSet::new();
        for _ in 0..count {
            let client = Rc::new(Client::open(shared.clone()).await?);
            clients.spawn_local(client.run(samples.clone()));
        }
        while let Some(ended) = clients.join_next().await {
            ended.expect("a client does not panic")?;
        }
        Ok(())
    });
    runtime.shutdown_background();
    ended
}

struct Client {
    shared: Arc<Shared>,
    cluster: Cluster,
    chooser: RefCell<Chooser>,
    sample: RefCell<Sample>,
}

impl Client {
    async fn open(shared: Arc<Shared>) -> Result<Self, Failure> {
        let cluster = Cluster::open(&shared.common).await?;
        let chooser = Chooser::new(&shared.op, cluster.client.id()).into();
        Ok(Self { shared, cluster, chooser, sample: Sample::new().into() })
    }

    async fn run(self: Rc<Self>, samples: UnboundedSender<Sample>) -> Result<(), Failure> {
        let mut stop = self.shared.stop.subscribe();
        tokio::select! {
            ended = self.measure(&samples) => ended?,
            _ = stop.wait_for(|is_stopped| *is_stopped) => {
                self.sample.borrow_mut().end = Some(Instant::now());
            }
        }
        // The receiver is gone if another client has failed.
        let _ = samples.send(self.sample.replace(Sample::new()));
        Ok(())
    }

    async fn measure(self: &Rc<Self>, samples: &UnboundedSender<Sample>) -> Result<(), Failure> {
        if self.shared.op.workload.gets_percent() > 0 {
            self.fill_all().await?;
        }
        let is_leader = self.shared.ready.wait().await.is_leader();
        let start = *self.shared.start.get_or_init(Instant::now);
        if is_leader && self.shared.op.rate.is_some() {
            let shared = self.shared.clone();
            std::thread::spawn(move || shared.pace(start));
        }
        let mut workers = JoinSet::new();
        for _ in 0..self.shared.op.outstanding() {
            workers.spawn_local(self.clone().work(start));
        }
        let mut sampling = every_sample_time();
        loop {
            tokio::select! {
                worked = workers.join_next() => match worked {
                    Some(worked) => worked.expect("a worker does not panic"),
                    None => break,
                },
                _ = sampling.tick() => {
                    let _ = samples.send(self.sample.replace(Sample::new()));
                }
            }
        }
        // Count the whole time, even if no operation succeeded towards its end.
        let time_limit = self.shared.schedule.duration().map(|duration| start + duration);
        let mut sample = self.sample.borrow_mut();
        sample.end = sample.end.max(time_limit.filter(|&end| end <= Instant::now()));
        Ok(())
    }

    /// Runs operations one after the other.
    async fn work(self: Rc<Self>, start: Instant) {
        let mut now = Instant::now();
        while let Some((number, begun)) = self.next(start, now).await {
            let action = self.chooser.borrow_mut().choose(number);
            let done = match action {
                Action::Get(key) => self.get(key).await,
                Action::Put(key, version) => self.put(key, version).await.map_err(Fault::from),
            };
            now = Instant::now();
            let mut sample = self.sample.borrow_mut();
            match (done, action) {
                (Ok(()), Action::Get(_)) => sample.gets.saturating_record(nanos(now - begun)),
                (Ok(()), Action::Put(..)) => sample.puts.saturating_record(nanos(now - begun)),
                (Err(fault), _) => {
                    sample.fault(&fault);
                    continue;
                }
            }
            sample.end = Some(now);
        }
    }

    /// Waits until another operation may start. Returns its number and the start of its latency.
    async fn next(&self, start: Instant, now: Instant) -> Option<(u64, Instant)> {
        let Shared { schedule, next, due, op, common, .. } = &*self.shared;
        if op.rate.is_none() {
            let number = next.fetch_add(1, Ordering::Relaxed);
            return schedule.has(number, now - start).then_some((number, now));
        }
        loop {
            due.acquire().await.ok()?.forget();
            let number = next.fetch_add(1, Ordering::Relaxed);
            let due = schedule.due(number)?;
            let elapsed = start.elapsed();
            let late = elapsed.saturating_sub(due);
            if schedule.has(number, elapsed) && late < common.timeout {
                return Some((number, start + due));
            }
            self.sample.borrow_mut().fault(&Fault::NotStarted(late));
        }
    }

    async fn get(&self, key: u64) -> Result<(), Fault> {
        let number = self.shared.op.first_key + key;
        let got = self.cluster.get(&data::key(number)).await?;
        let mut values = got.siblings().iter().flatten().peekable();
        if values.peek().is_none() {
            return Err(Fault::NotFound(number));
        }
        let is_right = values.all(|value| data::is_value(value, number, self.shared.op.value_size));
        if is_right { Ok(()) } else { Err(Fault::WrongValue(number)) }
    }

    async fn put(&self, key: u64, version: u64) -> Result<(), dkvs::Error> {
        let number = self.shared.op.first_key + key;
        let value = data::value(number, version, self.shared.op.value_size);
        self.cluster.put(&data::key(number), value).await.map(drop)
    }

    /// Writes each key that has no value yet, or a value that no benchmark wrote.
    async fn fill_all(self: &Rc<Self>) -> Result<(), Failure> {
        let mut workers = JoinSet::new();
        for _ in 0..FILL_OUTSTANDING.div_ceil(self.shared.op.clients) {
            workers.spawn_local(self.clone().fill());
        }
        while let Some(filled) = workers.join_next().await {
            filled.expect("a worker does not panic")?;
        }
        Ok(())
    }

    async fn fill(self: Rc<Self>) -> Result<(), dkvs::Error> {
        loop {
            let key = self.shared.filling.fetch_add(1, Ordering::Relaxed);
            if key >= self.shared.op.keys {
                return Ok(());
            }
            if self.get(key).await.is_ok() {
                continue;
            }
            let mut attempts = 1;
            while let Err(error) = self.put(key, 0).await {
                if attempts == FILL_ATTEMPTS {
                    return Err(error);
                }
                attempts += 1;
            }
        }
    }
}
