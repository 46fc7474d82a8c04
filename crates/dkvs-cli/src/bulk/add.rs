//! Writes the siblings of an imported key that the cluster lacks.
//!
//! The key is read first. A value that the cluster has with the same timestamp is skipped, so importing a line is
//! idempotent. The other values are written with an empty context, and become siblings. The only thing replaced is a
//! key that has nothing but tombstones, because a newer tombstone would hide the imported value.
//!
//! A put with an unknown outcome is retried, and may be applied twice. So each put has a name derived from its key and
//! value, and servers collapse writes of the same name into one.
//!
//! A register has no siblings, so it is written only if it has no value. Its version continues above the exported one,
//! because fencing tokens from before the export may still be in use. A bundle is written only if no key is lost.

use dkvs::register::{self, Change, Kind, Register, RegisterError};
use dkvs::{Bytes, Context, Got, Position, Put, Socket, Version, WallMs};
use dkvs_commands::{Command, Reply};
use dkvs_core::register::state::time_at;

use super::bundle::{Difference, IncomingBundle, OutgoingBundle, compare};
use super::large::{Payload, fetch};
use super::line::{Content, RegisterLine, Value};
use super::{KeyError, persist, plain, stream};
use crate::connect::Cluster;

/// The outcome for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Restored {
    Written,
    /// Written, and the cluster had other values.
    Beside,
    /// The cluster had all values already.
    Known,
    /// All values have expired.
    Expired,
    /// The line has only deletions. An import removes no value.
    Deleted,
    /// A register was written.
    Register,
    /// A register has a value already, the same or another.
    Taken,
}

/// The values to write, and whether they replace the deletions that the cluster has.
#[derive(Debug, PartialEq, Eq)]
struct Missing {
    values: Vec<Value>,
    replaces: bool,
}

pub(super) async fn restore(
    cluster: &Cluster,
    key: &Bytes,
    mut values: Vec<Value>,
    now_ms: u64,
) -> Result<Restored, dkvs::Error> {
    for value in &mut values {
        if value.expires.is_some_and(|expires| expires <= now_ms) {
            value.content = Content::Expired;
        }
    }
    if values.iter().all(|value| value.content == Content::Deleted) {
        return Ok(Restored::Deleted);
    }
    if !values.iter().any(Value::is_live) {
        return Ok(Restored::Expired);
    }
    let got = persist(cluster.timeout(), || cluster.get_any(key)).await?;
    if got.is_merged() {
        // A counter would add its shares to a sibling.
        let is_same =
            |value: &Value| got.latest().is_some_and(|sum| value.content == Content::Value(sum.clone()));
        return if values.iter().all(is_same) { Ok(Restored::Known) } else { Err(no_siblings()) };
    }
    let Missing { values, replaces } = missing(values, got.versions());
    if values.is_empty() {
        return Ok(Restored::Known);
    }
    for (index, value) in values.iter().enumerate() {
        let context = if replaces && index == 0 { got.context().clone() } else { Context::default() };
        persist(cluster.timeout(), || put(cluster, key, value).context(&context)).await?;
    }
    Ok(if has_live(&got) { Restored::Beside } else { Restored::Written })
}

pub(super) async fn restore_collection(
    cluster: &Cluster,
    key: &Bytes,
    value: register::Value,
    now_ms: u64,
) -> Result<Restored, dkvs::Error> {
    if value.expires.is_some_and(|expires| expires <= now_ms) {
        return Ok(Restored::Expired);
    }
    let get = async || persist(cluster.timeout(), || cluster.get_any(key)).await;
    if !has_live(&get().await?) && create_collection(cluster, key, value.clone()).await? {
        return Ok(Restored::Written);
    }
    let is_same = |found: register::Value| found.kind == value.kind && found.bytes == value.bytes;
    if get().await?.last_write().is_some_and(is_same) { Ok(Restored::Known) } else { Err(no_siblings()) }
}

/// Makes a quorum key a collection that merges. Returns `false`, and changes nothing, if it has a value.
pub(super) async fn create_collection(
    cluster: &Cluster,
    key: &Bytes,
    value: register::Value,
) -> Result<bool, dkvs::Error> {
    Ok(edit(cluster, key, Command::Create(Some(value))).await? == Reply::Integer(1))
}

/// Replaces a quorum key by a collection that merges.
pub(super) async fn store_collection(
    cluster: &Cluster,
    key: &Bytes,
    value: register::Value,
) -> Result<(), dkvs::Error> {
    edit(cluster, key, Command::Store { value: Some(value), ttl_ms: None }).await.map(drop)
}

