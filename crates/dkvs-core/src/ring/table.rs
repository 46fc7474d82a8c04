//! The precomputed preference lists of all partitions.

use super::Node;
use crate::ring::position::{PARTITIONS, Partition};
use crate::ring::servers::{ServerIndex, ServerList};

/// The preference list of every partition. Partitions whose walks start at one node share a row.
#[derive(Clone)]
pub(super) struct Table {
    /// The row of each partition.
    rows: Box<[u16]>,
    /// The partitions that hold tokens, in order. The row changes after each of them.
    pub(super) ends: Box<[u16]>,
    /// The rows one after the other, each naming all servers.
    pub(super) lists: Box<[ServerIndex]>,
    pub(super) servers: usize,
}

impl Table {
    /// `nodes` in ring order, with at least one of each of the servers.
    pub(super) fn new(nodes: &[Node], servers: &ServerList) -> Self {
        let mut rows = vec![0; PARTITIONS];
        let mut lists = Vec::with_capacity(nodes.len().min(PARTITIONS) * servers.len());
        let mut list = walk(nodes, servers.len());
        let (mut row, zones) = (0, Zones::of(servers));
        // The walk from node 0 comes first and is row 0: it also serves the partitions after the last token.
        zones.spread(&list, &mut lists);
        for (i, node) in nodes.iter().enumerate().skip(1).rev() {
            move_to_front(&mut list, node.server);
            let (before, here) = (nodes[i - 1].token.partition(), node.token.partition());
            if before < here {
                row += 1;
                rows[usize::from(before.number()) + 1..=usize::from(here.number())].fill(row);
                zones.spread(&list, &mut lists);
            }
        }
        let ends = nodes.iter().map(|node| node.token.partition().number()).collect();
        Self { rows: rows.into(), ends, lists: lists.into(), servers: servers.len() }
    }

    fn row(&self, partition: u16) -> usize {
        self.rows[usize::from(partition)].into()
    }

    pub(super) fn list(&self, partition: Partition) -> &[ServerIndex] {
        let start = self.row(partition.number()) * self.servers;
        &self.lists[start..start + self.servers]
    }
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

/// The zones of a list of servers, as numbers.
struct Zones {
    /// For each server, the first server of its zone.
    firsts: Vec<usize>,
    /// Where each round of the walk begins in a preference list. That is the same in all lists.
    round_starts: Vec<usize>,
}

impl Zones {
    fn of(servers: &ServerList) -> Self {
        let first = |server: ServerIndex| {
            let zone = &servers[server].zone;
            servers
                .iter()
                .position(|other| zone.is_some() && other.zone == *zone)
                .unwrap_or(server.as_usize())
        };
        let firsts: Vec<usize> = servers.indices().map(first).collect();
        let mut sizes = vec![0; servers.len()];
        firsts.iter().for_each(|&zone| sizes[zone] += 1);
        let rounds = 0..sizes.iter().copied().max().unwrap_or(0);
        let round_starts =
            rounds.map(|round: usize| sizes.iter().map(|&size| round.min(size)).sum()).collect();
        Self { firsts, round_starts }
    }

    /// Appends the servers of a walk to `lists`: the first of each zone, then the second of each, and so on.
    fn spread(&self, walk: &[ServerIndex], lists: &mut Vec<ServerIndex>) {
        let start = lists.len();
        lists.extend_from_slice(walk);
        if self.round_starts.len() == 1 {
            return;
        }
        let (mut met, mut next) = (vec![0; walk.len()], self.round_starts.clone());
        for &server in walk {
            let round = &mut met[self.firsts[server.as_usize()]];
            lists[start + next[*round]] = server;
            next[*round] += 1;
            *round += 1;
        }
    }
}

fn move_to_front(list: &mut [ServerIndex], server: ServerIndex) {
    let place = list.iter().position(|&other| other == server).expect("the list names every server");
    list[..=place].rotate_right(1);
}
