//! Writes a string from Redis over the cluster's value, unless the two are equal.

use dkvs::register::{Kind, VALUE_LEN_MAX};
use dkvs::{Bytes, WallMs};

use super::line::{Content, Value};
use super::restore::{put, set};
use super::{now_ms, persist, plain};
use crate::args::register;
use crate::connect::Cluster;

/// Expiries this close count as equal, to allow for clock skew between Redis, this machine and the servers.
const EXPIRY_TOLERANCE_MS: u64 = 5_000;

/// A string in Redis.
pub(super) struct Entry {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    pub(super) ttl_ms: Option<u64>,
}

/// The quorum keys of a cluster, or one of its databases of registers.
#[derive(Clone, Copy)]
pub(super) struct Destination<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) db: Option<u8>,
}

impl Destination<'_> {
    /// Why a key with a value of this length does not fit, as the end of "left out 3 keys, …".
    pub(super) fn misfit(self, key: &[u8], len: usize) -> Option<String> {
        let (checked, names, len_max) = match self.db {
            None => (dkvs::check_key(key), "empty or too long", self.cluster.value_len_max()),
            Some(_) => (register::check_key(key), "too long", VALUE_LEN_MAX),
        };
        if checked.is_err() {
            return Some(format!("whose names are {names}"));
        }
        (len > len_max).then(|| format!("whose values have more than {len_max} bytes"))
    }

    /// Writes a value with its expiry. Returns false if the cluster has it already, with about the same expiry.
    pub(super) async fn write(self, Entry { key, value, ttl_ms }: Entry) -> Result<bool, Box<dkvs::Error>> {
        let (cluster, timeout) = (self.cluster, self.cluster.timeout());
        let expires = ttl_ms.map(|ttl_ms| now_ms().saturating_add(ttl_ms));
        let is_equal = |ours: Option<&Bytes>, until| ours == Some(&value) && is_same_time(expires, until);
        if let Some(db) = self.db {
            let register = cluster.client.register(db, key);
            let got = persist(timeout, async || register.get().await.map_err(plain)).await?;
            if got.is_some_and(|got| got.kind == Kind::STRING && is_equal(Some(&got.value), got.expires)) {
                return Ok(false);
            }
            persist(timeout, async || set(&register, &value, expires).await.map_err(plain)).await?;
        } else {
            let got = persist(timeout, || cluster.get(&key)).await?;
            if matches!(got.versions(), [version] if is_equal(version.value.as_ref(), version.expires)) {
                return Ok(false);
            }
            let value = Value { content: Content::Value(value), written: None, expires };
            persist(timeout, || put(cluster, &key, &value).context(got.context())).await?;
        }
        Ok(true)
    }
}

fn is_same_time(theirs: Option<WallMs>, ours: Option<WallMs>) -> bool {
    match (theirs, ours) {
        (Some(theirs), Some(ours)) => theirs.abs_diff(ours) < EXPIRY_TOLERANCE_MS,
        (None, None) => true,
        (Some(_), None) | (None, Some(_)) => false,
    }
}
