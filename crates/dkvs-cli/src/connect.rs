//! Connects to the cluster: finds its ring, and checks the requested quorums against it.
//!
//! The ring comes from the first of these sources that exists: an option (`--servers` or `--connect`), an
//! environment variable (`DKVS_SERVERS` or `DKVS_CONNECT`), `servers.txt` in the working directory, the
//! server at [`CONNECT_DEFAULT`]. If that source is wrong, the client reports an error. It never falls back to the next
//! source, because that may describe another cluster.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use bytes::Bytes;
use dkvs::{
    Client, ClientConfig, Context, Durability, Get, Keys, MergingKey, OwnerReport, Put, Quorum, QuorumKind,
    ServerList, servers,
};
use dkvs_browse::Space;
use dkvs_bulk::terminal::{check_path, counted, note};
use dkvs_core::keyspace::Keyspace;
use dkvs_core::limits::RECORD_LEN_MAX;
use dkvs_core::numbering::QUORUM_KEYS;
use dkvs_core::ring::servers::{ServerEntry, ServerName};

use crate::args::Common;
use crate::credential;
use crate::failure::{Failure, READS_CROSS};

const SERVERS_TXT: &str = "servers.txt";

/// The first server of a local cluster listens here.
const CONNECT_DEFAULT: &str = "127.0.0.1:1234";

/// Longest servers file. The largest ring fits, with a comment on every line.
const SERVERS_LEN_MAX: u64 = 1 << 20;

/// A client, with the options of the command line applied.
pub(crate) struct Cluster {
    /// The client. It accepts the encoded names of items as keys, which is safe because the checks of arguments and
    /// files reject a plain key that looks like such a name.
    pub(crate) client: Client,
    durability: Durability,
}

impl Cluster {
    /// Finds the ring and checks the quorums against it.
    pub(crate) async fn open(common: &Common) -> Result<Self, Failure> {
        let mut client = connect(common, config_with_credential(common)?).await?;
        if let Some(name) = &common.datacenter {
            client.set_datacenter(name).await?;
        }
        if let Some(scope) = common.scope {
            client = client.in_scope(scope);
        }
        let reads_cross = client.ring().datacenters().len() > 1 && client.scope() != dkvs::Scope::Local;
        READS_CROSS.store(reads_cross, Ordering::Relaxed);
        Self::of(client, common)
    }

    /// Connects to one server as a cluster of its own, whatever ring it belongs to.
    pub(crate) async fn of_server(common: &Common, server: &ServerName) -> Result<Self, Failure> {
        let list = ServerList::new(vec![ServerEntry::new(server.clone(), 1)]).expect("one server is a list");
        Self::of(Client::with_servers(list, config_with_credential(common)?).await?, common)
    }

    fn of(client: Client, common: &Common) -> Result<Self, Failure> {
        client.quorum(common.n, common.r, common.w)?;
        let durability = common.durability.map(Durability::from).unwrap_or_default();
        Ok(Self { client: client.driver().with_item_names().into(), durability })
    }

    /// Opens the cluster for the database with this number, or for quorum keys if `db` is `None`.
    pub(crate) async fn open_for(common: &Common, db: Option<u8>) -> Result<(Self, Space), Failure> {
        let Some(number) = db.filter(|number| *number != QUORUM_KEYS) else {
            return Ok((Self::open(common).await?, Space::Keys));
        };
        let cluster = Self::open_ignoring_quorums(common).await?;
        let space = Space::numbered(&cluster.client, number).await?;
        Ok((cluster, space))
    }

    /// Opens the cluster, but ignores N, R and W, which apply only to reads and writes of quorum keys.
    pub(crate) async fn open_ignoring_quorums(common: &Common) -> Result<Self, Failure> {
        Self::open(&Common { n: None, r: None, w: None, ..common.clone() }).await
    }

    pub(crate) fn put(&self, key: &Bytes, value: Bytes) -> Put {
        self.client.put(key.clone(), value).durability(self.durability)
    }

    pub(crate) fn delete(&self, key: &Bytes) -> Put {
        self.client.delete(key.clone()).durability(self.durability)
    }

