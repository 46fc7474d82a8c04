//! Readers repeat their gets, so that their client's cache has hits. Workers write too often for that.
//!
//! A hit goes into the history as any other get, and all invariants apply to it.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{join, maybe_done};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout};

use crate::client::{Machine, Recorded, Worker};
use crate::history::registers::Name;
use crate::registers::workload::{get, set};
use crate::seed::{self, pick};
use crate::shared::Shared;
use crate::trace::{micros, now};

/// Readers begin a series of gets at multiples of this time. So the barriers of one overlap the fills of another.
const BEAT: Duration = Duration::from_millis(500);

/// The beat once the faults have ended.
const CALM_BEAT: Duration = Duration::from_secs(2);

/// The most gets in a series.
const SERIES_MAX: usize = 16;

/// Part of the series that read a register, if quorum keys are in use too.
const REGISTERS: f64 = 0.25;

/// Part of the series on a register that end with a stalled get, while there are faults.
const STALLS: f64 = 0.15;

/// Runs one reader until clients must finish.
pub(crate) async fn work(shared: Arc<Shared>, machine: Arc<Machine>, index: usize) -> turmoil::Result {
    let mut worker = Worker::new(machine.client().await?);
    let mut random = seed::random(shared.plan.seed, "reader", index as u64);
    while !shared.is_stopping() {
        let beat = micros(if shared.is_healed() { CALM_BEAT } else { BEAT });
        sleep(Duration::from_micros(beat - now() % beat)).await;
        worker.use_client(machine.client().await?);
        read_series(&shared, &mut worker, &mut random).await;
    }
    shared.finished.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

async fn read_series(shared: &Shared, worker: &mut Worker, random: &mut StdRng) {
    let plan = &shared.plan;
    let key = pick(&plan.keys, random);
    let register = pick(&plan.registers.hot, random);
    let reads_register =
        plan.register_workers() > 0 && (plan.registers.is_alone || random.random_bool(REGISTERS));
    for _ in 0..random.random_range(1..=SERIES_MAX) {
        if shared.is_stopping() {
            return;
        }
        if reads_register {
            get(worker.client(), register).await;
        } else if key.retires.is_none_or(|at| Duration::from_micros(now()) < at) {
            worker.get(key, *pick(&key.quorums, random), plan.timeout).await;
        }
    }
    if reads_register && !shared.is_healed() && random.random_bool(STALLS) {
        let cold = pick(&plan.registers.cold, random);
        if !shared.register_rests(cold) {
            Box::pin(overtake_a_fill(worker.client(), cold, register)).await;
        }
    }
}

/// Stalls a get of `name` once its requests have left, as a busy thread would. Meanwhile the register changes, and the
/// barriers of a hit on `cached` tell so. The network alone hardly ever delays an answer that long without a hedge.
async fn overtake_a_fill(client: &Recorded, name: &Name, cached: &Name) {
    let plan = &client.shared().plan;
    let round_trip = 2 * plan.latency.1;
    let mut stalled = pin!(maybe_done(get(client, name)));
    let mut overtaking = pin!(maybe_done(async {
        sleep(round_trip).await;
        set(client, name).await;
        sleep(round_trip).await;
        get(client, cached).await;
    }));
    let _ = timeout(Duration::ZERO, &mut stalled).await;
    let _ = timeout(plan.timeout / 2, &mut overtaking).await;
    join(stalled, overtaking).await;
    get(client, name).await;
}
