//! Starts one server of a ring. The server learns its membership from a ring file such as `servers.txt`, from the view
//! in its own data, or from *seeds*: members of a running cluster that it joins.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use dkvs_core::membership::view::View;
use dkvs_core::quorum::Quorum;
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::{self, ServerIndex, ServerList, ServerName};
use dkvs_net::Addresses;

use crate::alone::alone;
use crate::args::{SinglePlan, excerpt};
use crate::banner::{Banner, Row};
use crate::config::Config;
use crate::running::{Data, Running, directory_name};
use crate::settings::Settings;
use crate::signals::Signals;
use crate::{join, listen, remembered};

/// The default ring file, in the working directory.
pub(crate) const RING_FILE_DEFAULT: &str = "servers.txt";
/// The default parent directory of all data directories.
const DATA_DIRS_DEFAULT: &str = "./dkvs-data";

pub(crate) struct Started {
    pub(crate) server: Running,
    pub(crate) banner: Banner,
    /// The seeds of the cluster that the server has yet to join.
    pub(crate) seeds: Option<String>,
}

/// The servers that this one knows of before it has opened its data.
struct ConfiguredRing<'a> {
    servers: ServerList,
    source: Source,
    /// The seeds that the command line or the configuration names.
    seeds: Option<&'a str>,
}

/// Starts one of the servers of a `machine`.
pub(crate) async fn start(
    name: ServerName,
    machine: &[ServerName],
    plan: &SinglePlan,
    settings: &Settings,
    signals: &mut Signals,
) -> anyhow::Result<Started> {
    let config = &settings.config;
    let data_dir = data_dir(&name, settings);
    let has_data = || data_dir.as_ref().is_some_and(|path| path.is_dir());
    let ConfiguredRing { servers, mut source, mut seeds } =
        configured_ring(&name, machine, plan, config, data_dir.as_deref())?;
    let me = find(&name, &servers, &source)?;
    check_values(&plan.pairs, config.value_len_max)?;
    let addresses = Addresses::look_up(&servers).await;
    let ring = Arc::new(Ring::new(servers));
    // A server that may join a cluster gets N from there, not from the settings.
    let may_join = !matches!(source, Source::File(..)) && (seeds.is_some() || has_data());
    let (mut server_config, mut quorum) = if may_join {
        (settings.server_alone(&ring, me, addresses.clone(), data_dir.as_ref())?, Quorum::new(1, 1, 1)?)
    } else {
        let config = settings.server(&ring, me, addresses.clone(), data_dir.as_ref())?;
        let quorum = config.quorum;
        (config, quorum)
    };
    server_config.is_joining = seeds.is_some() && ring.servers().len() == 1;
    if machine.first() != Some(&name) {
        // The servers share one Redis front end. Only the first server is connected to it, so that it gets each message
        // once, and its refusals are reported once.
        server_config.refused_commands = Arc::new(Vec::new);
        server_config.front_end = None;
    }

    let (address, remedy) = listen_address(&name, config).await?;
    listen::check_server(address, config)?;
    let port = listen::bind(address, remedy)?;
    warn_if_unreachable(address, &ring, &name, &addresses);

    let (data, view) = open_data(data_dir, &name, ring.servers(), &source, seeds.is_some(), settings).await?;
    if let Some(view) = view {
        quorum = settings.quorum_in(&view)?;
        server_config.quorum = quorum;
        seeds = None; // It is in a cluster already.
        if !(view.is_first_layout() && matches!(source, Source::File(..))) {
            source = Source::Data(view);
        }
    }

    let banner = Banner {
        what: format!("server {name}, {source}"),
        servers: vec![Row {
            name: name.clone(),
            listen: address,
            data_dir: data.path().map(Path::to_path_buf),
            start: data.start(),
            datacenter: None,
        }],
        hints: Vec::new(),
        quorum,
        durability: server_config.durability,
        pairs: plan.pairs.len(),
        note: None,
    };
    // A server that has yet to join serves nobody.
    if seeds.is_none() {
        signals.begin_serving()?;
    }
    let server = Running::start(port, data, plan.pairs.clone(), server_config).await?;
    Ok(Started { server, banner, seeds: seeds.map(str::to_owned) })
}

