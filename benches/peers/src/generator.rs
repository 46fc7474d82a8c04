//! A closed-loop load generator of one thread, for systems whose client is a library.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use hdrhistogram::Histogram;
use tokio::runtime::{Builder, LocalOptions};
use tokio::task::JoinSet;

use crate::load::{Op, Sample};
use crate::process::WAIT_TIME_MAX;

/// A connected client. Keys have numbers. All have the same value, and a get checks it.
pub(crate) trait Store: 'static {
    async fn get(&self, number: u32) -> Result<()>;

    async fn put(&self, number: u32) -> Result<()>;
}

/// The keys that a run asks for.
#[derive(Clone, Debug)]
pub(crate) enum Keys {
    /// Each of these once.
    Each(std::ops::Range<u32>),
    /// Random ones of the first `count`, until `time` has passed.
    Random { count: u32, time: Duration },
}

struct Generator<S> {
    store: S,
    op: Op,
    keys: RefCell<Keys>,
    start: Instant,
    latencies: RefCell<Histogram<u64>>,
}

/// Keeps operations in flight until there are no more keys. The first error ends the run.
pub(crate) fn run(
    connect: impl Future<Output = Result<impl Store>>,
    op: Op,
    in_flight: usize,
    keys: Keys,
) -> Result<Sample> {
    block_on(keys.time(), async {
        let generator = Rc::new(Generator {
            store: connect.await?,
            op,
            keys: keys.into(),
            latencies: Histogram::new(3)?.into(),
            start: Instant::now(),
        });
        let mut workers = JoinSet::new();
        for _ in 0..in_flight {
            workers.spawn_local(generator.clone().work());
        }
        while let Some(ended) = workers.join_next().await {
            ended??;
        }
        Ok(Sample::new(&generator.latencies.borrow(), generator.start.elapsed()))
    })
}

/// Runs calls that should end after about `time`.
pub(crate) fn block_on<T>(time: Duration, calls: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = Builder::new_current_thread().enable_all().build_local(LocalOptions::default())?;
    runtime.block_on(async {
        tokio::time::timeout(time + WAIT_TIME_MAX, calls).await.context("the servers do not reply")?
    })
}

impl Keys {
    fn time(&self) -> Duration {
        match self {
            Self::Each(_) => Duration::ZERO,
            Self::Random { time, .. } => *time,
        }
    }

    fn next(&mut self, elapsed: Duration) -> Option<u32> {
        match self {
            Self::Each(keys) => keys.next(),
            Self::Random { count, time } => (elapsed < *time).then(|| rand::random_range(0..*count)),
        }
    }
}

impl<S: Store> Generator<S> {
    async fn work(self: Rc<Self>) -> Result<()> {
        loop {
            let begun = self.start.elapsed();
            let Some(number) = self.keys.borrow_mut().next(begun) else { return Ok(()) };
            match self.op {
                Op::Get => self.store.get(number).await?,
                Op::Put => self.store.put(number).await?,
            }
            self.latencies.borrow_mut().record(u64::try_from((self.start.elapsed() - begun).as_nanos())?)?;
        }
    }
}
