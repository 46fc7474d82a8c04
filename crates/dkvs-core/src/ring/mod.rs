//! Partitioning: consistent hashing with virtual nodes, precomputed into a table.
//!
//! Every process must compute a key's owners locally, larger servers must get more keys, and a server that joins or
//! leaves must move only its own share. Consistent hashing does that (Karger et al. 1997, *Consistent Hashing and
//! Random Trees*): servers and keys are hashed onto a circle, and a key belongs to the first servers clockwise from it.
//! Virtual nodes even out the shares, and spread a failed server's load (DeCandia et al. 2007, *Dynamo*, §4.2).
//!
//! The *token* of a server's node `i`, in 1..=COUNT, is the SHA-1 of `IP PORT i`. A key's *walk* visits the tokens
//! clockwise from its hash. The distinct servers in the order of the walk are the key's *preference list*: the first N
//! are its owners, the rest its fallbacks.
//!
//! ```text
//!   token     25  48  60  83  96  128  170  188  224        a ring of 256, servers A to E
//!   server     A   B   C   B   A   D    A    E    C
//!                ^
//!                key at 32: meets B C (B) A D (A) E   ──>   preference list  B C A D E,  N = 4: B C A D
//! ```
//!
//! # Zones
//! Servers in one *zone* may fail together, so a key's copies go to different zones. The walk takes one server from
//! each zone, then a second from each, and so on. A server without a zone is a zone of its own, so the servers
//! of one machine get a zone when their cluster is founded or grows.
//!
//! ```text
//!   the walk meets     A  B  C  D  E         A and B are in zone 1, C and D in zone 2, E in none
//!   preference list    A  C  E  B  D
//! ```
//!
//! A zone may be in a [datacenter](datacenters), which has copies of its own.
//!
//! # Two layouts
//! During a membership change two layouts are in force ([`crate::membership::view`]), each with its own preference
//! lists. A [`ServerIndex`] refers to the union of their servers. Methods that use one layout use the new one, except
//! [`Ring::settled_owners`].
//!
//! # By partition
//! The walk starts at the first token in or after the key's partition. So all keys of a [`Partition`] share a
//! preference list, and Merkle trees, hints and transfers work per partition (Dynamo, §6.2: the tokens of strategy 1,
//! the equal partitions of strategy 3).
//!
//! # The table
//! Partitions whose walks start at the same node share a list, so there are at most 65,536 lists. The first
//! [`Ring::QUICK_OWNERS`] servers of each are computed when the ring is built, so a lookup is a hash and two array
//! reads. One *backward* pass finds them all: a node's list is the next node's list, with this node's server moved to
//! the front.
//!
//! ```text
//!   from 224 (C)   C A B D E
//!   from 188 (E)   E C A B D
//!   from 170 (A)   A E C B D
//!   from 128 (D)   D A E C B       and so on back to 25
//! ```
//!
//! # Invariants
//! - A ring is a function of its [`View`]: equal views give equal rings and [`RingId`]s on every machine.
//! - A preference list names each server of its layout once. The owners for N are a prefix of those for N + 1.
//! - A server that joins without a zone is inserted into the lists and changes nothing else in them.
//!
//! # Limits
//! - *Failures.* A server that is down keeps its place. The coordinator chooses its stand-in.
//! - *Several tokens in one partition.* The walk starts at the first of them, even for keys that hash past it. This
//!   only limits granularity: beyond some tens of thousands of nodes, more do not improve the balance.
//! - *Integrity.* SHA-1 places nodes and keys, no more (see [`crate::ring::position`]). The [`RingId`] is SHA-256.

pub mod datacenters;
pub mod groups;
mod id;
pub mod machines;
pub mod placement;
pub mod position;
pub mod servers;
mod shares;

mod table;
mod tokens;

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::OnceLock;

use self::datacenters::Datacenter;
use self::groups::Groups;
pub use self::id::RingId;
use self::table::Table;
use self::tokens::nodes_of;
use crate::membership::view::{FIRST_PROTOCOL, Features, Layout, View, is_enough};
pub use crate::ring::position::{PARTITIONS, Partition, Position};
pub use crate::ring::servers::ServerIndex;
use crate::ring::servers::{SERVERS_MAX, ServerList, ServersError};

const _: () =
    assert!(PARTITIONS * SERVERS_MAX * size_of::<ServerIndex>() <= 64 << 20, "a full table is 64 MiB");

/// A virtual node. Nodes sort by token, and by server index in the improbable case of a tie.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Node {
    /// The node's position on the ring.
    pub token: Position,
    /// The server that the node belongs to.
    pub server: ServerIndex,
}

