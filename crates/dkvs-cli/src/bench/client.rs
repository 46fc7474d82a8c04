//! The clients of one thread of the benchmark. Each has a socket, and operations in flight.
//!
//! Clients share only the operation counter. Each thread collects its measurements and sends them once a second, so a
//! measurement costs neither a lock nor a system call.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{Barrier, Semaphore, watch};
use tokio::task::{JoinSet, spawn_local, unconstrained, yield_now};
use tokio::time::Interval;

use super::data;
use super::sample::{Fault, Sample, nanos};
use super::schedule::Schedule;
use super::workload::{Action, Chooser};
use crate::args::Common;
use crate::args::bench::BenchOp;
use crate::connect::Cluster;
use crate::failure::Failure;

/// Time between two samples of a thread.
const SAMPLE_TIME: Duration = Duration::from_secs(1);

/// Operations in flight while the clients write missing keys.
const FILL_OUTSTANDING: usize = 64;

/// The maximum of concurrent handshakes per thread.
const GREETING_MAX: usize = 8;

/// Attempts to write a missing key before the benchmark gives up.
const FILL_ATTEMPTS: usize = 3;

/// Shortest sleep between operations. Those that become due meanwhile start together.
const PACE_MIN: Duration = Duration::from_micros(50);

/// A thread that lags behind the rate would never get to process answers. So it yields after this many operations, plus
/// `BURST_EACH_MAX` for each client.
const BURST_MAX: usize = 512;
const BURST_EACH_MAX: usize = 2;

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
    /// All threads wait here, so that they start together.
    ready: Barrier,
    /// Start of the first operation.
    start: OnceLock<Instant>,
    /// The number of the next operation.
    next: AtomicU64,
    /// With `--rate`, this has a permit for each operation that is due and has not started.
    due: Semaphore,
    /// Becomes true when the user ends the benchmark.
    pub(super) stop: watch::Sender<bool>,
}