/// Runs a command that is harmless if it runs twice.
async fn edit(cluster: &Cluster, key: &Bytes, command: Command) -> Result<Reply, dkvs::Error> {
    let key = cluster.merging(key);
    let commands = [command];
    let reply = persist(cluster.timeout(), || key.run(&commands)).await?.replies.remove(0);
    if let Reply::Error(error) = reply { Err(dkvs::Error::Usage(error.to_string())) } else { Ok(reply) }
}

fn no_siblings() -> dkvs::Error {
    dkvs::Error::Usage(
        "the key has another value, and a key that merges has no siblings: delete it, or use restore".into(),
    )
}

pub(super) async fn restore_register(
    cluster: &Cluster,
    key: &Bytes,
    RegisterLine { db, kind, value, version, expires, .. }: RegisterLine,
    now_ms: u64,
) -> Result<Restored, KeyError> {
    if expires.is_some_and(|expires| expires <= now_ms) {
        return Ok(Restored::Expired);
    }
    if kind == Kind::STREAM {
        stream::check_support(cluster).await?;
    }
    let register = cluster.client.register(db, key.clone());
    // The condition would fail only after the upload.
    if matches!(value, Payload::Large(_)) && persist(cluster.timeout(), || fetch(&register)).await?.is_some()
    {
        return Ok(Restored::Taken);
    }
    let write = async || {
        match set(&register, kind, &value, expires).await?.if_absent().above(version).await {
        Ok(_) => Ok(Restored::Register),
        Err(RegisterError::Conflict { .. }) => Ok(Restored::Taken),
        // The server would blame the client's clock.
        Err(RegisterError::Failed(dkvs::Error::Refused { .. })) if version > time_at(now_ms) => {
            Err(dkvs::Error::Usage(format!(
                "its version {version} is a time {} s from now: import it then, or remove \"version\" from its line",
                (version - time_at(now_ms)) / time_at(1_000)
            )).into())
        }
        Err(error) => Err(KeyError::Cluster(plain(error))),
    }
    };
    persist(cluster.timeout(), write).await
}

/// Stores a bundle if that only adds keys, and returns their number.
pub(super) async fn restore_bundle(cluster: &Cluster, saved: &IncomingBundle) -> Result<u64, KeyError> {
    let db = saved.db;
    if saved.key_count == 0 {
        return Ok(0);
    }
    let found = OutgoingBundle::download(cluster, db).await?;
    let mut added = 0;
    let mut has_others = false;
    let count = |_, difference| match difference {
        Difference::Same => {}
        Difference::Missing => added += 1,
        Difference::Changed | Difference::Extra => has_others = true,
    };
    compare(saved, &found, |saved, found| saved == found, count).await?;
    if has_others {
        return Err(KeyError::Cluster(dkvs::Error::Usage(format!(
            "it has other keys or values, and a bundle is written only as a whole. To replace them, use 'restore \
             --db {db}', or run FLUSHDB first"
        ))));
    }
    if added > 0 {
        saved.store(cluster, Some(&found)).await?;
    }
    Ok(added)
}

/// The change that stores a value. It uploads a large collection, so each retry must call it again.
pub(super) async fn set<S: Socket>(
    register: &Register<S>,
    kind: Kind,
    value: &Payload,
    expires: Option<WallMs>,
) -> Result<Change<S, ()>, KeyError> {
    let set = register.set_encoded(kind, value.prepare(register).await?);
    Ok(match expires {
        Some(expires) => set.expires_at(expires),
        None => set,
    })
}

pub(super) fn has_live(got: &Got) -> bool {
    got.siblings().iter().any(Option::is_some)
}

/// Compares the values of a file with those in the cluster.
fn missing(mut values: Vec<Value>, found: &[Version]) -> Missing {
    if !found.iter().any(|version| version.value.is_some()) {
        // The first put replaces all deletions, also those that the file has. So write everything, and begin
        // with a value.
        values.sort_by_key(|value| !value.is_live());
        return Missing { values, replaces: true };
    }
    let mut found: Vec<&Version> = found.iter().collect();
    let mut take = |is_same: &dyn Fn(&Version) -> bool| {
        found.iter().position(|version| is_same(version)).map(|index| found.swap_remove(index)).is_some()
    };
    values.retain(|value| {
        !take(&|version| value.is_equal(version) && value.written.is_none_or(|time| time == version.written))
    });
    // A server replaces a timestamp from its future by its own time.
    values.retain(|value| !take(&|version| value.is_equal(version) && value.written > Some(version.written)));
    Missing { values, replaces: false }
}

