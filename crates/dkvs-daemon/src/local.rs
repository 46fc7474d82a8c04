//! A local cluster: several servers in one process, on loopback. Each is a real server with its own port and
//! store, as durable as in production.
//!
//! ```text
//!   dkvs-data/local/
//!     RING              the initial servers, which every later start must include
//!     127.0.0.1-1234/   a data directory for each server
//!     127.0.0.1-1235/
//!     127.0.0.1-1236/
//! ```
//! Starting with more servers grows the cluster: each new one starts alone, then joins by a membership change.
//!
//! With `--datacenters`, the first half of the servers is in `eu` and the second in `us`, behind a [`FarLink`].

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow, bail, ensure};
use dkvs_cluster::ServerConfig;
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::{ServerEntry, ServerIndex, ServerList, ServerName, Zone, parse};
use dkvs_net::{Addresses, Bound};
use dkvs_storage::{LOST_AND_FOUND, create_dir, make_private};
use tokio::task::JoinSet;

use crate::args::LocalPlan;
use crate::banner::{Banner, Row};
use crate::far_link::FarLink;
use crate::running::{Data, Running, directory_name};
use crate::settings::Settings;
use crate::signals::Signals;
use crate::single::RING_FILE_DEFAULT;
use crate::{join, listen, remembered};

/// Virtual nodes per server. With 64, the servers' shares of the keys differ by a few tenths, and the ring is still
/// short enough to read.
const NODES: u32 = 64;

const DATA_DIR_DEFAULT: &str = "./dkvs-data/local";
const DATACENTERS_DIR_DEFAULT: &str = "./dkvs-data/datacenters";

pub(crate) const DATACENTERS: [&str; 2] = ["eu", "us"];

/// Attempts to find consecutive free ports.
const PORT_TRIES: usize = 1_000;

const REMEDY: &str = "choose other ports with --base-port";

/// Starts a local cluster. `sites` has the settings of each datacenter, or of the whole cluster. Adds each server to
/// `running` as soon as it runs.
pub(crate) async fn start(
    plan: &LocalPlan,
    sites: &[Settings],
    signals: &mut Signals,
    running: &mut Vec<Running>,
) -> anyhow::Result<(Banner, Option<FarLink>)> {
    let ports = bind(plan)?;
    let settings = &sites[0];
    let site_len = usize::from(plan.servers) / sites.len();
    let datacenter = |index: usize| plan.has_datacenters.then(|| DATACENTERS[index / site_len]);
    let addresses: Vec<SocketAddr> = ports.iter().map(Bound::local_addr).collect();
    let zoned = |(index, &address)| {
        let zone = datacenter(index).and_then(|name| Zone::in_datacenter(name, None));
        anyhow::Ok(ServerEntry { zone, ..entry(address)? })
    };
    let servers = ServerList::new(addresses.iter().enumerate().map(zoned).collect::<Result<_, _>>()?)?;
    let default = if plan.has_datacenters { DATACENTERS_DIR_DEFAULT } else { DATA_DIR_DEFAULT };
    let root = settings.config.data_dir.clone().unwrap_or_else(|| default.into());
    let directory = |name: &ServerName| root.join(directory_name(name));

    // Check everything before anything is created.
    let all = Arc::new(Ring::new(servers.clone()));
    let ServerConfig { mut quorum, durability, .. } =
        settings.server(&all, ServerIndex::new(0), addresses.clone(), None)?;
    let first = match settings.store {
        Some(_) => Arc::new(Ring::new(claim(&root, &servers)?)),
        None => all,
    };

    let link = if plan.has_datacenters { Some(FarLink::start(addresses.clone()).await?) } else { None };
    let mut rows = Vec::new();
    let data = open_all(&servers, settings, directory).await?;
    signals.begin_serving()?;
    let mut waiting = ports.into_iter().zip(data).zip(&servers).enumerate();
    while let Some((index, ((port, data), entry))) = waiting.next() {
        let start = data.start();
        let data_dir = data.path().map(Path::to_path_buf);
        let is_new = first.servers().position(&entry.name).is_none();
        let ring =
            if is_new { Arc::new(Ring::new(ServerList::new(vec![entry.clone()])?)) } else { first.clone() };
        // The directory may later be started as a single server, which checks its ring against this one.
        data_dir.iter().try_for_each(|path| remembered::remember(path, ring.servers()))?;
        let me = ring.servers().position(&entry.name).context("each server is on its own ring")?;
        let proxies = servers.iter().zip(link.iter().flat_map(|link| &link.proxies));
        let far = proxies.filter(|(other, _)| other.zone != entry.zone);
        let detours: Vec<_> = far.map(|(other, &proxy)| (other.name.clone(), proxy)).collect();
        let on_ring = Addresses::with_detours(ring.servers(), &detours);
        let configure = if is_new { Settings::server_alone } else { Settings::server };
        let mut config = configure(&sites[index / site_len], &ring, me, on_ring, data_dir.as_ref())?;
        if let Some(view) = data.view().await? {
            config.quorum = settings.quorum_in(&view)?;
            quorum = config.quorum;
        }
        if index % site_len > 0 {
            // The servers share one Redis front end. Only the first server is connected to it, so that it gets each
            // message once, and its refusals are reported once.
            config.refused_commands = Arc::new(Vec::new);
            config.front_end = None;
        }
        let started = Running::start(port, data, Vec::new(), config).await;
        if started.is_err() {
            for (_, ((_, data), _)) in waiting.by_ref() {
                data.close().await?;
            }
        }
        let server = started?;
        rows.push(Row {
            name: entry.name.clone(),
            listen: server.local_addr(),
            data_dir,
            start,
            datacenter: datacenter(index),
        });
        running.push(server);
    }
    let note = if first.servers().len() < servers.len() { grow(&servers, settings).await? } else { None };
    let what = match running.len() {
        servers if plan.has_datacenters => format!("a local cluster of {servers} servers in two datacenters"),
        1 => "a local cluster of 1 server".into(),
        servers => format!("a local cluster of {servers} servers"),
    };
    let note = note.or_else(|| other_list(&servers));
    Ok((Banner { what, servers: rows, hints: Vec::new(), quorum, durability, pairs: 0, note }, link))
}

