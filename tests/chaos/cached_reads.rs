//! Readers at three Redis front ends never see an older value than an acknowledged one, although they hit the caches.
//!
//! Four servers run on the [network](super::network) of the chaos test, and suffer one fault after another. Each fault
//! lasts until all values have changed, and the next one begins when all front ends have hits again.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{fs, thread};

use dkvs::{Client, ClientConfig};
use dkvs_core::membership::view::View;
use dkvs_tests::fleet::{Fleet, RunDirectory};
use dkvs_tests::processes::binary;
use dkvs_tests::sandbox::Sandbox;
use dkvs_tests::tools::skip;
use dkvs_tests::{PATIENCE, eventually};

use super::SANDBOX;
use super::cached_load::{Connection, FRONT_ENDS, Load, QUORUM_KEYS, READ_TIMEOUT, REGISTERS, address};
use super::network::{self, Place, Rules};
use super::servers::PORT;

const SERVERS: usize = FRONT_ENDS + 1;

/// Longest time of the whole test on a slow machine.
const TIME_MAX: Duration = Duration::from_secs(300);

#[test]
fn no_cached_read_is_stale() {
    if let Some(directory) = Sandbox::inside() {
        return match network::set_up() {
            Ok(()) => tokio::runtime::Runtime::new().unwrap().block_on(run(&directory)),
            Err(reason) => skip(format_args!("{reason:?}")),
        };
    }
    let sandbox = Sandbox { test: "cached_reads::no_cached_read_is_stale", ..SANDBOX };
    let namespaces = match sandbox.namespaces() {
        Ok(namespaces) => namespaces,
        Err(reason) => return skip(reason),
    };
    // The program may have to be built, and that may need the network.
    binary("dkvs-server");
    let directory = RunDirectory::new("cached_reads", rand::random());
    let status = sandbox.run(&namespaces, directory.path(), &[], TIME_MAX).unwrap();
    assert!(status.success(), "inside: {status}");
}

async fn run(directory: &Path) {
    let fleet = start_fleet(directory);
    let client = fleet.client(ClientConfig { timeout: PATIENCE, ..ClientConfig::default() }).await;
    fleet.wait_for_votes(&client).await;
    let load = Arc::new(Load::create());
    each_variable_has_hits(&load).await;

    let writer = load.clone();
    let mut threads = vec![thread::spawn(move || writer.write())];
    for front_end in 0..FRONT_ENDS {
        for db in [QUORUM_KEYS, REGISTERS] {
            let reader = load.clone();
            threads.push(thread::spawn(move || reader.read(front_end, db)));
        }
    }
    let mut faults = Faults { fleet, client, load: &load };
    faults.recover("the start").await;
    faults.kill(0).await;
    faults.freeze(1).await;
    faults.cut(2).await;
    faults.empty_disk(1).await;
    faults.remove(3).await;
    load.is_over.store(true, Ordering::SeqCst);
    for thread in threads {
        thread.join().unwrap();
    }
    assert_eq!(load.stale.lock().unwrap().first(), None);
}

fn start_fleet(directory: &Path) -> Fleet {
    let addresses = (0..SERVERS).map(|server| SocketAddr::new(Place::Server(server).ip(), PORT)).collect();
    let settings = "insecure = true\nrepair_interval_ms = 500";
    let mut fleet = Fleet::at(&binary("dkvs-server"), directory, addresses, settings);
    for server in fleet.all() {
        fleet.wrap(server, vec!["nsenter".into(), format!("--net={}", network::namespace(server))]);
    }
    for front_end in 0..FRONT_ENDS {
        fleet.configure(front_end, &format!("redis = \"{}\"", address(front_end)));
    }
    fleet.start(&fleet.all());
    fleet
}

fn hits(front_end: usize) -> Option<u64> {
    let info = Connection::open(front_end, QUORUM_KEYS, READ_TIMEOUT).ok()?.ask("INFO stats").ok()?;
    info.lines().find_map(|line| line.strip_prefix("dkvs_read_cache_hits:"))?.parse().ok()
}

async fn each_variable_has_hits(load: &Load) {
    for variable in &load.variables {
        let before = hits(0).unwrap();
        eventually(&format!("a hit of {}", variable.get), async || {
            Connection::open(0, variable.db, READ_TIMEOUT).ok()?.ask(&variable.get).ok()?;
            hits(0).filter(|hits| *hits > before)
        })
        .await;
    }
}

struct Faults<'a> {
    fleet: Fleet,
    client: Client,
    load: &'a Load,
}

impl Faults<'_> {
    async fn kill(&mut self, server: usize) {
        self.fleet.kill(&[server]);
        self.all_values_change().await;
        self.fleet.start(&[server]);
        self.recover("a kill").await;
    }

    async fn freeze(&self, server: usize) {
        self.fleet.pause(server);
        self.all_values_change().await;
        self.fleet.signal(server, "CONT");
        self.recover("a freeze").await;
    }

    /// Cuts a server off from the others, but not from its readers.
    async fn cut(&self, server: usize) {
        let servers: Vec<_> = (0..SERVERS).map(Place::Server).collect();
        let cut = Rules { not_from: servers.clone(), not_to: servers, ..Rules::default() };
        network::apply(server, &Rules::default(), &cut).unwrap();
        self.all_values_change().await;
        network::apply(server, &cut, &Rules::default()).unwrap();
        self.recover("a cut").await;
    }

    async fn empty_disk(&mut self, server: usize) {
        let epoch = self.view(|_| true).await.epoch;
        self.fleet.kill(&[server]);
        self.all_values_change().await;
        fs::remove_dir_all(self.fleet.data(server)).unwrap();
        // An empty server that takes a write before it has heard from a peer must be emptied again.
        let pause = self.load.writing.lock().await;
        self.fleet.start(&[server]);
        self.view(|view| view.epoch > epoch).await;
        drop(pause);
        self.view(|view| view.epoch > epoch && view.new.is_none()).await;
        self.recover("an empty disk").await;
    }

    async fn remove(&self, server: usize) {
        let before = self.view(|view| view.new.is_none()).await;
        let name = self.fleet.address(server).to_string().parse().unwrap();
        let goal = dkvs::cluster::remove(before.goal(), &name).unwrap();
        self.client.change(before.epoch, Some(goal), &BTreeSet::new()).await.unwrap();
        self.view(|view| view.epoch > before.epoch && view.new.is_none()).await;
        self.recover("a membership change").await;
    }

    async fn view(&self, is_awaited: impl Fn(&View) -> bool) -> View {
        eventually("a view", async || Some(self.client.cluster().await.ok()?.view).filter(&is_awaited)).await
    }

    async fn all_values_change(&self) {
        let rounds = || self.load.rounds.load(Ordering::SeqCst);
        // The present round has begun before.
        let goal = rounds() + 2;
        eventually("all values to change", async || (rounds() >= goal).then_some(())).await;
    }

    async fn recover(&self, fault: &str) {
        self.all_values_change().await;
        for front_end in 0..FRONT_ENDS {
            let what = format!("hits at front end {front_end} after {fault}");
            let before = eventually(&what, async || hits(front_end)).await;
            eventually(&what, async || hits(front_end).filter(|hits| *hits > before + 100)).await;
        }
        assert_eq!(self.load.stale.lock().unwrap().first(), None, "after {fault}");
    }
}
