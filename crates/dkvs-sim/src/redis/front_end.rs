//! The Redis front end in a server's process. As in `dkvs-server`, it is a client with a local link to that server.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dkvs_cluster::{AskFrontEnd, Server};
use dkvs_commands::tree::StepLimits;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_driver::Driver;
use dkvs_driver::absence::CHECK_INTERVAL;
use dkvs_driver::register::PageMemory;
use dkvs_redis::testing::{self, ByteStream, Machine};
use dkvs_redis::{Config, Inbox};
use dkvs_replica::WallClock;
use futures::future::join3;
use futures::{StreamExt, stream};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use turmoil::net::TcpListener;

use super::PORT;
use crate::client::Recorded;
use crate::clock::wall_clock;
use crate::host::Host;
use crate::seed;
use crate::shared::Shared;
use crate::tcp::Tcp;
use crate::trace::now;

/// Pause between two looks at whether the front end must stop.
const LOOK_PAUSE: Duration = Duration::from_millis(250);

/// The way from a server to its present front end, which may start again while the server runs.
#[derive(Clone, Default)]
pub(crate) struct PresentInbox(Arc<Mutex<Inbox>>);

impl PresentInbox {
    pub(crate) fn for_server(&self) -> AskFrontEnd {
        let inbox = self.0.clone();
        Arc::new(move |ask| inbox.lock().expect("nobody panics with the lock").ask(ask))
    }
}

struct SimMachine {
    clock: WallClock,
    random: Mutex<StdRng>,
    shared: Arc<Shared>,
}

impl Machine for SimMachine {
    fn wall_ms(&self) -> WallMs {
        (self.clock)()
    }

    fn random(&self) -> u64 {
        self.random.lock().expect("nobody panics with the lock").random()
    }

    fn work_time(&self) -> Duration {
        if now() >= self.shared.second_rush.load(Ordering::Relaxed) {
            self.shared.has_script_begun.store(true, Ordering::Relaxed);
        }
        let stall = self.shared.scripts_stalled_until.load(Ordering::Relaxed).saturating_sub(now());
        if stall > 0 {
            return Duration::from_micros(stall);
        }
        let share: f64 = self.random.lock().expect("nobody panics with the lock").random();
        // Most work is quick.
        self.shared.plan.redis.work_time_max.mul_f64(share.powi(8))
    }

    fn page_memory(&self) -> Option<PageMemory> {
        let limits = self.shared.plan.redis.page_limits?;
        // The small cache holds about ten pages.
        let cache_len_max = if self.random().is_multiple_of(3) { 2 << 10 } else { 1 << 20 };
        Some(PageMemory::new(cache_len_max, limits))
    }

    fn step_limits(&self) -> StepLimits {
        self.shared.plan.redis.step_limits.unwrap_or_default()
    }
}

/// Serves Redis clients until `stop` is cancelled, or they have all finished. Most servers have no front end.
pub(crate) async fn run(
    shared: &Arc<Shared>,
    me: ServerIndex,
    server: &Server,
    inbox: &PresentInbox,
    stop: &CancellationToken,
) -> turmoil::Result {
    let host = me.as_usize();
    while shared.plan.redis.front_ends.contains(&host) && !stop.is_cancelled() && !shared.is_redis_done() {
        let number = u64::from(shared.recorder.new_redis_number());
        let recorded = Recorded::with_clock(shared.clone(), host, number, server.cluster_clock()).await?;
        let client = recorded.client().clone();
        client.driver().set_cluster_time(server.cluster_time());
        client.driver().enable_read_cache(shared.plan.read_cache.config());
        client.driver().link_locally(vec![(shared.ring.servers()[me].name.clone(), server.local())]).await;
        let machine = Arc::new(SimMachine {
            clock: wall_clock(&shared.servers[host].clock),
            random: Mutex::new(seed::random(shared.plan.seed, "front end", number)),
            shared: shared.clone(),
        });
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
        let connections = stream::unfold(listener, |listener| async {
            let accepted = listener.accept().await;
            Some((
                accepted.map(|(stream, from)| (Box::new(Tcp::new(stream)) as Box<dyn ByteStream>, from)),
                listener,
            ))
        });
        let local = SocketAddr::new(shared.ips[host], PORT);
        let end = stop.child_token();
        let eviction = shared.plan.redis.eviction.clone().unwrap_or_default();
        let config = Config { flush: Some(true), eviction, ..Config::default() };
        config.inbox.watch(vec![server.metrics()]);
        *inbox.0.lock().expect("nobody panics with the lock") = config.inbox.clone();
        let checking = end.run_until_cancelled(check_absences(shared, host, client.driver().clone(), server));
        let serving = testing::serve(machine, local, connections.boxed(), client, config, end.clone());
        let watching = end.run_until_cancelled(async {
            while !shared.is_redis_done() && !recorded.is_stranded() {
                sleep(LOOK_PAUSE).await;
            }
            end.cancel();
        });
        join3(checking, serving, watching).await;
    }
    Ok(())
}

/// Does what a thread does in `dkvs-server`. The timers of a paused machine go on, so it leaves out those checks.
async fn check_absences(shared: &Shared, host: Host, driver: Driver, server: &Server) {
    loop {
        if !shared.network_faults.is_paused(shared.ips[host]) {
            driver.check_absence(&[server.metrics()]);
        }
        sleep(CHECK_INTERVAL).await;
    }
}
