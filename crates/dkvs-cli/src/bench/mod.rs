//! `bench`: loads a cluster and measures throughput and latencies.
//!
//! ```text
//!   args ──> client ×N ─────────> sample ──> report
//!            workload, schedule   a second   a line each second, then the results
//!            data
//! ```
//!
//! Client and servers often share a machine, so the benchmark saves CPU time: the clients share one thread per core,
//! and the main thread adds up their measurements.
//!
//! The table covers successful operations only. Failed ones are counted and timed by kind.

mod workload;

mod schedule;

mod data;

mod client;

mod sample;

mod report;

use std::sync::Arc;
use std::time::{Duration, Instant};

use dkvs_bulk::terminal::ctrl_c;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::client::Shared;
use self::report::LiveReport;
use self::sample::Sample;
use crate::args::Common;
use crate::args::bench::BenchOp;
use crate::failure::Failure;
use crate::output::Output;

/// The most client threads. They all wait for each other at the start, and Tokio runs at most 512 blocking tasks at a
/// time.
const THREADS_MAX: usize = 256;

pub(crate) async fn run(op: &BenchOp, common: &Common, out: &mut Output) -> Result<(), Failure> {
    let (sender, mut samples) = mpsc::unbounded_channel();
    let mut clients = JoinSet::new();
    let threads =
        std::thread::available_parallelism().map_or(1, usize::from).min(op.clients).min(THREADS_MAX);
    let shared = Arc::new(Shared::new(op, common, threads));
    for thread in 0..threads {
        let count = (thread..op.clients).step_by(threads).len();
        let shared = shared.clone();
        let sender = sender.clone();
        clients.spawn_blocking(move || client::run(&shared, count, &sender));
    }
    tokio::spawn(stop_on_ctrl_c(shared.clone()));

    let mut total = Sample::new();
    let mut progress = LiveReport::new();
    let mut ticks = client::every_sample_time();
    loop {
        tokio::select! {
            Some(sample) = samples.recv() => {
                progress.add(&sample);
                total.add(sample);
            }
            ended = clients.join_next() => match ended {
                Some(ended) => ended.expect("a client does not panic")?,
                None => break,
            },
            _ = ticks.tick() => match shared.start() {
                Some(start) => progress.running(op, start),
                None => progress.filling(shared.filled(), op.keys),
            }
        }
    }
    drop(progress);
    while let Ok(sample) = samples.try_recv() {
        total.add(sample);
    }
    let end = total.end.unwrap_or_else(Instant::now);
    let time = shared.start().map_or(Duration::ZERO, |start| end.saturating_duration_since(start));
    report::show(op, &total, time, out)
}

async fn stop_on_ctrl_c(shared: Arc<Shared>) {
    ctrl_c().await;
    shared.stop.send_replace(true);
}
