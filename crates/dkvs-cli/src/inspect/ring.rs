//! `ring`: the virtual nodes of the ring, or the preference list of a key.

use bytes::Bytes;
use dkvs::{Partition, Position, Ring};
use serde::{Serialize, Serializer};

use crate::connect::{self, Cluster};
use crate::failure::Failure;
use crate::output::{Format, Output};

pub(super) fn nodes(ring: &Ring, out: &mut Output) -> Result<(), Failure> {
    match out.format() {
        Format::Text | Format::Raw => write_nodes(ring, out),
        Format::Json => {
            let id = ring.id();
            out.text(format_args!("{{\"ok\":true,\"ring\":\"{id}\",\"nodes\":"))?;
            out.json_part(&NodesJson(ring))?;
            out.text(format_args!("}}\n"))
        }
    }
}

pub(super) fn write_nodes(ring: &Ring, out: &mut Output) -> Result<(), Failure> {
    let servers = ring.servers();
    ring.nodes().iter().try_for_each(|node| {
        out.text(format_args!("{} ({})\n", node.token, servers[node.server].name.ring_text()))
    })
}

#[derive(Serialize)]
struct NodeJson {
    token: String,
    server: String,
}

/// The nodes as a JSON array. It is written node by node, because there may be a million.
pub(super) struct NodesJson<'a>(pub(super) &'a Ring);

impl Serialize for NodesJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let ring = self.0;
        serializer.collect_seq(ring.nodes().iter().map(|node| NodeJson {
            token: node.token.to_string(),
            server: ring.servers()[node.server].name.to_string(),
        }))
    }
}

#[derive(Serialize)]
struct KeyJson {
    ok: bool,
    position: String,
    partition: String,
    preference_list: Vec<PreferredJson>,
}

#[derive(Serialize)]
struct PreferredJson {
    server: String,
    role: &'static str,
}

pub(super) fn preference_list(cluster: &Cluster, key: &Bytes, out: &mut Output) -> Result<(), Failure> {
    let ring = cluster.client.ring();
    let position = Position::of_key(key);
    let partition = Partition::of_key(key);
    let preferred = ring.preference_list(partition).iter().enumerate().map(|(rank, &server)| PreferredJson {
        server: ring.servers()[server].name.to_string(),
        role: if rank < connect::copies(&cluster.client) { "owner" } else { "fallback" },
    });
    let preference_list: Vec<_> = preferred.collect();
    match out.format() {
        Format::Text | Format::Raw => {
            out.text(format_args!("position {position}, partition {partition}\n"))?;
            let row = |row: &PreferredJson| vec![row.server.clone(), row.role.to_owned()];
            out.rows(&preference_list.iter().map(row).collect::<Vec<_>>())
        }
        Format::Json => {
            let position = position.to_string();
            let partition = partition.to_string();
            out.json(&KeyJson { ok: true, position, partition, preference_list })
        }
    }
}
