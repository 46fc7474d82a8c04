//! The work of clients. Workers read and write a few keys at random, and an auditor reads them all.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkvs::Scope;
use futures::future::{try_join_all, try_join5};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use crate::client::{EditPlan, Machine, NewValue, RangePlan, Recorded, Worker};
use crate::host::Host;
use crate::plan::{ExpiryPlan, KeyPlan, Mix, Plan, QuorumPlan, ScopePlan};
use crate::seed::{self, pick};
use crate::shared::Shared;
use crate::trace::{micros, now};
use crate::{byzantine, names, operator, readers, redis, registers, watches};

/// Mean pause of a worker once the faults have ended.
const CALM_THINK: Duration = Duration::from_millis(400);

/// Part of the steps on items that take a range, and part of those that delete it.
const RANGES: f64 = 0.4;
const RANGE_DELETES: f64 = 0.15;

/// Pause of the auditor between two looks, and before it repeats a read.
const AUDITOR_PAUSE: Duration = Duration::from_millis(50);

/// The least timeout of the auditor's reads.
const AUDITOR_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs all workers of one machine.
pub(crate) async fn run(shared: Arc<Shared>, host: Host) -> turmoil::Result {
    let machine = Machine::start(shared.clone(), host).await?;
    let place = host - usize::from(shared.plan.servers);
    let indices = |each: u16| place * usize::from(each)..(place + 1) * usize::from(each);
    let workers =
        indices(shared.plan.workers_per_host).map(|index| work(shared.clone(), machine.clone(), index));
    let on_registers = indices(shared.plan.registers.workers_per_host)
        .map(|index| registers::workload::work(shared.clone(), machine.clone(), index));
    let on_redis = indices(shared.plan.redis.connections_per_host)
        .map(|index| redis::workload::work(shared.clone(), index));
    let readers = indices(shared.plan.read_cache.readers_per_host)
        .map(|index| readers::work(shared.clone(), machine.clone(), index));
    let watchers = Box::pin(watches::run(shared.clone(), host));
    try_join5(
        try_join_all(workers),
        try_join_all(on_registers),
        try_join_all(on_redis),
        watchers,
        try_join_all(readers),
    )
    .await?;
    Ok(())
}

async fn work(shared: Arc<Shared>, machine: Arc<Machine>, index: usize) -> turmoil::Result {
    let mut worker = Worker::new(machine.client().await?);
    let mut random = seed::random(shared.plan.seed, "worker", index as u64);
    let mut ttl_random = seed::random(shared.plan.seed, "ttl", index as u64);
    let mut sloppy_random = seed::random(shared.plan.seed, "sloppy requests", index as u64);
    while !shared.is_stopping() {
        let think = if shared.is_healed() { CALM_THINK } else { shared.plan.think };
        sleep(think.mul_f64(random.random_range(0.0..2.0))).await;
        if let Some(beat) = shared.plan.beat {
            let beat_us = micros(beat);
            sleep(Duration::from_micros(beat_us - now() % beat_us)).await;
        }
        let chaos_is_over = shared.steps.load(Ordering::Relaxed) >= shared.plan.steps;
        if shared.is_stopping() || (chaos_is_over && !shared.is_healed()) {
            continue;
        }
        let Some(key) = key(&shared.plan, &mut random) else { continue };
        shared.steps.fetch_add(1, Ordering::Relaxed);
        worker.use_client(machine.client().await?);
        let ttl = ttl(shared.plan.expiry.as_ref(), &mut ttl_random);
        let choice = Choice { ttl, sloppy: sloppy_random.random_bool(key.sloppy) };
        act(&shared.plan, &mut worker, key, index, choice, &mut random).await;
    }
    shared.finished.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

/// Draws the time to live of the next value; `None` for ever.
fn ttl(expiry: Option<&ExpiryPlan>, random: &mut StdRng) -> Option<Duration> {
    let expiry = expiry.filter(|expiry| random.random_bool(expiry.share))?;
    Some(*pick(&expiry.ttls, random))
}

/// Draws a key that is still in use.
fn key<'a>(plan: &'a Plan, random: &mut StdRng) -> Option<&'a KeyPlan> {
    let time = Duration::from_micros(now());
    let in_use: Vec<_> = plan.keys.iter().filter(|key| key.retires.is_none_or(|at| time < at)).collect();
    if in_use.is_empty() { None } else { Some(*pick(&in_use, random)) }
}

/// Choices with generators of their own.
struct Choice {
    ttl: Option<Duration>,
    sloppy: bool,
}

