//! Finds the servers and databases that have the keys of a Redis.
//!
//! A node of a Redis Cluster has only the keys of its slots, so all masters are scanned. A key that migrates between
//! them could be missed, so the slots must be the same before and after.

use std::net::IpAddr;

use dkvs_resp::Reply;

use super::connection::{Redis, RedisServer};
use super::info::Info;
use super::peer::{MOVING, STALE, error_in, failed};
use super::url::RedisUrl;
use crate::error::Error;

/// Slots of a Redis Cluster.
const SLOTS: u32 = 16_384;

/// The most databases that are tried with `SELECT` if a server does not list them.
const DATABASES_TRIED: i64 = 1_024;

/// The servers that together have all keys.
pub(super) struct Topology {
    seed: RedisServer,
    /// `None` for a single server.
    masters: Option<Vec<Master>>,
}

/// A master of a Redis Cluster.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Master {
    slots: Vec<(u32, u32)>,
    id: String,
    /// Whether this is the node that answered `CLUSTER NODES`.
    is_myself: bool,
    /// The host and port that it announces. A node that has never met another one has no host.
    address: (String, u16),
}

impl Topology {
    pub(super) async fn find(seed: &RedisServer) -> Result<Self, Error> {
        let redis = seed.connect().await?;
        let topology = Self { seed: seed.clone(), masters: masters(&redis).await? };
        if !topology.is_cluster() {
            check_standalone(&redis).await?;
        }
        drop(redis);
        topology.check_slots().await?;
        Ok(topology)
    }

    pub(super) fn is_cluster(&self) -> bool {
        self.masters.is_some()
    }

    /// The number of servers.
    pub(super) fn servers(&self) -> usize {
        self.masters.as_ref().map_or(1, Vec::len)
    }

    /// The slots of each master.
    pub(super) fn slots(&self) -> Vec<Vec<(u32, u32)>> {
        self.masters.iter().flatten().map(|master| master.slots.clone()).collect()
    }

    /// Connects to the server with this index. A master's id is verified, because a load balancer's address may lead to
    /// any node.
    pub(super) async fn connect(&self, server: usize) -> Result<Redis, Error> {
        let Some(ours) = &self.masters else { return self.seed.connect().await };
        let Master { id, is_myself, address: (host, port), .. } = &ours[server];
        let mut candidates = Vec::new();
        if *is_myself {
            // The seed is the node that the user's URL names. Behind NAT, the address that it announces may not reach
            // it.
            candidates.push(self.seed.clone());
        }
        if !host.is_empty() {
            candidates.push(self.seed.at(host, *port));
        }
        for candidate in candidates {
            let redis = candidate.connect().await?;
            let theirs = masters(&redis).await?.unwrap_or_default();
            // Every master is asked for the slots, because only the two ends of a migration know of it.
            if !theirs.iter().map(|master| &master.slots).eq(ours.iter().map(|master| &master.slots)) {
                return Err(redis.peer.failed(MOVING));
            }
            if theirs.iter().any(|master| master.is_myself && master.id == *id) {
                return Ok(redis);
            }
        }
        let reason = format!(
            "another node answers at {host}:{port} than its master {id}, so keys would be missed. Each master needs an \
             address of its own; after a failover, import again"
        );
        Err(failed(&self.seed.url, &reason))
    }

    /// Fails if a slot has moved, or is moving.
    pub(super) async fn check_slots(&self) -> Result<(), Error> {
        for server in 0..self.masters.as_ref().map_or(0, Vec::len) {
            self.connect(server).await?;
        }
        Ok(())
    }
}

/// The databases that have keys. Before and afterwards, database 0 is selected.
pub(super) async fn databases(redis: &Redis, info: &Info) -> Result<Vec<i64>, Error> {
    let mut databases = Vec::from_iter(info.databases());
    if !databases.is_empty() {
        return Ok(databases);
    }
    // There is no key, or `INFO` does not list them.
    let select = async |database: i64| redis.reply_to(&[b"SELECT", database.to_string().as_bytes()]).await;
    for database in 0..DATABASES_TRIED {
        if database > 0 && select(database).await? != Reply::OK {
            break;
        }
        if redis.size().await? != Some(0) {
            databases.push(database);
        }
    }
    select(0).await?;
    Ok(databases)
}

