//! Who hears whom. A *team* is the clients whose credentials have the same limit, or none, and each team has channels
//! of its own. The selected database plays no part, as in Redis.
//!
//! Sharing one database is not enough: two teams may both have the quorum keys, beside their own databases. Only
//! keyspace events cross teams. They are messages of the unlimited team, which reach all who may read their database.

use dkvs_auth::DatabaseLimit;
use dkvs_core::numbering;
use dkvs_proto::message::channels::Team;

/// The channels of keyspace events begin with one of these, and go on with their database.
pub(crate) const EVENT_PREFIXES: [&[u8]; 2] = [b"__keyspace@", b"__keyevent@"];

pub(crate) fn team_of(limit: Option<DatabaseLimit>) -> Team {
    limit.map_or(Team::UNLIMITED, |limit| Team(u64::from_be_bytes(limit.to_bytes())))
}

pub(super) fn limit_of(team: Team) -> Option<DatabaseLimit> {
    DatabaseLimit::from_bytes(team.0.to_be_bytes())
}

/// The database whose keyspace events this channel has.
pub(crate) fn event_database(channel: &[u8]) -> Option<u8> {
    let rest = EVENT_PREFIXES.iter().find_map(|prefix| channel.strip_prefix(*prefix))?;
    let (digits, rest) = rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
    numbering::parse(str::from_utf8(digits).ok()?).ok().filter(|_| rest.starts_with(b"__:"))
}