/// Adds the servers that are not members yet. Returns a note for the banner if there were any.
async fn grow(servers: &ServerList, settings: &Settings) -> anyhow::Result<Option<String>> {
    let names = servers.iter().map(|entry| &entry.name);
    let first = names.clone().next().context("a cluster has a server")?.to_string();
    let (added, _) = join::join(&first, names, Some(NODES), settings).await?;
    if added == 0 {
        return Ok(None);
    }
    Ok(Some(format!("new servers: {added}. They get their keys now: see `dkvs-client cluster status`")))
}

fn entry(address: SocketAddr) -> anyhow::Result<ServerEntry> {
    Ok(ServerEntry::new(ServerName::new(&address.ip().to_string(), address.port())?, NODES))
}

/// Binds consecutive ports, so that `--base-port` alone can reproduce them.
fn bind(plan: &LocalPlan) -> anyhow::Result<Vec<Bound>> {
    if plan.base_port != 0 {
        return bind_run(plan.base_port, plan.servers);
    }
    let mut tries = PORT_TRIES;
    loop {
        tries -= 1;
        let first = listen::bind(loopback(0), REMEDY)?;
        let base_port = first.local_addr().port();
        let rest = match base_port.checked_add(1) {
            Some(second) if base_port.checked_add(plan.servers - 1).is_some() => {
                bind_run(second, plan.servers - 1)
            }
            _ => continue,
        };
        match rest {
            Ok(rest) => return Ok(std::iter::once(first).chain(rest).collect()),
            Err(error) if tries == 0 => return Err(error),
            Err(_) => {}
        }
    }
}

