//! Membership messages, and the wire form of [`dkvs_core::membership::view`].

use dkvs_core::membership::paxos::Ballot;
use dkvs_core::membership::view::{DiskId, Layout, View};
use dkvs_core::ring::servers::{OwnCopies, ServerEntry, ServerList, ServerName, Zone};
use serde::{Deserialize, Serialize};

use crate::wire;

/// The wire form of a [`View`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewReport {
    /// Increases with each view.
    pub epoch: u64,
    /// The layout that holds all acknowledged writes.
    pub old: LayoutReport,
    /// The goal of a membership change.
    pub new: Option<LayoutReport>,
    /// The servers' disks; empty in epoch 0.
    #[serde(with = "wire::list")]
    pub disks: Vec<DiskReport>,
    /// Old servers whose disks are lost.
    #[serde(with = "wire::list")]
    pub lost: Vec<NameReport>,
    /// The newest protocol that all servers speak, and flags: see [`View::features`].
    pub protocol: u16,
}

/// The wire form of a [`Layout`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutReport {
    /// The default N.
    pub copies: u16,
    /// The servers.
    #[serde(with = "wire::list")]
    pub servers: Vec<RingServer>,
}

/// One line of `servers.txt`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingServer {
    /// IP address or host name.
    #[serde(with = "wire::text")]
    pub host: String,
    /// UDP and TCP port.
    pub port: u16,
    /// The server's number of virtual nodes.
    pub nodes: u32,
    /// The server's zone; empty if it has none. If its datacenter has its own number of copies, the zone carries that
    /// too: `us=2/rack-1`.
    #[serde(with = "wire::text")]
    pub zone: String,
}

/// The disk of a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskReport {
    /// `HOST:PORT`.
    #[serde(with = "wire::text")]
    pub server: String,
    /// The id of the server's data directory.
    pub disk: DiskId,
}

/// The name of a server, `HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameReport(#[serde(with = "wire::text")] pub String);

/// A server's view, and its progress in a membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// The view.
    pub view: ViewReport,
    /// The server's disk.
    pub disk: DiskId,
    /// Records and hints on the disk.
    pub entries: u64,
    /// Whether the old layout may end, as far as this server knows.
    pub is_done: bool,
    /// Partitions that anti-entropy has yet to sync with their new owners.
    pub left: u32,
    /// The newest protocol that the server speaks, and its mode of database 0: see
    /// [`dkvs_core::membership::view::Wish`].
    pub protocol: u16,
    /// Bytes of the server's records.
    pub bytes: u64,
    /// Bytes that the server can store before it refuses puts, if the kernel reports free space.
    pub free: Option<u64>,
}

/// A vote on the next view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VoteAnswer {
    /// The promise, and the view that was accepted before.
    Promised(Option<Box<(Ballot, ViewReport)>>),
    /// The view is accepted.
    Accepted,
    /// The acceptor has promised this higher ballot.
    TooLate(Ballot),
}

impl From<&View> for ViewReport {
    fn from(view: &View) -> Self {
        let disk =
            |(name, disk): (&ServerName, &DiskId)| DiskReport { server: name.to_string(), disk: *disk };
        Self {
            epoch: view.epoch,
            old: (&view.old).into(),
            new: view.new.as_ref().map(LayoutReport::from),
            disks: view.disks.iter().map(disk).collect(),
            lost: view.lost.iter().map(|name| NameReport(name.to_string())).collect(),
            protocol: view.protocol,
        }
    }
}

impl From<&Layout> for LayoutReport {
    fn from(Layout { copies, servers }: &Layout) -> Self {
        let zone =
            |zone: &Zone| match zone.datacenter().and_then(|name| servers.own_copies().get_key_value(name)) {
                Some((datacenter, copies)) => format!("{datacenter}={copies}/{}", zone.local_name()),
                None => zone.to_string(),
            };
        let server = |entry: &ServerEntry| RingServer {
            host: entry.name.host().to_string(),
            port: entry.name.port(),
            nodes: entry.nodes,
            zone: entry.zone.as_ref().map(zone).unwrap_or_default(),
        };
        let copies = u16::try_from(*copies).unwrap_or(u16::MAX);
        Self { copies, servers: servers.iter().map(server).collect() }
    }
}

/// The error says why the report is not a valid view.
impl TryFrom<&ViewReport> for View {
    type Error = String;

    fn try_from(report: &ViewReport) -> Result<Self, String> {
        let disk = |report: &DiskReport| Ok((name(&report.server)?, report.disk));
        Ok(Self {
            epoch: report.epoch,
            old: (&report.old).try_into()?,
            new: report.new.as_ref().map(Layout::try_from).transpose()?,
            disks: report.disks.iter().map(disk).collect::<Result<_, String>>()?,
            lost: report.lost.iter().map(|NameReport(lost)| name(lost)).collect::<Result<_, _>>()?,
            protocol: report.protocol,
        })
    }
}

impl TryFrom<&LayoutReport> for Layout {
    type Error = String;

    fn try_from(LayoutReport { copies, servers }: &LayoutReport) -> Result<Self, String> {
        let mut own = OwnCopies::new();
        let entry = |server: &RingServer| {
            let name = ServerName::new(&server.host, server.port).map_err(|error| error.to_string())?;
            let with_copies = server.zone.split_once('=').and_then(|(datacenter, rest)| {
                let (copies, zone) = rest.split_once('/')?;
                own.insert(datacenter.into(), copies.parse().ok()?);
                Zone::new(&format!("{datacenter}/{zone}"))
            });
            // An empty name stands for no zone.
            Ok(ServerEntry {
                name,
                nodes: server.nodes,
                zone: with_copies.or_else(|| Zone::new(&server.zone)),
            })
        };
        let entries = servers.iter().map(entry).collect::<Result<Vec<_>, String>>()?;
        let servers = ServerList::new(entries).map_err(|error| error.to_string())?;
        let servers = servers.with_own_copies(own).map_err(|fault| fault.to_string())?;
        Ok(Self { copies: (*copies).into(), servers })
    }
}

fn name(text: &str) -> Result<ServerName, String> {
    text.parse().map_err(|error: dkvs_core::ring::servers::NameError| error.to_string())
}
