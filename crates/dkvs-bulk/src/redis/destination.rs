//! The destination of a Redis import: its limits, and the write that replaces a value unless it is equal.

use dkvs::register::{BUNDLES, COLLECTION_LEN_MAX, Kind, STRING_LEN_MAX, VALUE_LEN_MAX};
use dkvs::{Bytes, ClientConfig, WallMs};
use dkvs_core::register::ELEMENT_LEN_MAX;
use dkvs_driver::front_end::write_run::RunChange;
use dkvs_proto::message::run::RunOutcome;

use crate::cluster::{Cluster, KeyJob, put, put_in_run, set, set_in_run};
use crate::error::Error;
use crate::format::{Content, Sibling};
use crate::large::{ImportedKey, Payload, find};

/// Expiries this close count as equal, because each run computes them anew from times to live.
const EXPIRY_TOLERANCE_MS: u64 = 5_000;

/// The two kinds of keys, with their limits. Methods that return a *reason* complete the sentence "left out 3 keys, …".
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Keyspace {
    Quorum,
    Registers,
}

/// The quorum keys of a cluster, or one of its databases.
#[derive(Clone, Copy)]
pub(super) struct Destination<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) db: Option<u8>,
    /// Whether a bundle that has keys may be replaced.
    pub(super) may_replace: bool,
}

/// Copies one Redis key to the quorum keys, or to a database.
pub(super) struct CopyJob {
    pub(super) db: Option<u8>,
    pub(super) entry: ImportedKey,
}

impl Keyspace {
    pub(super) fn takes(self, kind: Kind) -> bool {
        self.is_registers() || kind == Kind::STRING
    }

    pub(super) fn is_registers(self) -> bool {
        matches!(self, Self::Registers)
    }

    pub(super) fn value_len_max(self, kind: Kind) -> usize {
        match self {
            Self::Quorum => ClientConfig::default().value_len_max,
            Self::Registers if kind == Kind::STRING => STRING_LEN_MAX,
            Self::Registers => COLLECTION_LEN_MAX,
        }
    }

    /// The reason for a value that is too long.
    pub(super) fn too_long(self, kind: Kind) -> String {
        format!("whose values have more than {} bytes", self.value_len_max(kind))
    }

    pub(super) fn element_len_max(self) -> usize {
        match self {
            Self::Quorum => VALUE_LEN_MAX,
            Self::Registers => ELEMENT_LEN_MAX,
        }
    }

    /// The reason for a collection with an element that is too long.
    pub(super) fn long_element(self) -> String {
        format!("which have an element of more than {} bytes", self.element_len_max())
    }

    /// The reason why no key can have this name, if there is one.
    pub(super) fn misfit_of_name(self, key: &[u8]) -> Option<String> {
        let names = match self {
            _ if dkvs::check_key(key).is_ok() => return None,
            Self::Registers if key.is_empty() => return None,
            Self::Registers => "too long",
            Self::Quorum => "empty or too long",
        };
        Some(format!("whose names are {names}"))
    }
}

impl Destination<'_> {
    /// The destination's database, if that is a bundle.
    pub(super) fn bundle(self) -> Option<u8> {
        self.db.filter(|db| BUNDLES.contains(db))
    }

    pub(super) fn keyspace(self) -> Keyspace {
        if self.db.is_some() { Keyspace::Registers } else { Keyspace::Quorum }
    }
}

impl KeyJob for CopyJob {
    /// Whether the key was written.
    type Outcome = Result<bool, Error>;

    fn value_len(&self) -> usize {
        self.entry.value.len()
    }

    fn name(&self) -> (Option<u8>, Bytes) {
        (self.db, self.entry.key.clone())
    }

    fn change(&self) -> Option<RunChange> {
        let ImportedKey { key, kind, value, expires } = &self.entry;
        match (self.db, value) {
            (None, Payload::Flat(value)) => put_in_run(key, &sibling(value.clone(), *expires), None),
            (None, Payload::Large(_)) => None,
            (Some(_), _) => set_in_run(key, *kind, value, *expires, 0),
        }
    }

    fn written(self) -> Self::Outcome {
        Ok(true)
    }

    async fn run_alone(self, cluster: &Cluster, in_run: RunOutcome) -> (Self::Outcome, usize) {
        let len = self.value_len();
        // If the run's outcome was unknown and the value is there now, the run has probably written it.
        (self.write(cluster).await.map(|is_written| is_written || in_run == RunOutcome::Unknown), len)
    }
}

impl CopyJob {
    /// Writes a value with its expiry. Returns false if the cluster has it already, with about the same expiry.
    async fn write(self, cluster: &Cluster) -> Result<bool, Error> {
        let ImportedKey { key, kind, value, expires } = self.entry;
        if let Some(db) = self.db {
            let register = cluster.client.register(db, key);
            let found = cluster.retry(|| find(&register, Some((kind, &value)))).await?;
            if found.is_some_and(|found| found.is_equal && is_same_time(expires, found.stored.expires)) {
                return Ok(false);
            }
            let write = async || set(&register, kind, &value, expires).await?.await.map_err(Error::from);
            cluster.retry(write).await?;
        } else {
            let Payload::Flat(value) = value else { unreachable!("quorum keys take only strings") };
            let is_equal = |ours: Option<&Bytes>, until| ours == Some(&value) && is_same_time(expires, until);
            let got = cluster.get(&key).await?;
            if matches!(got.versions(), [version] if is_equal(version.value.as_ref(), version.expires)) {
                return Ok(false);
            }
            let context = got.context().clone();
            drop(got);
            let value = sibling(value, expires);
            cluster.retry(|| put(cluster, &key, &value).context(&context)).await?;
        }
        Ok(true)
    }
}

fn sibling(value: Bytes, expires: Option<WallMs>) -> Sibling {
    Sibling { content: Content::Value(value), written: None, expires }
}

pub(super) fn is_same_time(theirs: Option<WallMs>, ours: Option<WallMs>) -> bool {
    match (theirs, ours) {
        (Some(theirs), Some(ours)) => theirs.abs_diff(ours) < EXPIRY_TOLERANCE_MS,
        (None, None) => true,
        (Some(_), None) | (None, Some(_)) => false,
    }
}