/// The hash ring, with the preference list of every partition. Immutable; share it.
///
/// Each layout takes 128 KiB of memory, and 40 bytes a node: 1 MiB for 100 servers of 256 nodes. Once more than
/// [`Ring::QUICK_OWNERS`] servers of a list are asked for, each node takes 2 more bytes for each server, which makes 6
/// MiB.
#[derive(Clone)]
pub struct Ring {
    id: RingId,
    epoch: u64,
    servers: ServerList,
    /// One layout, or the old and the new one.
    layouts: Vec<Placed>,
    datacenters: Vec<String>,
    /// The number of each server's datacenter. Empty without datacenters.
    datacenter_of: Vec<Option<u8>>,
    features: Features,
    /// Registers with the same list of owners form a *group*. The groups are computed at their first use.
    groups: OnceLock<Groups>,
}

/// The preference lists of one layout.
#[derive(Clone)]
pub struct Placed {
    copies: usize,
    datacenters: Vec<Datacenter>,
    /// The layout's servers, if they are in datacenters. They are kept to rebuild the table, which then depends on the
    /// number of copies.
    listed: Option<ServerList>,
    table: Table,
    /// Servers that lost their disks. They stay in the lists, but count in no quorum.
    lost: Vec<ServerIndex>,
    /// For each server of the ring, whether it is in this layout and has not lost its disk.
    members: Vec<bool>,
}

impl Placed {
    /// `nodes` are in ring order. Their indices refer to `all`.
    fn new(layout: &Layout, nodes: Vec<Node>, all: &ServerList, lost: Vec<ServerIndex>) -> Self {
        let is_member = |server| layout.has(&all[server].name) && !lost.contains(&server);
        let members = all.indices().map(is_member).collect();
        let datacenters = layout.datacenters();
        let table = Table::new(nodes, &layout.servers, all, &datacenters);
        let listed = if datacenters.is_empty() { None } else { Some(layout.servers.clone()) };
        Self { copies: layout.all_copies(), datacenters, listed, table, lost, members }
    }

    /// Copies of a key in all datacenters together, unless a request asks for another number.
    #[must_use]
    pub fn copies(&self) -> usize {
        self.copies
    }

    /// How many servers the layout has.
    #[must_use]
    pub fn servers(&self) -> usize {
        self.table.servers
    }

    /// Whether `votes` of its servers suffice to decide the next view.
    #[must_use]
    pub fn is_decided_by(&self, votes: usize) -> bool {
        is_enough(votes, self.servers(), self.lost.len())
    }

    /// Whether the layout has this server, and the server has not lost its disk.
    #[must_use]
    pub fn has(&self, server: ServerIndex) -> bool {
        self.members.get(server.as_usize()) == Some(&true)
    }

    fn is_owner(&self, server: ServerIndex, partition: Partition) -> bool {
        self.owners(partition, self.copies).any(|owner| owner == server)
    }

    /// The servers that own this partition when keys have `n` copies, without those that lost their disks.
    pub fn owners(&self, partition: Partition, n: usize) -> impl Iterator<Item = ServerIndex> {
        self.table.first(partition, n).iter().copied().filter(|server| !self.lost.contains(server))
    }
}

impl Ring {
    /// This many servers of each preference list are precomputed. The rest are computed when they are first needed.
    pub const QUICK_OWNERS: usize = table::HEAD_LEN;

    /// The ring of these servers, each with as many nodes as its COUNT says.
    #[must_use]
    pub fn new(servers: ServerList) -> Self {
        Self::of_layout(Layout::new(servers))
    }

    /// The ring of one layout, in epoch 0.
    #[must_use]
    pub fn of_layout(layout: Layout) -> Self {
        let nodes = nodes_of(&layout.servers, &layout.servers, None);
        Self::of_sorted(RingId::of(&layout.servers, &[]), layout, nodes)
    }

    /// The ring of a view.
    ///
    /// # Errors
    /// When the old and the new servers together are too many.
    pub fn of(view: &View) -> Result<Self, ServersError> {
        Self::with_known_tokens(view, None)
    }

    /// The same as [`Ring::of`], but quicker for a view that follows this ring's: only new tokens are hashed.
    ///
    /// # Errors
    /// The same errors as [`Ring::of`].
    pub fn next(&self, view: &View) -> Result<Self, ServersError> {
        let has_hashed_tokens = self.epoch > 0 || self.first_id() == Some(self.id);
        if !has_hashed_tokens {
            // A view's tokens are hashes, so tokens that were given explicitly cannot be reused.
            return Self::with_known_tokens(view, None);
        }
        Self::with_known_tokens(view, Some(self))
    }