/// Takes the server's name from the configuration, if the command line has none.
pub(crate) fn configured_name(config: &Config) -> anyhow::Result<ServerName> {
    let (key, text) = match (&config.advertise, &config.listen) {
        (Some(advertise), _) => ("advertise", advertise),
        (None, Some(listen)) => ("listen", listen),
        (None, None) => bail!(
            "which server is this? Give IP PORT after the flags, or set advertise or listen in the \
             configuration file"
        ),
    };
    let wildcard = text.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified());
    ensure!(
        !wildcard,
        "{key} is {text:?}, which names no server: set advertise to the address that servers.txt has for \
         this server"
    );
    text.parse().with_context(|| format!("{key} is {text:?}"))
}

/// Where the server list came from.
enum Source {
    File(PathBuf, usize),
    /// There is no file, so the server is alone.
    Alone,
    /// The file lists only the founders of the cluster that this server joins.
    Joining,
    /// The file does not list this server. Holds the error message.
    Unlisted(String),
    /// The membership view in the server's own data.
    Data(View),
}

impl std::fmt::Display for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::File(path, 1) => write!(f, "the only one of {}", path.display()),
            Self::File(path, servers) => write!(f, "one of the {servers} of {}", path.display()),
            Self::Alone => write!(f, "alone on its ring (there is no {RING_FILE_DEFAULT} here)"),
            Self::Joining | Self::Unlisted(_) => write!(f, "alone on its ring"),
            Self::Data(view) => {
                let epoch = view.epoch;
                let servers = view.goal().servers.len();
                write!(f, "in a cluster of {servers} since epoch {epoch}")
            }
        }
    }
}

/// The server's data directory; `None` if it keeps its data in memory.
fn data_dir(name: &ServerName, settings: &Settings) -> Option<PathBuf> {
    match (&settings.store, &settings.config.data_dir) {
        (None, _) => None,
        (Some(_), Some(path)) => Some(path.clone()),
        (Some(_), None) => Some(Path::new(DATA_DIRS_DEFAULT).join(directory_name(name))),
    }
}

fn configured_ring<'a>(
    name: &ServerName,
    machine: &[ServerName],
    plan: &'a SinglePlan,
    config: &'a Config,
    data_dir: Option<&Path>,
) -> anyhow::Result<ConfiguredRing<'a>> {
    let mut seeds = plan.join.as_deref().or(config.join.as_deref());
    let (mut ring, mut source) = match (seeds, config.ring_file.as_deref()) {
        // A joining server learns the membership from its seeds.
        (Some(_), None) => (alone(name)?, Source::Alone),
        (Some(known), file) => match read_ring(name, file)? {
            (ring, _) if ring.position(name).is_none() => (alone(name)?, Source::Joining),
            listed => {
                // If the file lists this server, and its machine is among the seeds, it founds the cluster instead of
                // joining. So all servers can share their settings.
                if join::seeds(known)?.iter().any(|seed| machine.contains(seed)) {
                    seeds = None;
                }
                listed
            }
        },
        (None, file) => read_ring(name, file)?,
    };
    // The seeds are parsed now, so that a typo fails at once instead of being retried.
    seeds.map(join::seeds).transpose()?;
    if let Err(unlisted) = find(name, &ring, &source) {
        // A server that was added later has the membership in its data.
        if !data_dir.is_some_and(Path::is_dir) {
            return Err(unlisted);
        }
        ring = alone(name)?;
        source = Source::Unlisted(unlisted.to_string());
    }
    Ok(ConfiguredRing { servers: ring, source, seeds })
}

fn read_ring(name: &ServerName, file: Option<&Path>) -> anyhow::Result<(ServerList, Source)> {
    let path = file.unwrap_or(Path::new(RING_FILE_DEFAULT));
    match crate::small_file::read(path) {
        Ok(text) => {
            let list = servers::parse(&text, &path.display().to_string())?;
            for clash in list.zone_clashes() {
                tracing::warn!(
                    "{}: {clash}. If the cluster has data, leave the file as it is, and make them one zone with \
                     'dkvs-client cluster zone'",
                    path.display()
                );
            }
            let source = Source::File(path.into(), list.len());
            Ok((list, source))
        }
        Err(error) if error.kind() == ErrorKind::NotFound && file.is_none() => {
            Ok((alone(name)?, Source::Alone))
        }
        Err(error) => Err(error).with_context(|| format!("cannot read the ring file {}", path.display())),
    }
}

fn find(name: &ServerName, ring: &ServerList, source: &Source) -> anyhow::Result<ServerIndex> {
    ring.position(name).ok_or_else(|| {
        let file = match source {
            Source::File(path, _) => path.display().to_string(),
            Source::Alone | Source::Joining | Source::Unlisted(_) | Source::Data(_) => "the ring".into(),
        };
        let listed = remembered::listed(ring.iter().map(|entry| entry.name.to_string()));
        anyhow!(
            "server {name} is not listed in {file}, which lists {}: start one of those, \
             add the line \"{} COUNT\" to the file of every server, or name another file with --ring",
            listed.unwrap_or_default(),
            name.ring_text(),
        )
    })
}