/// Builds the idempotent put of a value.
pub(super) fn put(cluster: &Cluster, key: &Bytes, value: &Value) -> Put {
    let put = match &value.content {
        Content::Value(bytes) => cluster.put(key, bytes.clone()),
        Content::Expired => cluster.put(key, Bytes::new()),
        Content::Deleted => cluster.delete(key),
    };
    let put = match value.expires {
        Some(expires) => put.expires_at(expires),
        None => put,
    };
    let put = put.named(value.name(key));
    match value.written {
        Some(written) => put.written(written),
        None => put,
    }
}

impl Value {
    pub(super) fn is_live(&self) -> bool {
        matches!(self.content, Content::Value(_))
    }

    pub(super) fn is_equal(&self, version: &Version) -> bool {
        match &self.content {
            Content::Value(value) => version.value.as_ref() == Some(value),
            Content::Deleted => version.value.is_none() && !version.has_expired(),
            Content::Expired => version.has_expired(),
        }
    }

    /// A hash of everything that makes up this write.
    fn name(&self, key: &[u8]) -> u128 {
        let (kind, value): (u8, &[u8]) = match &self.content {
            Content::Value(value) => (0, value),
            Content::Deleted => (1, &[]),
            Content::Expired => (2, &[]),
        };
        let times = [self.written.unwrap_or_default().bits(), self.expires.unwrap_or_default()];
        let [written, expires] = times.map(u64::to_le_bytes);
        let hashed = [&key.len().to_le_bytes(), key, &written, &expires, &[kind], value].concat();
        let hash = *Position::of_key(&hashed).as_bytes();
        let (name, _) = hash.split_first_chunk().expect("a position has 20 bytes");
        u128::from_le_bytes(*name)
    }
}

#[cfg(test)]
mod tests {
    use dkvs::Hlc;

    use super::*;

    fn value(text: &'static str, written: u64) -> Value {
        Value { content: Content::Value(text.into()), written: Some(Hlc::from_bits(written)), expires: None }
    }

    fn deleted(written: u64) -> Value {
        Value { content: Content::Deleted, ..value("", written) }
    }

    fn version(text: Option<&'static str>, written: u64) -> Version {
        Version { value: text.map(Bytes::from), written: Hlc::from_bits(written), expires: None }
    }

    #[track_caller]
    fn assert_missing(values: &[Value], found: &[Version], expected: &[Value], replaces: bool) {
        let expected = Missing { values: expected.to_vec(), replaces };
        assert_eq!(missing(values.to_vec(), found), expected);
    }

    #[test]
    fn only_values_that_the_cluster_lacks_are_written() {
        let (a, b) = (value("a", 5), value("b", 6));
        let file = [a.clone(), b.clone()];
        assert_missing(&file, &[], &file, true);
        assert_missing(&file, &[version(Some("a"), 5)], std::slice::from_ref(&b), false);
        assert_missing(&file, &[version(Some("b"), 6), version(Some("a"), 5)], &[], false);
        assert_missing(&file, &[version(Some("c"), 5)], &file, false);
        assert_missing(std::slice::from_ref(&a), &[version(Some("a"), 9)], std::slice::from_ref(&a), false);
        assert_missing(std::slice::from_ref(&a), &[version(Some("a"), 4)], &[], false);
        let equal = [value("a", 5), value("a", 6)];
        assert_missing(&equal, &[version(Some("a"), 6)], std::slice::from_ref(&a), false);
        let timeless = Value { written: None, ..a };
        assert_missing(std::slice::from_ref(&timeless), &[version(Some("a"), 9)], &[], false);
    }

    #[test]
    fn deletions_are_replaced_and_come_back_if_the_file_has_them() {
        let file = [deleted(7), value("a", 5)];
        let value_first = [value("a", 5), deleted(7)];
        assert_missing(&file, &[version(None, 7)], &value_first, true);
        assert_missing(&file, &[version(Some("a"), 5)], &[deleted(7)], false);
        assert_missing(&file, &[version(None, 7), version(Some("a"), 5)], &[], false);
    }

    #[test]
    fn different_writes_have_different_names() {
        let names = [
            value("a", 5).name(b"k"),
            value("a", 6).name(b"k"),
            value("b", 5).name(b"k"),
            value("a", 5).name(b"ka"),
            deleted(5).name(b"k"),
            value("", 5).name(b"k"),
        ];
        for (index, name) in names.iter().enumerate() {
            assert!(!names[..index].contains(name), "{index}");
        }
        assert_eq!(names[0], value("a", 5).name(b"k"));
    }
}
