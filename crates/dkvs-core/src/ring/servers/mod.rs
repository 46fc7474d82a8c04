//! The list of servers, and its file `servers.txt`.
//!
//! Servers and clients each read their own copy of the file, and must agree on placement and on server numbers. So a
//! [`ServerList`] is sorted by name, and a [`ServerIndex`] refers to that order. Line order, spacing and comments do
//! not matter.
//!
//! ```text
//!   # servers.txt                 ServerList
//!   127.0.0.1  1236  3            0: 127.0.0.1 1234 1
//!   127.0.0.1  1234  1     ──>    1: 127.0.0.1 1235 2
//!   127.0.0.1  1235  2            2: 127.0.0.1 1236 3
//!   IP         PORT  COUNT [ZONE]     (COUNT = virtual nodes on the ring)
//! ```
//!
//! # The file
//! Each line has one server: `IP PORT COUNT` or `IP:PORT COUNT`, separated by spaces or tabs. A [`Zone`] may follow.
//! Empty lines are allowed, and so are comments, from `#` to the end of the line. Lines may end in CR LF or CR, and the
//! file may start with a byte order mark. An IP is an IPv4 address, an IPv6 address, or a host name. An IPv6 address
//! has brackets before `:PORT`, and only there. Anything else is an error that gives the line, the text found and the
//! allowed values. There are no warnings, because one misread line would send keys to the wrong servers.
//!
//! If one zone names a datacenter, all must. A line such as `copies eu=3 us=2` sets the number of copies for each
//! datacenter that it names.
//!
//! # Invariants
//! A list has 1..=[`SERVERS_MAX`] servers, no two with one name, each with 1..=[`NODES_PER_SERVER_MAX`] nodes and
//! all together at most [`NODES_MAX`]. It is sorted by name. Its text ([`Display`](fmt::Display)) is canonical:
//! equal lists have equal text, and [`parse`] reads it back.
//!
//! A list is immutable: a membership change makes a new one. [`RingId`](crate::ring::RingId)s reveal differing lists.

mod datacenters;
mod name;
#[cfg(test)]
mod tests;
mod zone;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Index;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use self::datacenters::COPIES_WORD;
pub use self::datacenters::{DATACENTERS_MAX, OwnCopies, parse_copies};
use self::name::excerpt;
pub use self::name::{Host, NameError, ServerName};
pub use self::zone::{Zone, ZoneClash};
use crate::text;

/// Most servers in one list. The ring's table then takes up to 64 MiB.
pub const SERVERS_MAX: usize = 512;

/// Most virtual nodes of one server: one for each partition. More could not spread its load any finer.
pub const NODES_PER_SERVER_MAX: u32 = 65_536;

/// Most virtual nodes of all servers together. Building a ring hashes and sorts all of them; this many take a
/// fraction of a second and 24 MiB. It leaves 2,048 for each of [`SERVERS_MAX`] servers.
pub const NODES_MAX: u32 = 1 << 20;

/// The file name that errors use for a list that is not from a file.
const LIST: &str = "server list";

const _: () = assert!(SERVERS_MAX < u16::MAX as usize, "every server must have a ServerIndex");
const _: () = assert!(NODES_PER_SERVER_MAX <= NODES_MAX, "one server must be able to use its own limit");

/// A server's index in its [`ServerList`], from 0. Valid only among rings with one [`RingId`](crate::ring::RingId).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ServerIndex(u16);

impl ServerIndex {
    /// The index with this number, unchecked. [`ServerList::get`] checks it.
    #[must_use]
    pub const fn new(number: u16) -> Self {
        Self(number)
    }

    /// The index as a `u16`.
    #[must_use]
    pub const fn number(self) -> u16 {
        self.0
    }

    /// The index as a `usize`.
    #[must_use]
    pub const fn as_usize(self) -> usize {
        self.0 as usize
    }
}

impl fmt::Display for ServerIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// One line of `servers.txt`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerEntry {
    /// The server's name.
    pub name: ServerName,
    /// COUNT: its virtual nodes. A server with twice the nodes of another gets about twice the keys.
    pub nodes: u32,
    /// The server's failure domain. A key's copies go to different zones where possible. A server without a zone is a
    /// zone of its own.
    pub zone: Option<Zone>,
}

impl ServerEntry {
    /// A server without a zone.
    #[must_use]
    pub fn new(name: ServerName, nodes: u32) -> Self {
        Self { name, nodes, zone: None }
    }
}

