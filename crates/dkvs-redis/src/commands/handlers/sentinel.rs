//! `SENTINEL`: failover for clients that know Redis Sentinel.
//!
//! Such a client has a list of sentinels, asks the first that answers for the master, and asks again when its
//! connection breaks. Each front end is a sentinel. It names the writer of database 0 as the master, which saves the
//! client a hop, or else itself: every server accepts writes. A front end that [drains](crate::peers::drain), that is,
//! sends its clients to other servers, never runs these handlers: it closes the connection, so that the client tries
//! the next sentinel.

use bytes::Bytes;
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;

use super::cluster::own_node;
use crate::address::Address;
use crate::commands::spec::Answer;
use crate::session::Session;

/// `SENTINEL GET-MASTER-ADDR-BY-NAME name`
pub(crate) fn master_address(session: &mut Session, arguments: &[Bytes]) -> Answer {
    if check_name(session, arguments).is_err() {
        return Ok(Reply::NullArray);
    }
    let Address { host, port } = master_of(session);
    Ok(Reply::Array(vec![Reply::text(host), Reply::text(port.to_string())]))
}

/// `SENTINEL MASTER name`
pub(crate) fn master(session: &mut Session, arguments: &[Bytes]) -> Answer {
    check_name(session, arguments).map(|()| describe_master(session))
}

/// `SENTINEL MASTERS`
pub(crate) fn masters(session: &mut Session, _: &[Bytes]) -> Answer {
    Ok(Reply::Array(vec![describe_master(session)]))
}

/// `SENTINEL SENTINELS name`: the other front ends that have ever answered, those of this datacenter first.
pub(crate) fn sentinels(session: &mut Session, arguments: &[Bytes]) -> Answer {
    check_name(session, arguments)?;
    session.front_end().peers.discover();
    let mut peers = session.front_end().peers.all();
    peers.sort_by_key(|peer| peer.is_far);
    let described = peers.into_iter().filter_map(|peer| {
        let flags = if peer.takes_clients() { "sentinel" } else { "s_down,sentinel,disconnected" };
        peer.address.map(|address| describe(&address.id(), &address, flags, &[]))
    });
    Ok(Reply::Array(described.collect()))
}

/// `SENTINEL REPLICAS name` and `SENTINEL SLAVES name`: there are only masters.
pub(crate) fn replicas(session: &mut Session, arguments: &[Bytes]) -> Answer {
    check_name(session, arguments).map(|()| Reply::Array(Vec::new()))
}

/// `SENTINEL MYID`
pub(crate) fn myid(session: &mut Session, _: &[Bytes]) -> Answer {
    Ok(Reply::text(session.client.announced.id()))
}

fn check_name(session: &Session, arguments: &[Bytes]) -> Result<(), Failure> {
    let is_known = arguments[2] == session.front_end().config.master_name;
    if is_known { Ok(()) } else { Err(Failure::fixed("ERR No such master with that name")) }
}

fn master_of(session: &Session) -> Address {
    let front_end = session.front_end();
    let own = &session.client.announced;
    // A client that knows this front end by another address than its peers do may not reach theirs.
    let writer = front_end.other_writer.lock().clone().filter(|_| own_node(session) == *own);
    let peer = writer.and_then(|writer| front_end.peers.taking_clients(&writer)).filter(|peer| !peer.is_far);
    peer.and_then(|peer| peer.address).unwrap_or_else(|| own.clone())
}

fn describe_master(session: &Session) -> Reply {
    let front_end = session.front_end();
    let others = front_end.peers.all().iter().filter(|peer| peer.address.is_some()).count();
    let more = [
        ("role-reported", "master"),
        ("config-epoch", "0"),
        ("num-slaves", "0"),
        ("num-other-sentinels", &others.to_string()),
        ("quorum", "1"),
    ];
    describe(&front_end.config.master_name, &master_of(session), "master", &more)
}

fn describe(name: &str, address: &Address, flags: &str, more: &[(&str, &str)]) -> Reply {
    let port = address.port.to_string();
    let id = address.id();
    let fields = [("name", name), ("ip", &address.host), ("port", &port), ("runid", &id), ("flags", flags)];
    Reply::fields(fields.iter().chain(more).map(|(name, value)| (*name, Reply::text(*value))))
}