    pub(crate) fn get(&self, key: &Bytes) -> Get {
        self.client.get(key.clone())
    }

    /// A get that also returns a collection.
    pub(crate) fn get_any(&self, key: &Bytes) -> Get {
        Client::from(self.client.driver().with_collections()).get(key.clone())
    }

    pub(crate) fn merging(&self, key: &Bytes) -> MergingKey {
        self.client.merging(key.clone()).durability(self.durability)
    }
}

/// The number of copies of each key, in all datacenters together.
pub(crate) fn copies(client: &Client) -> usize {
    let ring = client.ring();
    if ring.datacenters().len() > 1 {
        return ring.copies();
    }
    client.quorum(None, None, None).map_or(1, Quorum::n)
}

impl From<Cluster> for dkvs_bulk::Cluster {
    fn from(Cluster { client, durability }: Cluster) -> Self {
        Self::new(client, durability)
    }
}

/// Adds the context from the command line, if any, to a put or delete.
pub(crate) fn with_context(put: Put, context: Option<&Context>) -> Put {
    match context {
        Some(context) => put.context(context),
        None => put,
    }
}

pub(crate) fn config(common: &Common) -> ClientConfig {
    let Common { n, r, w, timeout, .. } = *common;
    ClientConfig { n, r, w, timeout, sloppy: common.sloppy(), ..ClientConfig::default() }
}

/// The library's configuration, with the credential.
fn config_with_credential(common: &Common) -> Result<ClientConfig, Failure> {
    // A backup's values may be as long as its servers allowed, so the limit is left to the servers.
    let mut config = ClientConfig { value_len_max: RECORD_LEN_MAX, ..config(common) };
    if let Some(len_max) = common.answers_len_max {
        config.endpoint.stream_bytes_max = len_max;
    }
    if let Some(credential) = credential::find(common)? {
        config.endpoint.keys = Keys::client(credential);
    }
    Ok(config)
}

/// The role of this client's credential.
pub(crate) fn role(common: &Common) -> Result<dkvs::Role, Failure> {
    Ok(config_with_credential(common)?.endpoint.keys.own().role())
}

/// Fails if the credential is limited to some databases. `what` needs all of them.
pub(crate) fn require_all_databases(common: &Common, what: &str) -> Result<(), Failure> {
    let limit = config_with_credential(common)?.endpoint.keys.own().limit();
    limit.map_or(Ok(()), |limit| Err(Failure::NotChanged(limit.refusal(what))))
}

/// Fails if the credential's limit leaves out `space`. Otherwise every server would refuse, and appear to be down.
pub(crate) fn require_space(common: &Common, space: Space) -> Result<(), Failure> {
    let Some(limit) = config_with_credential(common)?.endpoint.keys.own().limit() else { return Ok(()) };
    let keyspace = match space {
        Space::Keys | Space::Items => Keyspace::Quorum,
        Space::Database(db) => Keyspace::stored(db),
    };
    if limit.allows(keyspace) { Ok(()) } else { Err(Failure::NotChanged(limit.refusal_of(keyspace))) }
}

/// Fails unless the credential has the role `admin`. Otherwise every server would refuse, and appear to be down.
pub(crate) fn require_admin(common: &Common) -> Result<(), Failure> {
    let role = role(common)?;
    if role >= dkvs::Role::Admin { Ok(()) } else { Err(Failure::NeedsAdmin(role)) }
}

/// Whether the servers were silent only because this client has a credential, and they have no key to check it.
pub(crate) async fn is_cluster_without_key(failure: &Failure, common: &Common) -> bool {
    let is_silence = matches!(failure, Failure::NobodyAnswered | Failure::NoRing { .. })
        || matches!(failure, Failure::Client(error) if is_about_ring(error));
    if !is_silence || !matches!(credential::find(common), Ok(Some(_))) {
        return false;
    }
    let Ok(client) = connect(common, config(common)).await else { return false };
    client.refresh().await.is_ok()
}