/// `IP PORT COUNT`, and the zone if there is one, without a line end.
impl fmt::Display for ServerEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.name.host(), self.name.port(), self.nodes)?;
        self.zone.iter().try_for_each(|zone| write!(f, " {zone}"))
    }
}

/// The servers of a cluster: never empty, without duplicates, within the limits, sorted by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerList {
    entries: Box<[ServerEntry]>,
    copies: OwnCopies,
}

impl ServerList {
    /// The list of these servers, in any order.
    ///
    /// # Errors
    /// The same as [`parse`] for a file with these lines. The error calls the file `server list`, and its
    /// line numbers are positions in the vector, from 1.
    pub fn new(entries: Vec<ServerEntry>) -> Result<Self, ServersError> {
        Draft::default().read((1..).zip(entries.into_iter().map(Ok)), LIST)
    }

    /// The servers of this list, plus those that only `old` has. One of the two lists may be without datacenters.
    pub(crate) fn union(&self, old: &Self) -> Result<Self, ServersError> {
        let leaving = old.iter().filter(|entry| self.position(&entry.name).is_none());
        let entries = (1..).zip(self.iter().chain(leaving).cloned().map(Ok));
        let all = Draft { is_union: true, ..Draft::default() }.read(entries, LIST)?;
        Ok(Self { copies: self.copies.clone(), ..all })
    }

    /// The servers by index, that is by name.
    pub fn iter(&self) -> std::slice::Iter<'_, ServerEntry> {
        self.entries.iter()
    }

    /// The index of every server, from 0.
    pub fn indices(&self) -> impl Iterator<Item = ServerIndex> + use<> {
        (0..=u16::MAX).map(ServerIndex).take(self.len())
    }

    /// How many servers there are, at least 1.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "a list is never empty")]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// The index of the server with this name, if it is listed.
    #[must_use]
    pub fn position(&self, name: &ServerName) -> Option<ServerIndex> {
        let position = self.entries.binary_search_by(|entry| entry.name.cmp(name)).ok()?;
        u16::try_from(position).ok().map(ServerIndex)
    }

    /// The server with this index, or `None` if it is out of range. Use it for an index from the network.
    #[must_use]
    pub fn get(&self, index: ServerIndex) -> Option<&ServerEntry> {
        self.entries.get(index.as_usize())
    }

    /// The pairs of zones whose names differ only by case. A list may have them, because making them one zone would
    /// move the keys of a cluster that runs with it.
    #[must_use]
    pub fn zone_clashes(&self) -> Vec<ZoneClash> {
        let mut zones: BTreeSet<Zone> = self.iter().filter_map(|entry| entry.zone.clone()).collect();
        // `eu/a` and `EU/c` clash too, as `eu/` and `EU/`.
        zones.extend(self.datacenters().into_iter().filter_map(|name| Zone::in_datacenter(name, None)));
        let pairs = zones.iter().flat_map(|first| zones.iter().map(move |second| (first, second)));
        pairs
            .filter(|(first, second)| first < second && first.as_str().eq_ignore_ascii_case(second.as_str()))
            .map(|(first, second)| ZoneClash(first.clone(), second.clone()))
            .collect()
    }
}

/// The server with this index. Panics if the index is not one of this list's.
impl Index<ServerIndex> for ServerList {
    type Output = ServerEntry;

    fn index(&self, index: ServerIndex) -> &ServerEntry {
        &self.entries[index.as_usize()]
    }
}

impl<'a> IntoIterator for &'a ServerList {
    type Item = &'a ServerEntry;
    type IntoIter = std::slice::Iter<'a, ServerEntry>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// A `servers.txt` in canonical form: one server a line, sorted by name.
impl fmt::Display for ServerList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.iter().try_for_each(|entry| writeln!(f, "{entry}"))?;
        let copies: Vec<_> = self.copies.iter().map(|(name, copies)| format!("{name}={copies}")).collect();
        if copies.is_empty() { Ok(()) } else { writeln!(f, "{COPIES_WORD} {}", copies.join(" ")) }
    }
}

