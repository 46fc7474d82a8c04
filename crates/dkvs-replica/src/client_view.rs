//! Records as clients see them: values and a context, without dots.

use dkvs_commands::merged_value;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::causal::record::{Body, Record, Sibling};
use dkvs_core::causal::version::VersionVector;
use dkvs_core::merging::MergedValue;
use dkvs_core::merkle::EntryHash;
use dkvs_core::register::Value;
use dkvs_proto::context::ContextKeys;
use dkvs_proto::message::client::{Found, OwnCopy, PutBody, Token};

use crate::disk::entry::Stored;

/// This server's copy, for a client that coordinates its own quorum read.
pub fn own_copy(
    key: &[u8],
    stored: &Stored,
    with_values: bool,
    now: WallMs,
    contexts: &ContextKeys,
) -> OwnCopy {
    let fingerprint = stored.fingerprint();
    if !with_values && !stored.has_expiry() {
        return OwnCopy { fingerprint, has_dropped: false, values: Vec::new(), context: None };
    }
    let record = stored.entry().record;
    if with_values {
        whole_copy(key, fingerprint, &record, now, contexts)
    } else {
        digest_copy(fingerprint, &record)
    }
}

/// A copy without values and context. It says whether this server has dropped expired values, because the digest does
/// not show that.
pub(crate) fn digest_copy(fingerprint: EntryHash, record: &Record) -> OwnCopy {
    let has_dropped =
        record.siblings().iter().any(Sibling::is_dropped) || record.heads().any(|head| head.is_marked);
    OwnCopy { fingerprint, has_dropped, values: Vec::new(), context: None }
}

pub(crate) fn whole_copy(
    key: &[u8],
    fingerprint: EntryHash,
    record: &Record,
    now: WallMs,
    contexts: &ContextKeys,
) -> OwnCopy {
    let context = seen(contexts, key, record.vv());
    OwnCopy { values: values(record, now), context, ..digest_copy(fingerprint, record) }
}

/// All siblings of a record, newest first. Expired values appear as tombstones. The parts of a key that merges appear
/// as one value.
pub fn values(record: &Record, now: WallMs) -> Vec<Found> {
    if let Some(reading) = MergedValue::of(record, now) {
        return vec![merged(&reading)];
    }
    let found = |sibling: &Sibling| {
        let body = match &sibling.write.body {
            Body::Value(value) if !sibling.is_expired(now) => PutBody::Value(value.clone()),
            Body::Value(_) | Body::Tombstone => PutBody::Tombstone,
        };
        Found { body, written: sibling.write.hlc, expires: sibling.write.expires }
    };
    record.latest_first(now).into_iter().map(found).collect()
}

fn merged(reading: &MergedValue<'_>) -> Found {
    let body = match merged_value(reading) {
        None => PutBody::Tombstone,
        Some(Value { kind, bytes, .. }) => PutBody::Merged(kind, bytes),
    };
    Found { body, written: reading.written(), expires: reading.expires() }
}

/// The context that covers these events; `None` for a key that was never written.
pub fn seen(contexts: &ContextKeys, key: &[u8], vv: &VersionVector) -> Option<Token> {
    if vv.is_empty() {
        return None;
    }
    Some(Token(contexts.encode(key, vv)))
}
