//! The writes that imports and restores share.
//!
//! A put with an unknown outcome is retried, and may be applied twice. So each put has an id, called its *name*, which
//! by default is a hash of its key and value. Puts with the same name collapse into one.

use dkvs::register::{self, Change, Kind, Register, RegisterError};
use dkvs::{Bytes, Got, Position, Put, WallMs};
use dkvs_commands::{Command, Reply};
use dkvs_core::membership::features::CHANGE_ABOVE_PROTOCOL;
use dkvs_core::register::state::{ABOVE_MAX, time_at};
use dkvs_driver::front_end::write_run::RunChange;
use dkvs_proto::message::run::NewValue;

use super::Cluster;
use crate::error::Error;
use crate::format::{Content, Holds, RegisterLine, Sibling};
use crate::large::Payload;

/// The longest value in a run. A longer value gains nothing from batching.
const RUN_VALUE_LEN_MAX: usize = 32 << 10;

/// How far a version may be ahead for servers before [`CHANGE_ABOVE_PROTOCOL`]: the default of `clock_skew_max_ms`.
const OLDER_AHEAD_MS_MAX: u64 = 60_000;

/// Converts a line of a file to a change in a run. `None` if it has to be written alone.
pub(crate) fn change_for(key: &Bytes, holds: &Holds, name: Option<u128>) -> Option<RunChange> {
    match holds {
        Holds::Siblings(values) => {
            let [value] = &values[..] else { return None };
            put_in_run(key, value, name)
        }
        Holds::Register(RegisterLine { kind, value, version, expires, .. }) => {
            set_in_run(key, *kind, value, *expires, *version)
        }
        Holds::Collection(_) => None,
    }
}

/// The change in a run that equals [`put`] on a key without a value. `name` overrides the name derived from the value.
pub(crate) fn put_in_run(key: &Bytes, value: &Sibling, name: Option<u128>) -> Option<RunChange> {
    let Content::Value(bytes) = &value.content else { return None };
    let Sibling { written, expires, .. } = *value;
    let new = NewValue { kind: Kind::STRING, bytes: bytes.clone(), expires, written, above: 0 };
    let name = || name.unwrap_or_else(|| value.name(key));
    fits_run(&new).then(|| RunChange { key: key.clone(), value: Some(new), name: Some(name()) })
}

/// The change in a run that equals [`set`] on a register without a value. The new version will be higher than `above`.
pub(crate) fn set_in_run(
    key: &Bytes,
    kind: Kind,
    value: &Payload,
    expires: Option<WallMs>,
    above: u64,
) -> Option<RunChange> {
    let Payload::Flat(bytes) = value else { return None };
    let new = NewValue { kind, bytes: bytes.clone(), expires, written: None, above };
    fits_run(&new).then(|| RunChange { key: key.clone(), value: Some(new), name: None })
}

fn fits_run(value: &NewValue) -> bool {
    value.bytes.len() <= RUN_VALUE_LEN_MAX
}

/// Builds the idempotent put of a value.
pub(crate) fn put(cluster: &Cluster, key: &Bytes, value: &Sibling) -> Put {
    let put = match &value.content {
        Content::Value(bytes) => cluster.client.put(key.clone(), bytes.clone()),
        Content::Expired => cluster.client.put(key.clone(), Bytes::new()),
        Content::Deleted => cluster.client.delete(key.clone()),
    };
    let put = match value.expires {
        Some(expires) => put.expires_at(expires),
        None => put,
    };
    let put = put.durability(cluster.durability).named(value.name(key));
    match value.written {
        Some(written) => put.written(written),
        None => put,
    }
}

/// Creates a collection that merges at a quorum key. Returns `false`, and changes nothing, if the key has a value.
pub(crate) async fn create_collection(
    cluster: &Cluster,
    key: &Bytes,
    value: register::Value,
) -> Result<bool, Error> {
    Ok(edit(cluster, key, Command::Create(Some(value))).await? == Reply::Integer(1))
}

/// Replaces a quorum key by a collection that merges.
pub(crate) async fn store_collection(
    cluster: &Cluster,
    key: &Bytes,
    value: register::Value,
) -> Result<(), Error> {
    edit(cluster, key, Command::Store { value: Some(value), ttl_ms: None }).await.map(drop)
}

/// Runs a command on a key that merges. The command must be idempotent, because it is retried.
async fn edit(cluster: &Cluster, key: &Bytes, command: Command) -> Result<Reply, Error> {
    let key = cluster.client.merging(key.clone()).durability(cluster.durability);
    let commands = [command];
    let reply = cluster.retry(|| key.run(&commands)).await?.replies.remove(0);
    if let Reply::Error(error) = reply { Err(Error::refusal(error.to_string())) } else { Ok(reply) }
}

/// The change that stores a value. It uploads a large collection, so each retry must call it again.
pub(crate) async fn set(
    register: &Register,
    kind: Kind,
    value: &Payload,
    expires: Option<WallMs>,
) -> Result<Change<()>, Error> {
    let set = register.set_encoded(kind, value.prepare(register).await?);
    Ok(match expires {
        Some(expires) => set.expires_at(expires),
        None => set,
    })
}

/// Sends a change of a register. Returns `false` if its condition does not hold.
pub(crate) async fn try_change(change: Change<()>) -> Result<bool, Error> {
    match change.await {
        Ok(_) => Ok(true),
        Err(RegisterError::Conflict { .. }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Refuses a version that the cluster cannot exceed. It sends nothing, so a plan finds the same as the write.
pub(crate) fn check_version(cluster: &Cluster, version: u64) -> Result<(), Error> {
    if version > ABOVE_MAX {
        return Err(Error::refusal(format!(
            "its version {version} is too high for any register: remove \"version\" from its line"
        )));
    }
    let ahead = version.saturating_sub(time_at(cluster.timestamp()));
    let is_upgraded = cluster.client.ring().features().speaks(CHANGE_ABOVE_PROTOCOL);
    if ahead > time_at(OLDER_AHEAD_MS_MAX) && !is_upgraded {
        return Err(Error::refusal(format!(
            "its version {version} is a time {} s from now, which servers before 0.7.0 refuse: upgrade all servers",
            ahead / time_at(1_000)
        )));
    }
    Ok(())
}

pub(crate) fn values_len(got: &Got) -> usize {
    got.siblings().iter().flatten().map(Bytes::len).sum()
}

impl Sibling {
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
    use super::*;

    #[test]
    fn different_writes_have_different_names() {
        let names = [
            Sibling::live("a", 5).name(b"k"),
            Sibling::live("a", 6).name(b"k"),
            Sibling::live("b", 5).name(b"k"),
            Sibling::live("a", 5).name(b"ka"),
            Sibling::deleted(5).name(b"k"),
            Sibling::live("", 5).name(b"k"),
        ];
        for (index, name) in names.iter().enumerate() {
            assert!(!names[..index].contains(name), "{index}");
        }
        assert_eq!(names[0], Sibling::live("a", 5).name(b"k"));
    }
}
