//! The precomputed preference lists of all partitions. A partition's *walk* visits the virtual nodes clockwise from it,
//! and its list has the servers in that order, rearranged by zones and datacenters.

use std::cmp::Reverse;
use std::sync::OnceLock;

use super::Node;
use super::datacenters::Datacenter;
use crate::ring::position::{PARTITIONS, Partition};
use crate::ring::servers::{DATACENTERS_MAX, ServerIndex, ServerList};

/// This many servers of each preference list are computed with the ring. Few requests need more.
pub(super) const HEAD_LEN: usize = 8;

/// The preference list of every partition. Partitions whose walks start at one node share a row.
#[derive(Clone)]
pub(super) struct Table {
    /// The virtual nodes, in ring order.
    pub(super) nodes: Box<[Node]>,
    zones: Zones,
    /// The row of each partition.
    rows: Box<[u16]>,
    /// The *head* of each row: its first `head_len` servers.
    heads: Box<[ServerIndex]>,
    head_len: usize,
    /// All servers of each row, computed at the first use.
    lists: OnceLock<Box<[ServerIndex]>>,
    pub(super) servers: usize,
}

impl Table {
    /// Builds the table. `nodes` are in ring order, with at least one for each of the `members`. Their indices refer to
    /// `all`.
    pub(super) fn new(
        nodes: Vec<Node>,
        members: &ServerList,
        all: &ServerList,
        datacenters: &[Datacenter],
    ) -> Self {
        let mut rows = vec![0; PARTITIONS];
        // Row 0 is the walk from node 0. It also serves the partitions after the last token.
        let starts = nodes.windows(2).rev().filter(|pair| starts_row(pair));
        for (pair, row) in starts.zip(1..=u16::MAX) {
            let [before, here] = [&pair[0], &pair[1]].map(|node| node.token.partition().number());
            rows[usize::from(before) + 1..=usize::from(here)].fill(row);
        }
        let zones = Zones::of(members, all, datacenters);
        let head_len = HEAD_LEN.max(zones.copies.iter().sum::<usize>() + 1).min(members.len());
        let heads = lists(&nodes, &zones, head_len);
        Self {
            nodes: nodes.into(),
            zones,
            rows: rows.into(),
            heads,
            head_len,
            lists: OnceLock::new(),
            servers: members.len(),
        }
    }

    /// The first `n` servers of a partition's list, or all if it is shorter.
    pub(super) fn first(&self, partition: Partition, n: usize) -> &[ServerIndex] {
        let n = n.min(self.servers);
        let (rows, row_len) = if n <= self.head_len {
            (&self.heads, self.head_len)
        } else {
            (self.lists.get_or_init(|| lists(&self.nodes, &self.zones, self.servers)), self.servers)
        };
        let row = usize::from(self.rows[usize::from(partition.number())]);
        &rows[row * row_len..][..n]
    }

    /// The position of a member's datacenter among those of the layout.
    pub(super) fn datacenter_of(&self, server: ServerIndex) -> usize {
        self.zones.datacenters[server.as_usize()]
    }

    /// The partitions that hold tokens, in order. The row changes after each of them.
    pub(super) fn ends(&self) -> impl Iterator<Item = u16> {
        self.nodes.iter().map(|node| node.token.partition().number())
    }
}

/// Whether the second of two adjacent nodes is the first of its partition.
fn starts_row(pair: &[Node]) -> bool {
    pair[0].token.partition() < pair[1].token.partition()
}

/// The first `len` servers of each row.
fn lists(nodes: &[Node], zones: &Zones, len: usize) -> Box<[ServerIndex]> {
    let mut lists = Vec::with_capacity(nodes.len().min(PARTITIONS) * len);
    let mut list = walk(nodes, zones.firsts.len());
    zones.arrange(&list, len, &mut lists);
    for pair in nodes.windows(2).rev() {
        move_to_front(&mut list, pair[1].server);
        if starts_row(pair) {
            zones.arrange(&list, len, &mut lists);
        }
    }
    lists.into()
}

