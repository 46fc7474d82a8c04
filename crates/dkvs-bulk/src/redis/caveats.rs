//! What an import loses or disturbs, besides single keys. The check and the import tell it in the same words.

use super::info::Info;
use super::source::Source;
use super::sources::Sources;
use crate::terminal::counted;

/// The caveats about one server as a whole.
pub(super) fn of_server(source: &Source) -> Vec<String> {
    let Source { info, settings, .. } = source;
    let mut caveats = Vec::new();
    if info.number("maxmemory").is_none() {
        caveats.push(
            "Redis does not tell its memory through INFO, so the import cannot see whether it makes Redis evict keys. \
             Allow this user INFO, or make sure that Redis has more free memory than its largest key takes"
                .into(),
        );
    }
    if info.databases().next().is_none() && info.text("run_id").is_none() {
        caveats.push(
            "expiries of hash fields (HEXPIRE) are not copied, and only INFO tells whether there are any"
                .into(),
        );
    }
    let policy = info.text("maxmemory_policy").unwrap_or_default();
    let evicts_by_use =
        info.number("maxmemory") > Some(0) && (policy.ends_with("lru") || policy.ends_with("lfu"));
    if evicts_by_use && source.redis.touches_keys && !info.is_replica() {
        caveats.push(
            "Redis counts each key that is read here as used, which changes what it evicts next. To avoid that, read \
             from a replica, or allow this user CLIENT NO-TOUCH of Redis 7.2"
                .into(),
        );
    }
    if let Some(events) = settings.get("notify-keyspace-events").filter(|events| events.contains(['K', 'E']))
    {
        let flags = String::from_iter(events.chars().filter(|flag| flag.is_ascii_graphic() && *flag != 'm'));
        caveats.push(format!(
            "an import copies no settings. For keyspace notifications, send \
             CONFIG SET notify-keyspace-events {flags}"
        ));
    }
    caveats
}

/// What Redis has, and DKVS would lack after an import of these databases. `is_whole` is set if the URL names none, so
/// that all of Redis moves.
pub(super) fn losses(sources: &Sources, databases: &[i64], is_whole: bool) -> Vec<String> {
    let mut losses = Vec::new();
    for &database in databases {
        if let hashes @ 1.. = sources.sum(|info| info.hashes_with_field_expiries(database)) {
            losses.push(format!(
                "database {database} has {} with expiries of hash fields (HEXPIRE), and such fields never expire in \
                 DKVS",
                counted(hashes, "key")
            ));
        }
    }
    // Each master has all functions.
    let functions = |info: &Info| info.number("number_of_functions");
    if let Some(count @ 1..) = sources.all.iter().filter_map(|source| functions(&source.latest)).max()
        && is_whole
    {
        losses.push(format!("Redis has {}, and DKVS has no FCALL: use EVAL", counted(count, "function")));
    }
    if let evicted @ 1.. = sources.evicted()
        && (is_whole || sources.all.iter().any(|source| may_evict_from(source, databases)))
    {
        losses.push(format!(
            "Redis has evicted {} meanwhile: raise its maxmemory, or read from a replica",
            counted(evicted, "key")
        ));
    }
    losses
}

/// Redis counts its evictions for all databases together. But some policies spare a database without expiries.
fn may_evict_from(source: &Source, databases: &[i64]) -> bool {
    let has_expiries =
        |info: &Info| databases.iter().any(|database| info.of_database(*database, "expires") > 0);
    let is_volatile = source.latest.text("maxmemory_policy").is_some_and(|name| name.starts_with("volatile"));
    !is_volatile || has_expiries(&source.info) || has_expiries(&source.latest)
}