fn bind_run(base_port: u16, servers: u16) -> anyhow::Result<Vec<Bound>> {
    (0..servers).map(|number| listen::bind(loopback(base_port + number), REMEDY)).collect()
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Opens the data of all servers concurrently.
async fn open_all(
    servers: &ServerList,
    settings: &Settings,
    directory: impl Fn(&ServerName) -> PathBuf,
) -> anyhow::Result<Vec<Data>> {
    let Some(store) = &settings.store else { return Ok(servers.iter().map(|_| Data::Memory).collect()) };
    let mut opening = JoinSet::new();
    for (index, entry) in servers.iter().enumerate() {
        let opened = Data::open(directory(&entry.name), entry.name.ring_text(), store.clone());
        opening.spawn(async move { anyhow::Ok((index, opened.await?)) });
    }
    let mut data = Vec::new();
    let mut failure = None;
    while let Some(opened) = opening.join_next().await {
        match opened? {
            Ok(opened) => data.push(opened),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    if let Some(error) = failure {
        for (_, data) in data {
            data.close().await?;
        }
        return Err(error);
    }
    data.sort_by_key(|(index, _)| *index);
    Ok(data.into_iter().map(|(_, data)| data).collect())
}

/// Warns if `servers.txt` describes another cluster, because clients started in this directory would use it.
fn other_list(servers: &ServerList) -> Option<String> {
    let text = fs::read_to_string(RING_FILE_DEFAULT).ok()?;
    let is_this_ring = parse(&text, RING_FILE_DEFAULT).is_ok_and(|listed| listed == *servers);
    if is_this_ring {
        return None;
    }
    Some(format!(
        "clients read {RING_FILE_DEFAULT} in this directory, which describes another cluster: \
         start them in another directory, or with --connect"
    ))
}

/// Claims `root` for this cluster and returns its initial servers. Fails if `servers` omits one that has data.
fn claim(root: &Path, servers: &ServerList) -> anyhow::Result<ServerList> {
    if let Some(first) = remembered::recall(root)? {
        ensure!(
            first == *servers || first.datacenters().is_empty() && servers.datacenters().is_empty(),
            "{root} holds the data of a local cluster of {} {} --datacenters. Start it as before, choose another \
             directory with --data-dir, or delete {root}",
            describe(&first),
            if first.datacenters().is_empty() { "without" } else { "with" },
            root = root.display(),
        );
        let stored = with_data(root, &first)?;
        ensure!(
            stored.iter().all(|entry| servers.position(&entry.name).is_some()),
            "{root} holds the data of a local cluster of {}. A cluster of {} would not find its keys. \
             Start the same servers as before{}, choose another directory with --data-dir, or delete {root}",
            describe(&stored),
            describe(servers),
            command(&stored),
            root = root.display(),
        );
        return Ok(first);
    }
    let create = || -> std::io::Result<Option<String>> {
        create_dir(root)?;
        for entry in fs::read_dir(root)? {
            let name = entry?.file_name();
            if name != remembered::TEMPORARY && name != LOST_AND_FOUND {
                return Ok(Some(name.to_string_lossy().into_owned()));
            }
        }
        Ok(None)
    };
    let root_shown = root.display();
    let found = create().map_err(|error| {
        anyhow!(
            "cannot create {root_shown}: {error}; check the path and its permissions, \
             or choose another with --data-dir"
        )
    })?;
    if let Some(found) = found {
        bail!(
            "{root_shown} is not the data directory of a local cluster, and not empty (it holds \"{found}\"): \
             choose an empty or a missing one with --data-dir"
        );
    }
    make_private(root);
    remembered::remember(root, servers)?;
    Ok(servers.clone())
}

/// The initial servers, plus those added later that have a directory in `root`.
fn with_data(root: &Path, first: &ServerList) -> anyhow::Result<ServerList> {
    let mut all: Vec<ServerEntry> = first.iter().cloned().collect();
    for found in fs::read_dir(root).with_context(|| format!("cannot read {}", root.display()))? {
        let found = found?.file_name();
        let port = found.to_str().and_then(|name| name.strip_prefix("127.0.0.1-")?.parse().ok());
        let entry = port.map(|port| entry(loopback(port))).transpose()?;
        all.extend(entry.filter(|entry| first.position(&entry.name).is_none()));
    }
    Ok(ServerList::new(all)?)
}

fn describe(servers: &ServerList) -> String {
    let count = servers.len();
    let names: Vec<String> = servers.iter().map(|entry| entry.name.to_string()).collect();
    match &names[..] {
        [first, .., last] => format!("{count} servers, {first} to {last}"),
        names => format!("{count} server, {}", names.concat()),
    }
}

/// The flags that start this cluster, in parentheses. Empty if its ports are not consecutive.
fn command(servers: &ServerList) -> String {
    let ports: Vec<u16> = servers.iter().map(|entry| entry.name.port()).collect();
    let consecutive = ports.windows(2).all(|pair| pair[0].checked_add(1) == Some(pair[1]));
    match ports.first() {
        Some(base_port) if consecutive => format!(" (--servers {} --base-port {base_port})", ports.len()),
        _ => String::new(),
    }
}
