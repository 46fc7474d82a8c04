//! `CLUSTER`: failover for clients that know only Redis Cluster.
//!
//! The cluster appears as one shard with all slots. Its master is the writer of database 0, which saves its clients a
//! hop. The other front ends that take clients are replicas. No server redirects: each takes every command. So front
//! ends that disagree about the master for a moment cost only speed.

use std::fmt::Write;

use bytes::Bytes;
use dkvs::ServerName;
use dkvs_resp::{Reply, SLOTS, key_slot};
use dkvs_transaction::failure::Failure;

use crate::address::Address;
use crate::commands::spec::Answer;
use crate::front_end::FrontEnd;
use crate::peers::Peer;
use crate::session::Session;

const LAST_SLOT: u16 = SLOTS - 1;

/// `CLUSTER SLOTS`
pub(crate) fn slots(session: &mut Session, _: &[Bytes]) -> Answer {
    let describe = |node: &Address| {
        let port = Reply::Integer(node.port.into());
        Reply::Array(vec![Reply::text(&node.host), port, Reply::text(node.id()), Reply::Map(Vec::new())])
    };
    let nodes = all_nodes(session)?;
    let range = slot_range().into_iter().chain(nodes.iter().map(describe));
    Ok(Reply::Array(vec![Reply::Array(range.collect())]))
}

/// `CLUSTER SHARDS`
pub(crate) fn shards(session: &mut Session, _: &[Bytes]) -> Answer {
    let port_name = if session.front_end().config.tls.is_some() { "tls-port" } else { "port" };
    let offset = replication_offset(session.front_end());
    let describe = |(index, node): (usize, &Address)| {
        Reply::fields([
            ("id", Reply::text(node.id())),
            (port_name, Reply::Integer(node.port.into())),
            ("ip", Reply::text(&node.host)),
            ("endpoint", Reply::text(&node.host)),
            ("role", Reply::text(if index == 0 { "master" } else { "replica" })),
            ("replication-offset", Reply::Integer(offset)),
            ("health", Reply::text("online")),
        ])
    };
    let nodes = Reply::Array(all_nodes(session)?.iter().enumerate().map(describe).collect());
    Ok(Reply::Array(vec![Reply::fields([("slots", Reply::Array(slot_range().into())), ("nodes", nodes)])]))
}

/// `CLUSTER NODES`
pub(crate) fn nodes(session: &mut Session, _: &[Bytes]) -> Answer {
    let nodes = all_nodes(session)?;
    let own = own_node(session);
    let mut text = String::new();
    for (index, node @ Address { host, port }) in nodes.iter().enumerate() {
        let myself = if *node == own { "myself," } else { "" };
        let role = if index == 0 {
            format!("master - 0 0 1 connected 0-{LAST_SLOT}")
        } else {
            format!("slave {} 0 0 1 connected", nodes[0].id())
        };
        writeln!(text, "{} {host}:{port}@0 {myself}{role}", node.id()).expect("a string takes any text");
    }
    Ok(Reply::Verbatim(text))
}

/// `CLUSTER INFO`
pub(crate) fn info(session: &mut Session, _: &[Bytes]) -> Answer {
    let text = format!(
        "cluster_state:ok cluster_slots_assigned:{SLOTS} cluster_slots_ok:{SLOTS} cluster_slots_pfail:0 \
         cluster_slots_fail:0 cluster_known_nodes:{} cluster_size:1 cluster_current_epoch:1 cluster_my_epoch:1 ",
        all_nodes(session)?.len()
    );
    Ok(Reply::Verbatim(text.replace(' ', "\r\n")))
}

/// `CLUSTER KEYSLOT key`
pub(crate) fn keyslot(session: &mut Session, arguments: &[Bytes]) -> Answer {
    check_enabled(session).map(|()| Reply::Integer(key_slot(&arguments[2]).into()))
}

/// `CLUSTER MYID`
pub(crate) fn myid(session: &mut Session, _: &[Bytes]) -> Answer {
    check_enabled(session).map(|()| Reply::text(own_node(session).id()))
}

/// `READONLY`
pub(crate) fn read_only(session: &mut Session, _: &[Bytes]) -> Answer {
    check_enabled(session).map(|()| Reply::OK)
}

/// The same at every node, because each reads the newest data. Cluster clients take 0 for a replica without data.
pub(super) fn replication_offset(front_end: &FrontEnd) -> i64 {
    front_end.config.is_cluster.into()
}

fn check_enabled(session: &Session) -> Result<(), Failure> {
    let disabled = Failure::fixed("ERR This instance has cluster support disabled");
    if session.front_end().config.is_cluster { Ok(()) } else { Err(disabled) }
}

/// This front end, as the others list it. A lone one takes the address that the client has reached, because the name of
/// its server may mean nothing to clients.
pub(super) fn own_node(session: &Session) -> Address {
    let front_end = session.front_end();
    let listens_everywhere = front_end.address.get().is_some_and(|address| address.host.is_empty());
    let mut node = session.client.announced.clone();
    if listens_everywhere
        && !front_end.peers.all().is_empty()
        && let Some(server) = front_end.cluster.driver().own_servers().first()
    {
        node.host = server.host().to_string();
    }
    node
}

/// The front ends that take clients, the master first. All front ends give them the same order.
fn all_nodes(session: &Session) -> Result<Vec<Address>, Failure> {
    check_enabled(session)?;
    let front_end = session.front_end();
    front_end.peers.discover();
    let transactions = &front_end.registers.transactions;
    let db = front_end.first_bundle();
    let address_of = |server: Option<ServerName>| front_end.peers.taking_clients(&server?)?.address;
    // While the database has no writer, all front ends name the one that would look after it.
    let on_duty = || address_of(transactions.other_on_duty(db).filter(|_| !transactions.is_writer(db)));
    let own = own_node(session);
    let writer = front_end.other_writer.lock().clone();
    let master = address_of(writer).or_else(on_duty).unwrap_or_else(|| own.clone());
    let others =
        front_end.peers.all().into_iter().filter(Peer::takes_clients).filter_map(|peer| peer.address);
    let mut nodes = Vec::from_iter([own].into_iter().chain(others));
    nodes.sort_by_cached_key(|node| (*node != master, node.host.clone(), node.port));
    Ok(nodes)
}

fn slot_range() -> [Reply; 2] {
    [Reply::Integer(0), Reply::Integer(LAST_SLOT.into())]
}
