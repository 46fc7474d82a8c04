//! One life of a server: the real code on a simulated port and disk.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dkvs_cluster::{Server, ServerConfig};
use dkvs_core::causal::version::{Actor, Dot};
use dkvs_core::numbering::Numbering;
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::{ServerEntry, ServerIndex, ServerList, ServersError};
use dkvs_fake_disk::FakeStore;
use futures::future::try_join;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::client::value;
use crate::clock::wall_clock;
use crate::history::Given;
use crate::host::PORT;
use crate::plan::{DISK_FREE_BYTES_MIN, Plan};
use crate::recorder::Recorder;
use crate::redis::front_end;
use crate::seed;
use crate::shared::Shared;
use crate::socket::SimSocket;
use crate::trace::now;

/// Pause before a failed start is repeated, as a supervisor of a real server would.
const RESTART_PAUSE: Duration = Duration::from_millis(200);

/// Pause between two looks at the server's view.
const LOOK_PAUSE: Duration = Duration::from_millis(100);

/// Time that a clean stop may take.
const GRACE: Duration = Duration::from_secs(1);

/// Returns the initial pairs of a server.
fn given(shared: &Shared, me: ServerIndex) -> Vec<(Bytes, Bytes)> {
    // A server that the cure has emptied must stay empty, or the others would not replace its disk.
    if shared.recorder.is_closed() {
        return Vec::new();
    }
    let to_me = shared.plan.given.iter().filter(|given| given.servers.contains(&me.as_usize()));
    to_me
        .map(|given| (shared.plan.keys[given.key].name.clone().into(), value(given.value, given.len)))
        .collect()
}

/// Notes the initial pairs in the history.
pub(crate) fn tell_given(plan: &Plan, ring: &Ring, recorder: &Recorder) {
    for given in &plan.given {
        let key = plan.keys[given.key].name.clone();
        let actor = Actor::initial(key.as_bytes(), &value(given.value, given.len));
        let to = |server: ServerIndex| Given {
            server,
            key: key.clone(),
            value: given.value,
            dot: Dot { actor, counter: 1 },
        };
        let servers = ring.servers().indices().filter(|server| given.servers.contains(&server.as_usize()));
        recorder.with(|history| history.given.extend(servers.map(to)));
    }
}

/// The ring with which a server starts, and the addresses on it.
fn ring_for(shared: &Shared, me: ServerIndex) -> Result<(Arc<Ring>, Vec<SocketAddr>), ServersError> {
    if shared.servers[me.as_usize()].is_alone.load(Ordering::Relaxed) {
        let alone = ServerList::new(vec![ServerEntry { zone: None, ..shared.ring.servers()[me].clone() }])?;
        return Ok((Arc::new(Ring::new(alone)), vec![shared.addresses[me.as_usize()]]));
    }
    Ok((shared.first.clone(), shared.addresses_on(&shared.first)))
}

/// A running server. When it ends for any reason, its gauges are read.
struct Life {
    server: Server,
    me: ServerIndex,
    shared: Arc<Shared>,
}

impl Drop for Life {
    fn drop(&mut self) {
        self.shared.recorder.lived(format!("server {}", self.me), self.server.levels());
        if let Some(disk) = self.server.standing().0.disks.get(&self.shared.ring.servers()[self.me].name) {
            *self.shared.servers[self.me.as_usize()].disk_id() = Some(*disk);
        }
    }
}

