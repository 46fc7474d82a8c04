//! The precomputed preference lists of all partitions.

use std::collections::BTreeMap;

use super::Node;
use crate::ring::position::{PARTITIONS, Partition};
use crate::ring::servers::{ServerIndex, ServerList};

/// The preference list of every partition. Partitions whose walks start at one node share a row.
#[derive(Clone)]
pub(super) struct Table {
    /// The row of each partition.
    rows: Box<[u16]>,
    /// The partitions that hold tokens, in order. The row changes after each of them.
    ends: Box<[u16]>,
    /// The rows one after the other, each naming all servers.
    pub(super) lists: Box<[ServerIndex]>,
    pub(super) servers: usize,
}

impl Table {
    /// `nodes` in ring order, with at least one of each of the servers.
    pub(super) fn new(nodes: &[Node], servers: &ServerList) -> Self {
        let mut rows = vec![0; PARTITIONS];
        let mut lists = Vec::new();
        let mut list = walk(nodes, servers.len());
        let mut row = 0;
        // The walk from node 0 comes first and is row 0: it also serves the partitions after the last token.
        lists.extend(over_zones(&list, servers));
        for (i, node) in nodes.iter().enumerate().skip(1).rev() {
            move_to_front(&mut list, node.server);
            let (before, here) = (nodes[i - 1].token.partition(), node.token.partition());
            if before < here {
                row += 1;
                rows[usize::from(before.number()) + 1..=usize::from(here.number())].fill(row);
                lists.extend(over_zones(&list, servers));
            }
        }
        let ends = nodes.iter().map(|node| node.token.partition().number()).collect();
        Self { rows: rows.into(), ends, lists: lists.into(), servers: servers.len() }
    }

    /// The last partition of the run with the same row that begins at `first`.
    pub(super) fn run_end(&self, first: u16) -> u16 {
        self.ends.get(self.ends.partition_point(|end| *end < first)).copied().unwrap_or(u16::MAX)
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

/// Reorders the servers: the first of each zone, then the second of each, and so on.
fn over_zones(list: &[ServerIndex], servers: &ServerList) -> Vec<ServerIndex> {
    let mut met = BTreeMap::new();
    let mut in_rounds: Vec<(usize, ServerIndex)> = Vec::with_capacity(list.len());
    for &server in list {
        let round = servers[server].zone.as_ref().map_or(0, |zone| {
            let count = met.entry(zone).or_insert(0);
            *count += 1;
            *count - 1
        });
        in_rounds.push((round, server));
    }
    in_rounds.sort_by_key(|(round, _)| *round);
    in_rounds.into_iter().map(|(_, server)| server).collect()
}

fn move_to_front(list: &mut [ServerIndex], server: ServerIndex) {
    let place = list.iter().position(|&other| other == server).expect("the list names every server");
    list[..=place].rotate_right(1);
}