async fn connect(common: &Common, config: ClientConfig) -> Result<Client, Failure> {
    let source = Source::of(common)?;
    let client = match &source.ring {
        RingAt::File(file) => {
            let list = read_servers(file).map_err(|reason| source.wrong(&reason))?;
            Client::with_servers(list, config).await?
        }
        RingAt::Servers(servers) => match Client::connect_with(servers, config).await {
            Err(dkvs::Error::Usage(reason)) => return Err(source.wrong(&reason)),
            Err(dkvs::Error::Unavailable(report)) => {
                return Err(Failure::NoRing { named_by: source.named_by, report });
            }
            connected => connected?,
        },
    };
    if common.verbose {
        let ring = client.ring();
        note(&format!(
            "ring {} of {}, from {source}",
            ring.id(),
            counted(ring.servers().len() as u64, "server")
        ));
    }
    Ok(client)
}

/// The source of the ring.
#[derive(Debug)]
struct Source {
    /// The option or variable that names the source, if any.
    named_by: Option<&'static str>,
    ring: RingAt,
}

#[derive(Debug)]
enum RingAt {
    File(PathBuf),
    /// Servers that know the ring, separated by commas.
    Servers(String),
}

impl Source {
    fn of(common: &Common) -> Result<Self, Failure> {
        let options = [("--servers", common.servers.clone()), ("--connect", common.connect.clone())];
        let variables = ["DKVS_SERVERS", "DKVS_CONNECT"]
            .map(|name| (name, std::env::var_os(name).filter(|value| !value.is_empty())));
        for named in [options, variables] {
            let (named_by, ring) = match named {
                [(_, None), (_, None)] => continue,
                [(by_file, Some(file)), (_, None)] => (by_file, RingAt::File(file.into())),
                [(_, None), (by_servers, Some(servers))] => {
                    (by_servers, RingAt::Servers(servers.to_string_lossy().into_owned()))
                }
                [(by_file, Some(_)), (by_servers, Some(_))] => {
                    return Err(Failure::Usage(format!(
                        "{by_file} and {by_servers} cannot be used together"
                    )));
                }
            };
            return Ok(Self { named_by: Some(named_by), ring });
        }
        let ring = match Path::new(SERVERS_TXT).try_exists() {
            Ok(false) => RingAt::Servers(CONNECT_DEFAULT.into()),
            // If the check itself fails, reading the file will report why.
            Ok(true) | Err(_) => RingAt::File(SERVERS_TXT.into()),
        };
        Ok(Self { named_by: None, ring })
    }

    fn wrong(&self, reason: &str) -> Failure {
        let named_by = self.named_by.map(|name| format!("{name}: ")).unwrap_or_default();
        Failure::Usage(format!("{named_by}{reason}"))
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.ring {
            RingAt::File(file) => write!(f, "{}", file.display()),
            RingAt::Servers(servers) => f.write_str(servers),
        }
    }
}

/// Adds the ring's source to an error that a wrong ring may have caused.
pub(crate) fn with_source(failure: Failure, common: &Common) -> Failure {
    match (failure, Source::of(common)) {
        (Failure::Client(error), Ok(from)) if is_about_ring(&error) => {
            Failure::of_ring(error, &from.to_string())
        }
        (failure, _) => failure,
    }
}

fn is_about_ring(error: &dkvs::Error) -> bool {
    let (dkvs::Error::Unavailable(report) | dkvs::Error::Unknown(report)) = error else {
        return matches!(error, dkvs::Error::WrongRing { .. });
    };
    let is_silent = |(_, said): &(_, _)| *said == OwnerReport::TimedOut;
    report.kind == QuorumKind::Coordinator && report.owners.iter().all(is_silent)
}

pub(crate) fn read_servers(file: &Path) -> Result<ServerList, String> {
    let unreadable = |error: io::Error| format!("cannot read {}: {error}", file.display());
    check_path(file)?;
    let mut bytes = Vec::new();
    let opened = File::open(file).map_err(unreadable)?;
    opened.take(SERVERS_LEN_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > SERVERS_LEN_MAX {
        return Err(format!(
            "{} is not a list of servers: it has more than {SERVERS_LEN_MAX} bytes",
            file.display()
        ));
    }
    let text = dkvs_core::text::decode(&bytes).map_err(|error| unreadable(io::Error::other(error)))?;
    servers::parse(text, &file.display().to_string()).map_err(|error| error.to_string())
}