/// Reads the text of a `servers.txt`. Errors call the file `file`.
///
/// # Errors
/// The first line that is not allowed, or a file without any server.
pub fn parse(text: &str, file: &str) -> Result<ServerList, ServersError> {
    let content = text::lines(text).map(|line| line.split('#').next().unwrap_or(line).trim());
    let numbered = (1..).zip(content).filter(|(_, content)| !content.is_empty());
    let (settings, servers): (Vec<_>, Vec<_>) = numbered.partition(|(_, content)| is_copies_line(content));
    let list = Draft::default()
        .read(servers.into_iter().map(|(line, content)| (line, parse_entry(content))), file)?;
    let words = settings.iter().flat_map(|(_, content)| content.split_whitespace().skip(1));
    let line = settings.last().map(|(line, _)| *line);
    let list = parse_copies(words).and_then(|copies| list.with_own_copies(copies));
    list.map_err(|fault| ServersError { file: file.to_owned(), line, fault })
}

/// Whether a line is the `copies` setting. A host may be called `copies` too, but then its next word is a port.
fn is_copies_line(line: &str) -> bool {
    let mut words = line.split_whitespace();
    let begins_so = words.next().is_some_and(|word| word.eq_ignore_ascii_case(COPIES_WORD));
    begins_so && words.next().is_some_and(|word| digits::<u16>(word).is_none())
}

/// Where and why a list of servers was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}{}: {fault}", line.map(|line| format!(" line {line}")).unwrap_or_default())]
pub struct ServersError {
    /// The file's name, as the caller gave it.
    pub file: String,
    /// The line, from 1; `None` if the error concerns the whole file.
    pub line: Option<usize>,
    /// The mistake.
    pub fault: ServersFault,
}

/// The possible mistakes in a list of servers.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServersFault {
    /// IP or PORT is not allowed.
    #[error(transparent)]
    Name(#[from] NameError),
    /// COUNT is not a number, or out of range.
    #[error("COUNT is {value:?}; allowed are whole numbers from 1 to {NODES_PER_SERVER_MAX}")]
    Count {
        /// The text found, shortened if it is long.
        value: String,
    },
    /// The line ends too early.
    #[error("{field} is missing in {content:?}; expected IP PORT COUNT")]
    Missing {
        /// The first field that is missing: `PORT` or `COUNT`.
        field: &'static str,
        /// The line without its comment, shortened if it is long.
        content: String,
    },
    /// The line is from a spreadsheet.
    #[error("{content:?} has commas or semicolons, like CSV; expected IP PORT COUNT, separated by spaces")]
    Csv {
        /// The line without its comment, shortened if it is long.
        content: String,
    },
    /// ZONE has characters that are not allowed, or is too long.
    #[error(
        "ZONE is {value:?}; allowed are 1 to 32 letters, digits, dots, hyphens and underscores, also after a \
         datacenter and a slash"
    )]
    Zone {
        /// The text found, shortened if it is long.
        value: String,
    },
    /// The line has another field after ZONE.
    #[error("surplus field {value:?} after ZONE; expected IP PORT COUNT [ZONE]")]
    Surplus {
        /// The fifth field, shortened if it is long.
        value: String,
    },
    /// A server is listed a second time.
    #[error("server {name} is already listed on line {first_line}; list each server once")]
    Duplicate {
        /// The server.
        name: ServerName,
        /// The line it was first listed on.
        first_line: usize,
    },
    /// The list has more than [`SERVERS_MAX`] servers.
    #[error("too many servers; allowed are {SERVERS_MAX}")]
    TooManyServers,
    /// The sum of all COUNTs is too large.
    #[error("COUNT is {nodes}, which makes {total} nodes in all; allowed are {NODES_MAX}")]
    TooManyNodes {
        /// This server's COUNT.
        nodes: u32,
        /// The sum of this and all earlier COUNTs.
        total: u32,
    },
    /// The file has only comments and empty lines.
    #[error("lists no server; expected at least one line IP PORT COUNT")]
    Empty,
    /// Only some servers are in a datacenter.
    #[error(
        "{name} is in no datacenter, and another server is in {datacenter}; give each a zone such as {datacenter}/ or \
         {datacenter}/rack-1"
    )]
    NoDatacenter {
        /// A server that is in no datacenter.
        name: ServerName,
        /// The datacenter of another server.
        datacenter: String,
    },
    /// The list has more than [`DATACENTERS_MAX`] datacenters.
    #[error("too many datacenters; allowed are {DATACENTERS_MAX}")]
    TooManyDatacenters,
    /// No server is in this datacenter.
    #[error("there is no datacenter {name:?}; {}", datacenters::advice(known))]
    UnknownDatacenter {
        /// The name, shortened if it is long.
        name: String,
        /// The datacenters of the list.
        known: Vec<String>,
    },
    /// A datacenter has fewer servers than copies, or no copy.
    #[error(
        "{datacenter} cannot keep {copies} copies of each key; allowed are 1 to {servers}, the number of its servers: \
         add servers there, or set its copies, as in `copies {datacenter}={servers}`"
    )]
    Copies {
        /// The datacenter's name.
        datacenter: String,
        /// The copies asked for.
        copies: usize,
        /// The number of servers in the datacenter.
        servers: usize,
    },
    /// A word in the `copies` line is not `DATACENTER=COPIES`, or repeats a datacenter.
    #[error("found {value:?}; expected DATACENTER=COPIES, once for each datacenter")]
    CopiesWord {
        /// The text found, shortened if it is long.
        value: String,
    },
}