fn check_values(pairs: &[(Bytes, Bytes)], value_len_max: usize) -> anyhow::Result<()> {
    for (key, value) in pairs {
        ensure!(
            value.len() <= value_len_max,
            "the value of key {} has {} bytes; value_len_max is {value_len_max} bytes",
            excerpt(key),
            value.len(),
        );
    }
    Ok(())
}

/// Where to listen, and what to tell the user if that port is taken.
async fn listen_address(name: &ServerName, config: &Config) -> anyhow::Result<(SocketAddr, &'static str)> {
    if let Some(listen) = &config.listen {
        let remedy = "choose another port with --listen, or with listen in the configuration file";
        return Ok((listen::address(listen).await?, remedy));
    }
    let found = listen::resolve_name(name).await;
    let address = found.context("without --listen IP:PORT, a server listens on the address of its name")?;
    Ok((address, "give another PORT"))
}

fn warn_if_unreachable(address: SocketAddr, ring: &Ring, name: &ServerName, addresses: &Addresses) {
    if address.ip().to_canonical().is_loopback() && has_other_machines(ring, name, addresses) {
        let port = address.port();
        tracing::warn!(
            %address,
            "listening on loopback only, so the other machines of the ring cannot reach this server: \
             start it with --listen 0.0.0.0:{port} --cluster-key FILE, or with listen = \"0.0.0.0:{port}\" and \
             cluster_key in the configuration file"
        );
    }
}

/// Whether the ring is known to have a server on a different machine from `name`.
fn has_other_machines(ring: &Ring, name: &ServerName, addresses: &Addresses) -> bool {
    let servers = ring.servers();
    servers.indices().any(|server| {
        let address = addresses.current(server);
        servers[server].name.host() != name.host()
            && address.is_ok_and(|address| !address.ip().to_canonical().is_loopback())
    })
}

/// Opens the server's data, and reads the view in it. If the data has no view, `servers` is recorded in its directory,
/// for the check at the next start.
async fn open_data(
    data_dir: Option<PathBuf>,
    name: &ServerName,
    servers: &ServerList,
    source: &Source,
    has_seeds: bool,
    settings: &Settings,
) -> anyhow::Result<(Data, Option<View>)> {
    let data = match (data_dir, &settings.store) {
        (Some(path), Some(store)) => Data::open(path, name.ring_text(), store.clone()).await?,
        _ => Data::Memory,
    };
    let view = data.view().await?;
    // Before the first membership change, a server list that differs from the recorded one is a mistake.
    if let Some(path) = data.path()
        && view.as_ref().is_none_or(|view| view.is_first_layout() && !has_seeds)
        && let Err(reason) = check_ring(path, name, servers, source)
    {
        data.close().await?;
        return Err(reason);
    }
    if view.is_none()
        && let Some(path) = data.path()
    {
        remembered::remember(path, servers)?;
    }
    Ok((data, view))
}

/// Refuses data that was written on another ring. Reads would look for its keys on other servers.
fn check_ring(data_dir: &Path, name: &ServerName, ring: &ServerList, source: &Source) -> anyhow::Result<()> {
    if let Source::Unlisted(reason) = source {
        bail!("{reason}");
    }
    let before = remembered::recall(data_dir)?;
    // If the old ring lacks this server, the directory belongs to another one. Opening it will report that.
    let before = before.filter(|before| before.position(name).is_some());
    let Some(difference) = before.and_then(|before| remembered::difference(&before, ring)) else {
        return Ok(());
    };
    let shown = data_dir.display();
    let mismatch = match source {
        Source::File(path, _) => {
            format!("{} differs from the list with which the data in {shown} was written", path.display())
        }
        Source::Joining => {
            format!("the ring file lacks {name}, but the data in {shown} belongs to a ring with it")
        }
        Source::Alone | Source::Unlisted(_) | Source::Data(_) => {
            format!(
                "there is no {RING_FILE_DEFAULT} here, but the data in {shown} belongs to a ring of several servers"
            )
        }
    };
    bail!(
        "{mismatch}: {difference}. With another list the keys would not be found, so the server did not start. \
         Restore the old list from {copy}. If you do not need the data, choose an empty directory with --data-dir",
        copy = data_dir.join(remembered::FILE).display(),
    )
}