impl Shared {
    pub(super) fn new(op: &BenchOp, common: &Common, threads: usize) -> Self {
        Self {
            schedule: Schedule::new(op),
            filling: AtomicU64::new(0),
            ready: Barrier::new(threads),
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
        // Wake all threads, so that they find the end.
        self.due.add_permits(self.op.clients);
    }
}

/// Runs `count` clients on this thread until the benchmark ends.
pub(super) fn run(
    shared: &Arc<Shared>,
    count: usize,
    samples: &UnboundedSender<Sample>,
) -> Result<(), Failure> {
    let runtime = Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
    let runtime = runtime.map_err(Failure::Runtime)?;
    let sample = Rc::new(RefCell::new(Sample::new()));
    // The receiver is gone if a client of another thread has failed.
    let hand_over = || drop(samples.send(sample.replace(Sample::new())));
    let mut stop = shared.stop.subscribe();
    let ended = runtime.block_on(async {
        let mut measuring = spawn_local(measure(shared.clone(), count, sample.clone()));
        let mut sampling = every_sample_time();
        loop {
            tokio::select! {
                ended = &mut measuring => return ended.expect("a client does not panic"),
                _ = sampling.tick() => hand_over(),
                _ = stop.wait_for(|is_stopped| *is_stopped) => {
                    sample.borrow_mut().end = Some(Instant::now());
                    return Ok(());
                }
            }
        }
    });
    hand_over();
    runtime.shutdown_background();
    ended
}

/// Opens `count` clients, writes the missing keys, and runs the operations.
async fn measure(shared: Arc<Shared>, count: usize, sample: Rc<RefCell<Sample>>) -> Result<(), Failure> {
    let op = &shared.op;
    let mut clients = Vec::new();
    for _ in 0..count {
        clients.push(Rc::new(Client::open(shared.clone(), sample.clone()).await?));
    }
    // If a server does not answer, the operations will show it.
    let _ =
        stream::iter(&clients).map(Ok).try_for_each_concurrent(GREETING_MAX, |client| client.greet()).await;
    let each = |times| clients.iter().cycle().take(count * times).cloned();
    if op.workload.gets_percent() > 0 {
        let mut fillers = JoinSet::new();
        for client in each(FILL_OUTSTANDING.div_ceil(op.clients)) {
            fillers.spawn_local(client.fill());
        }
        while let Some(filled) = fillers.join_next().await {
            filled.expect("a worker does not panic")?;
        }
    }
    let is_leader = shared.ready.wait().await.is_leader();
    let start = *shared.start.get_or_init(Instant::now);
    if op.rate.is_some() {
        if is_leader {
            let shared = shared.clone();
            std::thread::spawn(move || shared.pace(start));
        }
        // Tokio's cooperative budget would keep a thread with many clients below the rate.
        unconstrained(keep_rate(&shared, &clients, start)).await;
    } else {
        let mut workers = JoinSet::new();
        for client in each(op.outstanding()) {
            workers.spawn_local(client.work(start));
        }
        workers.join_all().await;
    }
    // Count the whole time, even if no operation succeeded towards its end.
    let time_limit = op.duration().map(|duration| start + duration);
    let mut sample = sample.borrow_mut();
    sample.end = sample.end.max(time_limit.filter(|&end| end <= Instant::now()));
    Ok(())
}

/// Starts each operation in its own task when it is due. The clients are used round-robin. A second semaphore,
/// `permits`, limits the operations that they have in flight together.
async fn keep_rate(shared: &Shared, clients: &[Rc<Client>], start: Instant) {
    let Shared { schedule, next, due, op, common, .. } = shared;
    let permits_max = u32::try_from(clients.len() * op.outstanding()).unwrap_or(u32::MAX);
    let permits = Arc::new(Semaphore::new(permits_max as usize));
    for (index, client) in clients.iter().cycle().cloned().enumerate() {
        if index % (BURST_MAX + BURST_EACH_MAX * clients.len()) == 0 {
            yield_now().await;
        }
        let permit = permits.clone().acquire_owned().await;
        due.acquire().await.expect("it stays open").forget();
        let number = next.fetch_add(1, Ordering::Relaxed);
        let Some(due) = schedule.due(number) else { break };
        let elapsed = start.elapsed();
        let late = elapsed.saturating_sub(due);
        if !schedule.has(number, elapsed) || late >= common.timeout {
            client.sample.borrow_mut().fault(&Fault::NotStarted(late), late);
            continue;
        }
        spawn_local(async move {
            client.operate(number, start + due).await;
            drop(permit);
        });
    }
    // All permits are free when the last operation has ended.
    drop(permits.acquire_many(permits_max).await);
}

struct Client {
    shared: Arc<Shared>,
    cluster: Cluster,
    chooser: RefCell<Chooser>,
    sample: Rc<RefCell<Sample>>,
}

impl Client {
    async fn open(shared: Arc<Shared>, sample: Rc<RefCell<Sample>>) -> Result<Self, Failure> {
        let cluster = Cluster::open(&shared.common).await?;
        let chooser = Chooser::new(&shared.op, cluster.client.id()).into();
        Ok(Self { shared, cluster, chooser, sample })
    }

    /// Reads a few keys, so that the handshakes are over before the measurement.
    async fn greet(&self) -> Result<(), dkvs::Error> {
        let keys = (0..).take(2 * self.cluster.client.ring().servers().len());
        try_join_all(keys.map(|key| self.cluster.get(&data::key(key)).into_future())).await.map(drop)
    }

    /// Runs operations one after the other.
    async fn work(self: Rc<Self>, start: Instant) {
        let mut now = Instant::now();
        loop {
            let number = self.shared.next.fetch_add(1, Ordering::Relaxed);
            if !self.shared.schedule.has(number, now - start) {
                return;
            }
            now = self.operate(number, now).await;
        }
    }

    /// Runs and measures one operation. Returns the time of its end.
    async fn operate(&self, number: u64, begun: Instant) -> Instant {
        let action = self.chooser.borrow_mut().choose(number);
        let done = match action {
            Action::Get(key) => self.get(key).await,
            Action::Put(key, version) => self.put(key, version).await.map_err(Fault::from),
        };
        let now = Instant::now();
        let mut sample = self.sample.borrow_mut();
        match (&done, action) {
            (Ok(()), Action::Get(_)) => sample.gets.saturating_record(nanos(now - begun)),
            (Ok(()), Action::Put(..)) => sample.puts.saturating_record(nanos(now - begun)),
            (Err(fault), _) => sample.fault(fault, now - begun),
        }
        if done.is_ok() {
            sample.end = Some(now);
        }
        now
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