/// The servers, in the order of their first nodes.
fn walk(nodes: &[Node], servers: usize) -> Vec<ServerIndex> {
    let mut list = Vec::with_capacity(servers);
    let mut met = vec![false; servers];
    for node in nodes {
        if !std::mem::replace(&mut met[node.server.as_usize()], true) {
            list.push(node.server);
        }
    }
    list
}

/// The zones of a layout's servers, as numbers.
#[derive(Clone)]
struct Zones {
    /// For each server of the ring, the first member of its zone.
    firsts: Vec<usize>,
    /// Where each pass begins in a preference list: pass `i` takes the `i`-th server of each zone. The positions are
    /// the same in all lists.
    pass_starts: Vec<usize>,
    /// For each server of the ring, the position of its datacenter.
    datacenters: Vec<usize>,
    /// The copies of each datacenter.
    copies: Vec<usize>,
}

impl Zones {
    fn of(members: &ServerList, all: &ServerList, named: &[Datacenter]) -> Self {
        let mut firsts = vec![0; all.len()];
        let mut datacenters = vec![0; all.len()];
        let mut sizes = vec![0; members.len()];
        for (index, entry) in members.iter().enumerate() {
            let is_shared = entry.zone.as_ref().is_some_and(|zone| !zone.local_name().is_empty());
            let first =
                members.iter().position(|other| is_shared && other.zone == entry.zone).unwrap_or(index);
            let server = all.position(&entry.name).expect("the list has all servers").as_usize();
            firsts[server] = first;
            datacenters[server] =
                named.iter().position(|it| entry.datacenter() == Some(&it.name)).unwrap_or(0);
            sizes[first] += 1;
        }
        let passes = 0..sizes.iter().copied().max().unwrap_or(0);
        let pass_starts = passes.map(|pass: usize| sizes.iter().map(|&size| pass.min(size)).sum()).collect();
        Self { firsts, pass_starts, datacenters, copies: named.iter().map(|it| it.copies).collect() }
    }

    /// Appends the first `len` servers of a walk's preference list to `lists`.
    fn arrange(&self, walk: &[ServerIndex], len: usize, lists: &mut Vec<ServerIndex>) {
        if self.copies.len() < 2 {
            return self.spread(walk, len, lists);
        }
        let mut spread = Vec::with_capacity(walk.len());
        self.spread(walk, walk.len(), &mut spread);
        let start = lists.len();
        // The first servers of each datacenter are its owners. They move to `lists`, and the rest follow them.
        let mut met = [0; DATACENTERS_MAX];
        spread.retain(|&server| {
            let datacenter = self.datacenters[server.as_usize()];
            met[datacenter] += 1;
            let is_owner = met[datacenter] <= self.copies[datacenter];
            if is_owner {
                lists.push(server);
            }
            !is_owner
        });
        lists[start..].sort_by_key(|server| Reverse(self.copies[self.datacenters[server.as_usize()]]));
        lists.extend_from_slice(&spread[..len - (lists.len() - start)]);
    }

    /// Appends `len` servers of a walk to `lists`: the first of each zone, then the second of each, and so on.
    fn spread(&self, walk: &[ServerIndex], len: usize, lists: &mut Vec<ServerIndex>) {
        let start = lists.len();
        lists.extend_from_slice(&walk[..len]);
        // If each zone has only one server, the walk is in order already.
        if self.pass_starts.len() == 1 {
            return;
        }
        let mut met = vec![0; walk.len()];
        let mut next = self.pass_starts.clone();
        let placed = walk.iter().map(|&server| {
            let pass = &mut met[self.firsts[server.as_usize()]];
            let index = next[*pass];
            next[*pass] += 1;
            *pass += 1;
            (index, server)
        });
        for (index, server) in placed.filter(|(index, _)| *index < len).take(len) {
            lists[start + index] = server;
        }
    }
}

fn move_to_front(list: &mut [ServerIndex], server: ServerIndex) {
    let index = list.iter().position(|&other| other == server).expect("the list names every server");
    list[..=index].rotate_right(1);
}
