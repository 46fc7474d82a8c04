//! Proves that a replica is current.
//!
//! A replica calls its link to the master up for a minute after that has stalled, so its own word proves nothing. The
//! master is asked for its place in the replication stream, and the replica must then reach that place.

use std::collections::HashMap;

use dkvs_resp::Reply;

use super::connection::Redis;
use super::info::Info;
use crate::error::Error;

/// The longest chain of replicas of replicas.
const HOPS_MAX: usize = 8;

/// The server at the top of a replica's chain.
pub(super) struct Master {
    redis: Redis,
    /// Its last reply to `INFO`.
    pub(super) info: Info,
}

/// Fails for a replica that does not tell its master, because it denies `INFO`.
pub(super) async fn check_role(redis: &Redis, info: &Info) -> Result<(), Error> {
    if info.text("role").is_some() {
        return Ok(());
    }
    let hello = redis.reply_to(&[b"HELLO", b"2"]).await?;
    let role = redis.peer.parse::<HashMap<String, Reply>>(hello).ok().and_then(|mut it| it.remove("role"));
    if role == Some(Reply::text("replica")) {
        return Err(redis.peer.failed("it is a replica: use its master, or allow this user INFO"));
    }
    Ok(())
}

/// The address of a replica's master, for messages.
pub(super) fn master_of(replica: &Info) -> String {
    format!("{}:{}", replica.text("master_host").unwrap_or("?"), replica.text("master_port").unwrap_or("?"))
}

impl Master {
    /// Asks the `known` master again, or else the one that the replica names now, with the same login.
    pub(super) async fn ask(known: Option<Self>, replica: &Redis, latest: &Info) -> Result<Self, Error> {
        if let Some(Self { redis, .. }) = known
            && let Ok(info) = Info::of(&redis, "default").await
            && !info.is_replica()
            && info.text("master_replid") == latest.text("master_replid")
        {
            return Ok(Self { redis, info });
        }
        let mut below = latest.clone();
        for _ in 0..HOPS_MAX {
            let port = below.text("master_port").and_then(|port| port.parse().ok());
            let Some((host, port)) = below.text("master_host").zip(port) else { break };
            let redis = replica.server().at(host, port).connect().await?;
            let info = Info::of(&redis, "default").await?;
            if info.text("role") == Some("master") {
                return Ok(Self { redis, info });
            }
            below = info;
        }
        Err(Error::Redis("INFO does not lead to it".into()))
    }

    pub(super) fn is_reached_by(&self, replica: &Info) -> bool {
        let places = replica.number("slave_repl_offset").zip(self.info.number("master_repl_offset"));
        replica.text("master_link_status") == Some("up")
            && replica.text("master_replid") == self.info.text("master_replid")
            && places.is_some_and(|(reached, wanted)| reached >= wanted)
    }
}