    fn with_known_tokens(view: &View, known: Option<&Self>) -> Result<Self, ServersError> {
        let servers = view.servers()?;
        let mut layouts: Vec<Placed> = Vec::new();
        for layout in std::iter::once(&view.old).chain(&view.new) {
            let old = layouts.first().map(|old| (&*old.table.nodes, &servers));
            let known = old.or(known.map(|ring| (ring.nodes(), &ring.servers)));
            let nodes = nodes_of(&layout.servers, &servers, known);
            let is_old = layouts.is_empty();
            // A lost server that is also in the new layout is there with a new disk.
            let lost = if is_old {
                view.lost.iter().filter_map(|name| servers.position(name)).collect()
            } else {
                Vec::new()
            };
            layouts.push(Placed::new(layout, nodes, &servers, lost));
        }
        let ring = Self::of_layouts(RingId::of_view(view), servers, layouts);
        Ok(Self { epoch: view.epoch, features: view.features(), ..ring })
    }

    /// A ring with explicit tokens, in any order: for examples, tests and other placement rules. Its id covers them.
    ///
    /// # Panics
    /// If a server's number of nodes differs from its COUNT, or a node belongs to no listed server.
    #[must_use]
    pub fn with_tokens(servers: ServerList, mut nodes: Vec<Node>) -> Self {
        let mut counts = vec![0; servers.len()];
        for node in &nodes {
            assert!(servers.get(node.server).is_some(), "{node:?} belongs to no server of the list");
            counts[node.server.as_usize()] += 1;
        }
        let listed = servers.iter().map(|entry| entry.nodes);
        assert!(
            listed.eq(counts.iter().copied()),
            "servers must have the nodes they list, but have {counts:?}"
        );
        nodes.sort_unstable();
        Self::of_sorted(RingId::of(&servers, &nodes), Layout::new(servers), nodes)
    }

    fn of_sorted(id: RingId, layout: Layout, nodes: Vec<Node>) -> Self {
        let placed = Placed::new(&layout, nodes, &layout.servers, Vec::new());
        Self::of_layouts(id, layout.servers, vec![placed])
    }

    /// A ring of epoch 0.
    fn of_layouts(id: RingId, servers: ServerList, layouts: Vec<Placed>) -> Self {
        let all = layouts.iter().flat_map(|layout| &layout.datacenters);
        let datacenters = Vec::from_iter(all.map(|it| it.name.clone()).collect::<BTreeSet<_>>());
        let features = Features(FIRST_PROTOCOL);
        let groups = OnceLock::new();
        let datacenter_of = Vec::new();
        let ring = Self { id, epoch: 0, servers, layouts, datacenters, datacenter_of, features, groups };
        if !ring.has_datacenters() {
            return ring;
        }
        let datacenter_of =
            ring.servers.iter().map(|entry| ring.datacenter_named(entry.datacenter()?)).collect();
        Self { datacenter_of, ..ring }
    }

    /// The same ring, with another number of copies. Datacenters that have their own number keep it.
    #[must_use]
    pub fn with_copies(mut self, copies: usize) -> Self {
        for placed in &mut self.layouts {
            placed.copies = copies;
            if let Some(servers) = placed.listed.take() {
                let nodes = placed.table.nodes.to_vec();
                let lost = placed.lost.clone();
                *placed = Placed::new(&Layout { copies, servers }, nodes, &self.servers, lost);
            }
        }
        Self { groups: OnceLock::new(), ..self }
    }

    /// The same ring, with another protocol and other [settings](Ring::features). In epoch 0 they are not part of its
    /// id.
    #[must_use]
    pub fn with_features(self, features: Features) -> Self {
        Self { features, ..self }
    }

    /// The protocol and the settings of the ring's view.
    #[must_use]
    pub fn features(&self) -> Features {
        self.features
    }

    /// The ring's digest. Rings with equal ids have equal preference lists.
    #[must_use]
    pub fn id(&self) -> RingId {
        self.id
    }

    /// The epoch of the ring's view.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The servers that a [`ServerIndex`] of this ring refers to.
    #[must_use]
    pub fn servers(&self) -> &ServerList {
        &self.servers
    }

    /// The layouts in force: one, or the old and the new one.
    #[must_use]
    pub fn layouts(&self) -> &[Placed] {
        &self.layouts
    }

    /// The layout that will be in force when a change has ended.
    fn goal(&self) -> &Placed {
        self.layouts.last().expect("a ring has a layout")
    }

    /// Copies of a key in all datacenters together, unless a request asks for another number.
    #[must_use]
    pub fn copies(&self) -> usize {
        self.goal().copies
    }

    /// Whether a membership change is under way.
    #[must_use]
    pub fn is_changing(&self) -> bool {
        self.layouts.len() > 1
    }

