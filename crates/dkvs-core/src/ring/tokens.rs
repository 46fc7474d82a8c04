//! The tokens of a layout's virtual nodes. A *token* is a node's position on the ring.

use std::fmt::Write as _;

use super::{Node, Position, ServerIndex};
use crate::ring::servers::{ServerEntry, ServerList};

/// The nodes of `members` in ring order, with their indices in `all`.
///
/// `known` has the nodes of another layout, and the list that their indices refer to. Servers that have the same COUNT
/// there keep their nodes, so a membership change hashes and sorts only the new ones.
pub(super) fn nodes_of(
    members: &ServerList,
    all: &ServerList,
    known: Option<(&[Node], &ServerList)>,
) -> Vec<Node> {
    let mut nodes = known.map_or_else(Vec::new, |(nodes, servers)| kept_nodes(nodes, servers, members, all));
    let mut has_nodes = vec![false; all.len()];
    for node in &nodes {
        has_nodes[node.server.as_usize()] = true;
    }
    for entry in members {
        let server = all.position(&entry.name).expect("the list has all servers");
        if !has_nodes[server.as_usize()] {
            nodes.extend(hashed_nodes(server, entry));
        }
    }
    // The stable sort merges runs that are in order already.
    nodes.sort();
    nodes
}

fn kept_nodes(nodes: &[Node], servers: &ServerList, members: &ServerList, all: &ServerList) -> Vec<Node> {
    let mut counts = vec![0; servers.len()];
    for node in nodes {
        counts[node.server.as_usize()] += 1;
    }
    let new_index = |(entry, count): (&ServerEntry, u32)| {
        members.position(&entry.name).filter(|&member| members[member].nodes == count)?;
        all.position(&entry.name)
    };
    let indices: Vec<_> = servers.iter().zip(counts).map(new_index).collect();
    let mut kept = Vec::with_capacity(members.iter().map(|entry| entry.nodes as usize).sum());
    kept.extend(
        nodes.iter().filter_map(|node| Some(Node { server: indices[node.server.as_usize()]?, ..*node })),
    );
    kept
}

/// The nodes of one server, at the hashes of `IP PORT i`.
fn hashed_nodes(server: ServerIndex, entry: &ServerEntry) -> impl Iterator<Item = Node> + use<> {
    let mut text = entry.name.ring_text() + " ";
    let stem = text.len();
    (1..=entry.nodes).map(move |i| {
        text.truncate(stem);
        write!(text, "{i}").expect("a String takes any text");
        Node { token: Position::of_key(text.as_bytes()), server }
    })
}