async fn act(
    plan: &Plan,
    worker: &mut Worker,
    key: &KeyPlan,
    index: usize,
    Choice { ttl, sloppy }: Choice,
    random: &mut StdRng,
) {
    let quorum = QuorumPlan { sloppy, ..*pick(&key.quorums, random) };
    if names::split(&key.name).is_some() && random.random_bool(RANGES) {
        return act_on_range(plan, worker, key, index, quorum, random).await;
    }
    let may_write = key.may_write(index, Duration::from_micros(now()));
    let Mix { get, blind, with_context, update, .. } = plan.mix;
    let choice = random.random_range(0..get + blind + with_context + update);
    if choice < get || !may_write {
        worker.get(key, quorum, plan.timeout).await;
    } else if let Some(merging) = plan.merging.as_ref().map(|merging| merging.keys[&key.name]) {
        worker.edit(EditPlan { key, merging, quorum, ttl: ttl.filter(|_| merging.has_ttls) }, random).await;
    } else if choice < get + blind {
        let what = NewValue::of(value_len(&plan.mix, random), ttl);
        worker.write(key, quorum, plan.timeout, None, what).await;
    } else {
        let is_update = choice >= get + blind + with_context;
        if is_update && !worker.get(key, quorum, plan.timeout).await {
            return;
        }
        let what = NewValue::of(value_len(&plan.mix, random), ttl);
        worker.write(key, quorum, plan.timeout, worker.seen(key), what).await;
    }
}

/// Reads or deletes a range in the partition of an item.
async fn act_on_range(
    plan: &Plan,
    worker: &mut Worker,
    item: &KeyPlan,
    index: usize,
    quorum: QuorumPlan,
    random: &mut StdRng,
) {
    let range = RangePlan::draw(plan, item, QuorumPlan { sloppy: false, ..quorum }, random);
    let time = Duration::from_micros(now());
    let may_delete = |key: &&KeyPlan| key.may_write(index, time) && key.retires.is_none_or(|at| time < at);
    if random.random_bool(RANGE_DELETES) && range.keys.iter().all(may_delete) {
        worker.delete_range(&range).await;
    } else {
        worker.read_range(&range).await;
    }
}

/// Draws the length of a new value; `None` to delete.
fn value_len(mix: &Mix, random: &mut StdRng) -> Option<usize> {
    if random.random_bool(mix.deletes) {
        None
    } else if random.random_bool(mix.large) {
        Some(random.random_range(1_000..40_000))
    } else {
        Some(random.random_range(0..100))
    }
}

/// Runs the auditor. When asked to, it reads every key with R = N, and repeats each read until it succeeds.
pub(crate) async fn audit(shared: Arc<Shared>, host: Host) -> turmoil::Result {
    let mut worker = Worker::new(Recorded::start(shared.clone(), host, 0).await?);
    if shared.plan.byzantine {
        shared.recorder.with(|history| history.has_byzantine_peer = true);
        tokio::spawn(byzantine::run(shared.clone(), host));
    }
    if shared.plan.members.is_some() {
        tokio::task::spawn_local(operator::run(shared.clone(), host));
    }
    loop {
        sleep(AUDITOR_PAUSE).await;
        registers::audit::tend(worker.client()).await;
        let wanted = shared.sweeps_wanted.load(Ordering::Relaxed);
        if wanted > shared.sweeps_done.load(Ordering::Relaxed) {
            if shared.plan.members.is_some() {
                // A client that was idle may know only servers that have left since.
                worker = Worker::new(Recorded::start(shared.clone(), host, wanted).await?);
            }
            for key in &shared.plan.keys {
                while !worker.get(key, all_of(&shared, key), AUDITOR_TIMEOUT.max(shared.plan.timeout)).await {
                    sleep(AUDITOR_PAUSE).await;
                }
            }
            shared.trace.note(now(), format_args!("sweep {wanted} done"));
            shared.sweeps_done.store(wanted, Ordering::Relaxed);
        }
    }
}

fn all_of(shared: &Shared, key: &KeyPlan) -> QuorumPlan {
    let (n, known) = (key.n_max(), shared.known());
    let most = known.layouts()[0]
        .datacenters()
        .iter()
        .map(|datacenter| datacenter.copies)
        .max()
        .unwrap_or(known.copies());
    let each = |own: ScopePlan| ScopePlan {
        scope: Scope::Each,
        has_defaults: false,
        all: own.n.or(Some(most)),
        ..own
    };
    QuorumPlan { n, r: n, w: n, sloppy: false, scoped: key.quorums[0].scoped.map(each) }
}