    /// Whether no key has had other owners yet, like [`View::is_first_layout`].
    #[must_use]
    pub fn is_first_layout(&self) -> bool {
        (self.epoch <= 1 || self.features.decode().has_first_layout) && !self.is_changing()
    }

    /// The id that this ring had in epoch 0, if it still has the first layout.
    #[must_use]
    pub fn first_id(&self) -> Option<RingId> {
        if !self.is_first_layout() {
            return None;
        }
        Some(RingId::of(&self.servers, &[]))
    }

    /// Whether a server is in all layouts, with the same disk.
    #[must_use]
    pub fn stays(&self, server: ServerIndex) -> bool {
        self.layouts.iter().all(|layout| layout.has(server))
    }

    /// Whether a server owns a key in one of the layouts, at its number of copies.
    #[must_use]
    pub fn owns(&self, server: ServerIndex, key: &[u8]) -> bool {
        self.owns_partition(server, || Partition::of_key(key))
    }

    /// Like [`Ring::owns`], but for a caller that has a cheaper way to the key's partition.
    pub fn owns_partition(&self, server: ServerIndex, partition: impl FnOnce() -> Partition) -> bool {
        // Servers of a small cluster own all keys, and need no hash.
        let owns_all = |layout: &Placed| layout.copies >= layout.servers() && layout.has(server);
        self.layouts.iter().any(owns_all) || {
            let partition = partition();
            self.layouts.iter().any(|layout| layout.is_owner(server, partition))
        }
    }

    /// The owners of a partition in all layouts, at their numbers of copies.
    #[must_use]
    pub fn all_owners(&self, partition: Partition) -> Vec<ServerIndex> {
        let mut owners = Vec::with_capacity(self.copies() + 1);
        for owner in self.layouts.iter().flat_map(|layout| layout.owners(partition, layout.copies)) {
            if !owners.contains(&owner) {
                owners.push(owner);
            }
        }
        owners
    }

    /// The maximal ranges of partitions with one preference list, in order, and their owners in all layouts.
    pub fn ranges_with_owners(&self) -> impl Iterator<Item = (RangeInclusive<u16>, Vec<ServerIndex>)> {
        self.ranges().map(|range| (range.clone(), self.all_owners(Partition::new(*range.start()))))
    }

    /// Those of the [ranges](Ring::ranges_with_owners) in which `server` is an owner.
    fn ranges_owned_by(
        &self,
        server: ServerIndex,
    ) -> impl Iterator<Item = (RangeInclusive<u16>, Vec<ServerIndex>)> {
        self.ranges().filter_map(move |range| {
            let first = Partition::new(*range.start());
            let owns = self.layouts.iter().any(|layout| layout.is_owner(server, first));
            if owns { Some((range, self.all_owners(first))) } else { None }
        })
    }

    /// The maximal ranges of partitions with one preference list, in order.
    fn ranges(&self) -> impl Iterator<Item = RangeInclusive<u16>> + use<> {
        let mut ends: Vec<_> = self.layouts.iter().flat_map(|layout| layout.table.ends()).collect();
        ends.push(u16::MAX);
        ends.sort();
        ends.dedup();
        let mut first = 0;
        ends.into_iter().map(move |last| std::mem::replace(&mut first, last.wrapping_add(1))..=last)
    }

    /// The owners of a partition in the old layout, which already hold its keys.
    #[must_use]
    pub fn settled_owners(&self, partition: Partition, n: usize) -> Vec<ServerIndex> {
        self.layouts[0].owners(partition, n).collect()
    }

    /// All nodes in ring order: by token, clockwise from 0.
    #[must_use]
    pub fn nodes(&self) -> &[Node] {
        &self.goal().table.nodes
    }

    /// The servers in the order in which they are preferred for this partition: the first n are its owners, the
    /// rest its fallbacks.
    #[must_use]
    pub fn preference_list(&self, partition: Partition) -> &[ServerIndex] {
        self.owners(partition, usize::MAX)
    }

    /// The first `n` servers of the preference list, or all if it is shorter.
    #[must_use]
    pub fn owners(&self, partition: Partition, n: usize) -> &[ServerIndex] {
        self.goal().table.first(partition, n)
    }

    /// The owners of a key when it is kept `n` times: one SHA-1 and two reads.
    #[must_use]
    pub fn owners_of_key(&self, key: &[u8], n: usize) -> &[ServerIndex] {
        self.owners(Partition::of_key(key), n)
    }
}

/// Omits the table, which has tens of thousands of rows.
impl fmt::Debug for Ring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let servers = self.servers.len();
        let nodes = self.nodes().len();
        write!(f, "Ring {{ id: {}, servers: {servers}, nodes: {nodes} }}", self.id)
    }
}