/// Runs the server until it must stop or is torn down.
pub(crate) async fn run(shared: Arc<Shared>, me: ServerIndex) -> turmoil::Result {
    crate::tcp::close_orphans_at_end();
    let parts = &shared.servers[me.as_usize()];
    loop {
        let life = parts.starts.fetch_add(1, Ordering::Relaxed);
        let unique = u64::from(me.number()) << 32 | life;
        let seed = seed::derive(shared.plan.seed, "server", unique);
        let clock = wall_clock(&parts.clock);
        let (ring, addresses) = ring_for(&shared, me)?;
        let position = ring.servers().position(&shared.ring.servers()[me].name).ok_or("not on its ring")?;
        let mut config = ServerConfig::new(ring, position, addresses, clock, seed)?;
        config.has_old_numbers = shared.plan.numbering == Numbering::Closed;
        config.durability = shared.plan.durability;
        config.endpoint = shared.plan.server_endpoint();
        config.disk_free_bytes_min = DISK_FREE_BYTES_MIN;
        config.hint_bytes_max = shared.plan.hint_bytes_max;
        config.repair_interval = shared.plan.repair_interval.unwrap_or(Duration::ZERO);
        config.repair_bytes_per_s_max = shared.plan.repair_bytes_per_s_max;
        config.run_len_max = shared.plan.run_len_max;
        config.reap_interval = shared.plan.reap_interval.unwrap_or(Duration::ZERO);
        if shared.plan.reap_interval.is_some() {
            // Tombstones stay for longer than that.
            config.timeout_max = shared.plan.timeout;
        }
        config.change_log_len_max = shared.plan.read_cache.change_log_len_max;
        config.page_limits = shared.plan.redis.page_limits.unwrap_or_default();
        config.eviction = shared.plan.redis.eviction.clone().unwrap_or_default();
        if let Some(merging) = &shared.plan.merging {
            config.eviction = merging.eviction.clone();
            shared.recorder.with(|history| history.merging.evicts = !merging.eviction.caches.is_empty());
        }
        config.is_original = parts.disk.is_original();
        config.ping_interval = shared.plan.ping_interval;
        if let Some(expiry) = &shared.plan.expiry {
            config.clock_skew_ms_max = expiry.clock_skew_ms_max;
        }
        (config.scrub_bytes_per_s, config.scrub_pause) = shared.plan.scrub;
        if let Some(scarcity) = &shared.plan.scarcity {
            config.change_bytes_max = scarcity.change_bytes_max;
            config.table_bytes_max = scarcity.table_bytes_max;
            config.background_bytes_max = scarcity.background_bytes_max;
        }
        let inbox = front_end::PresentInbox::default();
        // Front ends ask each other about clients that have timed out, and relay the commands of bundles.
        let redis = &shared.plan.redis;
        config.front_end =
            (redis.short_timeout.is_some() || redis.bundle.is_some()).then(|| inbox.for_server());
        let ip = shared.ips[me.as_usize()];
        let socket = SimSocket::listen(ip, PORT, shared.network_faults.clone(), shared.trace.clone()).await?;
        parts.disk.lock().page_cache_hits = shared.plan.page_cache_hits;
        let (store, start) = FakeStore::open(&parts.disk);
        shared.trace.note(now(), format_args!("server {me} starts: {start:?}"));
        let server = match Server::start(socket, store, start, given(&shared, me), config).await {
            Ok(server) => Life { server, me, shared: shared.clone() },
            Err(error) => {
                shared.trace.note(now(), format_args!("server {me} cannot start: {error}"));
                sleep(RESTART_PAUSE).await;
                continue;
            }
        };
        parts.disk.mark_running();
        let stop = CancellationToken::new();
        let until_stop = async {
            while !parts.stop.load(Ordering::Relaxed) {
                if shared.plan.swaps_disks {
                    *parts.standing() = Some(server.server.standing());
                    let _ = timeout(LOOK_PAUSE, parts.wake.notified()).await;
                } else {
                    parts.wake.notified().await;
                }
            }
            stop.cancel();
            Ok(())
        };
        try_join(until_stop, front_end::run(&shared, me, &server.server, &inbox, &stop)).await?;
        let stopped = server.server.stop(GRACE).await;
        if stopped.is_ok() {
            parts.disk.mark_clean();
        }
        shared.trace.note(now(), format_args!("server {me} stopped: {stopped:?}"));
        return Ok(());
    }
}