fn parse_entry(content: &str) -> Result<ServerEntry, ServersFault> {
    if content.matches([',', ';']).count() >= 2 {
        return Err(ServersFault::Csv { content: excerpt(content) });
    }
    let mut fields = content.split_whitespace();
    let missing = |field| ServersFault::Missing { field, content: excerpt(content) };
    let ip = fields.next().ok_or_else(|| missing("IP"))?;
    // An IPv6 address has at least two colons.
    let has_port = ip.contains("]:") || ip.matches(':').count() == 1;
    let name = if has_port {
        ip.parse()
    } else {
        ServerName::from_fields(ip, fields.next().ok_or_else(|| missing("PORT"))?)
    };
    let count = fields.next().ok_or_else(|| missing("COUNT"))?;
    let zone = fields.next();
    if let Some(value) = fields.next() {
        return Err(ServersFault::Surplus { value: excerpt(value) });
    }
    let name = name?;
    let nodes = digits(count).ok_or_else(|| ServersFault::Count { value: excerpt(count) })?;
    let zone = zone.map(|zone| Zone::new(zone).ok_or_else(|| ServersFault::Zone { value: excerpt(zone) }));
    Ok(ServerEntry { name, nodes, zone: zone.transpose()? })
}

/// A number written in decimal digits only: the standard parser would also take `+7`.
fn digits<T: FromStr>(text: &str) -> Option<T> {
    if text.bytes().all(|byte| byte.is_ascii_digit()) { text.parse().ok() } else { None }
}

/// A list under construction. It checks the limits, and finds duplicates.
#[derive(Default)]
struct Draft {
    /// Each server, with the number of its line.
    servers: BTreeMap<ServerName, (usize, ServerEntry)>,
    nodes_total: u32,
    first: Option<ServerEntry>,
    datacenters: BTreeSet<String>,
    /// Whether the draft joins two lists. Each has passed the datacenter checks already, so those are skipped.
    is_union: bool,
}

impl Draft {
    fn read(
        mut self,
        entries: impl Iterator<Item = (usize, Result<ServerEntry, ServersFault>)>,
        file: &str,
    ) -> Result<ServerList, ServersError> {
        let error = |line, fault| ServersError { file: file.to_owned(), line, fault };
        for (line, entry) in entries {
            entry.and_then(|entry| self.add(line, entry)).map_err(|fault| error(Some(line), fault))?;
        }
        self.finish().ok_or_else(|| error(None, ServersFault::Empty))
    }

    fn add(&mut self, line: usize, entry: ServerEntry) -> Result<(), ServersFault> {
        if !self.is_union {
            let first = self.first.get_or_insert_with(|| entry.clone());
            datacenters::check_next(&entry, first, &mut self.datacenters)?;
        }
        let nodes = entry.nodes;
        if !(1..=NODES_PER_SERVER_MAX).contains(&nodes) {
            return Err(ServersFault::Count { value: nodes.to_string() });
        }
        if let Some(&(first_line, _)) = self.servers.get(&entry.name) {
            return Err(ServersFault::Duplicate { name: entry.name, first_line });
        }
        if self.servers.len() == SERVERS_MAX {
            return Err(ServersFault::TooManyServers);
        }
        let total = self.nodes_total + nodes;
        if total > NODES_MAX {
            return Err(ServersFault::TooManyNodes { nodes, total });
        }
        self.nodes_total = total;
        self.servers.insert(entry.name.clone(), (line, entry));
        Ok(())
    }

    /// The list, in the map's order; `None` if it would be empty.
    fn finish(self) -> Option<ServerList> {
        let entries = self.servers.into_values().map(|(_, entry)| entry);
        Some(ServerList { entries: entries.collect(), copies: OwnCopies::new() })
            .filter(|list| list.len() > 0)
    }
}