/// The masters of the server's cluster, in the order of their slots. `None` if it reports no cluster.
async fn masters(redis: &Redis) -> Result<Option<Vec<Master>>, Error> {
    let nodes = redis.text_if_allowed(&[b"CLUSTER", b"NODES"]).await?;
    nodes
        .map(|nodes| masters_in(&nodes, &redis.peer.url).map_err(|reason| redis.peer.failed(&reason)))
        .transpose()
}

/// Reads the reply to `CLUSTER NODES` from the node at `url`.
fn masters_in(nodes: &str, url: &RedisUrl) -> Result<Vec<Master>, String> {
    let mut masters = Vec::new();
    for line in nodes.lines() {
        let fields: Vec<&str> = line.split_whitespace().collect();
        // Only masters have slots.
        let [id, address, flags, _, _, _, _, _, ranges @ ..] = &fields[..] else { continue };
        if ranges.iter().any(|range| range.starts_with('[')) {
            return Err(MOVING.into());
        }
        let range = |range: &&str| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            Some((first.parse::<u16>().ok()?.into(), last.parse::<u16>().ok()?.into()))
        };
        let master = || {
            let slots = ranges.iter().map(range).collect::<Option<_>>()?;
            let (host, port) = host_and_port(address, url)?;
            Some(Master {
                slots,
                id: (*id).into(),
                is_myself: flags.contains("myself"),
                address: (host.into(), port),
            })
        };
        if !ranges.is_empty() {
            masters.push(master().ok_or_else(|| format!("CLUSTER NODES has the unknown line {line:?}"))?);
        }
    }
    masters.sort_unstable();
    let ranges = masters.iter().flat_map(|master| &master.slots);
    let served: u64 = ranges.map(|&(first, last)| u64::from((last + 1).saturating_sub(first))).sum();
    if served != u64::from(SLOTS) {
        return Err(format!(
            "the masters of this Redis Cluster have {served} of {SLOTS} slots: see redis-cli --cluster check"
        ));
    }
    Ok(masters)
}

/// Parses `IP:PORT@BUS[,HOSTNAME]`. Prefers the host name if the seed is reached by name over TLS, because the other
/// certificates are then for names too.
fn host_and_port<'a>(address: &'a str, seed: &RedisUrl) -> Option<(&'a str, u16)> {
    let (ip, port) = address.split('@').next()?.rsplit_once(':')?;
    let wants_name = seed.is_tls && seed.host.parse::<IpAddr>().is_err();
    let name = address.split(',').nth(1).filter(|name| wants_name && !name.is_empty());
    Some((name.unwrap_or(ip), port.parse().ok()?))
}

/// Checks that a server which reports no cluster has all keys. It may leave database 1 selected.
async fn check_standalone(redis: &Redis) -> Result<(), Error> {
    let info = redis.text_if_allowed(&[b"INFO"]).await?.unwrap_or_default();
    // A user without INFO and CLUSTER can still recognize a cluster by its reply to SELECT.
    let refusal = error_in(&redis.reply_to(&[b"SELECT", b"1"]).await?).unwrap_or_default();
    if info.contains("cluster_enabled:1") || refusal.contains("cluster mode") {
        let reason = "it is one node of a Redis Cluster: allow this user CLUSTER NODES, to find the others";
        return Err(redis.peer.failed(reason));
    }
    if info.contains("master_link_status:down") {
        return Err(redis.peer.failed(STALE));
    }
    if info.contains("_mode:sentinel") {
        let reason =
            "it is a Sentinel, which has no keys: SENTINEL GET-MASTER-ADDR-BY-NAME tells the address to use";
        return Err(redis.peer.failed(reason));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_master_is_called_by_its_name_only_where_a_certificate_needs_it() {
        for (seed, address, host) in [
            ("rediss://a.example", "10.0.0.2:7000@17000,b.example,shard-id=1", "b.example"),
            ("rediss://a.example", "10.0.0.2:7000@17000,,shard-id=1", "10.0.0.2"),
            ("rediss://10.0.0.1", "10.0.0.2:7000@17000,b.example", "10.0.0.2"),
            ("redis://a.example", "::1:7000@17000,b.example", "::1"),
        ] {
            assert_eq!(
                host_and_port(address, &RedisUrl::read(seed).unwrap()),
                Some((host, 7000)),
                "{address}"
            );
        }
    }
}
