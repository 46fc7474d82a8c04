//! The settings of a Redis that applications rely on, and that DKVS lacks or sets in another way.

use crate::error::Error;
use crate::redis::source::Source;
use crate::terminal::{grouped, one_line};

/// The caveats about eviction, users and the role of one server.
pub(super) async fn of_server(source: &Source) -> Result<Vec<String>, Error> {
    let Source { redis, info, .. } = source;
    let mut caveats = Vec::new();
    if let Some(maxmemory @ 1..) = info.number("maxmemory")
        && let Some(policy) = info.text("maxmemory_policy").filter(|policy| *policy != "noeviction")
    {
        caveats.push(format!(
            "Redis evicts keys beyond {} bytes, by the policy {}. DKVS evicts only in the databases that evict_from \
             names, and only keys with a TTL, the nearest expiry first",
            grouped(maxmemory),
            one_line(policy)
        ));
    }
    let users: Vec<String> = redis.peer.parse(redis.reply_to(&[b"ACL", b"USERS"]).await?).unwrap_or_default();
    if users.len() > 1 {
        caveats.push(format!(
            "Redis has the users {}. DKVS has credentials instead, each with a role and a list of databases, but \
             without rules for single keys or commands",
            one_line(&users.join(", "))
        ));
    } else if redis.peer.url.password.is_some() {
        caveats.push(
            "the password is not copied: DKVS needs a cluster key, and a credential for each application"
                .into(),
        );
    }
    if info.is_replica() {
        caveats.push("this is a replica, so check its master for the commands of applications".into());
    }
    Ok(caveats)
}
