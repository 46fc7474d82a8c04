//! Loads that wait for a key: from the start of a write to its watcher, and handovers of a lock.
//!
//! Writer, watcher and each contender have a client of their own.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use hdrhistogram::Histogram;
use tokio::task::JoinSet;

use crate::generator::block_on;
use crate::load::Sample;

pub(crate) trait Contender: 'static {
    type Guard;

    async fn lock(&self, name: &str) -> Result<Self::Guard>;

    async fn unlock(&self, guard: Self::Guard) -> Result<()>;
}

/// A key that no earlier phase has used.
pub(crate) fn new_key() -> String {
    format!("wait:{:016x}", rand::random::<u64>())
}

/// Writes one value of 100 bytes at a time, and waits until `next` has brought it.
pub(crate) async fn watch(
    put: impl AsyncFn(&str) -> Result<()>,
    mut next: impl AsyncFnMut() -> Result<Vec<u8>>,
    time: Duration,
) -> Result<Sample> {
    let (mut latencies, start) = (Histogram::new(3)?, Instant::now());
    while start.elapsed() < time {
        let (value, begun) = (format!("{:0100}", latencies.len()), Instant::now());
        let seen = async {
            while next().await? != value.as_bytes() {}
            Ok(begun.elapsed())
        };
        let (took, ()) = tokio::try_join!(seen, put(&value))?;
        latencies.record(u64::try_from(took.as_nanos())?)?;
    }
    Ok(Sample::new(&latencies, start.elapsed()))
}

/// Each contender takes the lock and releases it, again and again. The latency is its wait.
pub(crate) fn contend<C: Contender>(
    connect: impl AsyncFn() -> Result<C>,
    count: usize,
    time: Duration,
) -> Result<Sample> {
    block_on(time, async {
        let mut contenders = Vec::new();
        for _ in 0..count {
            contenders.push(connect().await?);
        }
        let shared = Rc::new((new_key(), RefCell::new(Histogram::new(3)?), Cell::new(false)));
        let (mut workers, start) = (JoinSet::new(), Instant::now());
        for contender in contenders {
            let shared = shared.clone();
            workers.spawn_local(async move {
                let (name, waits, is_held) = &*shared;
                let mut grants = 0;
                while start.elapsed() < time {
                    let begun = Instant::now();
                    let guard = contender.lock(name).await?;
                    ensure!(!is_held.replace(true), "the lock has two holders");
                    waits.borrow_mut().record(u64::try_from(begun.elapsed().as_nanos())?)?;
                    tokio::task::yield_now().await;
                    is_held.set(false);
                    contender.unlock(guard).await?;
                    grants += 1;
                }
                Ok(grants)
            });
        }
        let grants = workers.join_all().await.into_iter().collect::<Result<Vec<u64>>>()?;
        let shares = grants.iter().copied().min().zip(grants.iter().copied().max());
        Ok(Sample { shares, ..Sample::new(&shared.1.borrow(), start.elapsed()) })
    })
}
