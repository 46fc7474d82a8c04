//! Writes what the cluster lacks of an imported key.
//!
//! A short value is first tried in a run: a batch of writes, each of which applies only if its key has no value.
//!
//! Otherwise the key is read. A value that the cluster has with the same timestamp is skipped, so importing a line
//! is idempotent. The other values are written with an empty context, and become siblings. The only thing replaced is
//! a key that has nothing but tombstones, because a newer tombstone would hide the imported value.
//!
//! A register has no siblings, so it is written only if it has no value. Its version continues above the exported one,
//! because fencing tokens from before the export may still be in use. A bundle is written only if no key is lost.

use std::cell::Cell;

use dkvs::{Bytes, Context, Version, register};
use dkvs_core::keyspace::Keyspace;
use dkvs_core::numbering;
use dkvs_driver::front_end::write_run::RunChange;
use dkvs_proto::message::run::RunOutcome;

use crate::bundle::{Difference, IncomingBundle, OutgoingBundle, compare};
use crate::cluster::{Cluster, KeyJob, change_for, check_version, create_collection, put, set, try_change};
use crate::error::Error;
use crate::format::{Content, Holds, RegisterLine, Sibling};
use crate::has_expired;
use crate::large::{Payload, fetch, find};

/// The outcome for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Added {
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

/// The values to write, and whether they replace the key's tombstones.
#[derive(Debug, PartialEq, Eq)]
struct Missing {
    values: Vec<Sibling>,
    replaces: bool,
}

/// The import of one key, from its line in the file.
pub(super) struct AddJob {
    pub(super) key: Bytes,
    pub(super) holds: Holds,
}

impl KeyJob for AddJob {
    type Outcome = (Bytes, Result<Added, Error>);

    fn value_len(&self) -> usize {
        self.holds.value_len()
    }

    fn name(&self) -> (Option<u8>, Bytes) {
        let db = if let Holds::Register(line) = &self.holds { Some(line.db) } else { None };
        (db, self.key.clone())
    }

    fn change(&self) -> Option<RunChange> {
        change_for(&self.key, &self.holds, None)
    }

    fn written(self) -> Self::Outcome {
        let added = if matches!(self.holds, Holds::Register(_)) { Added::Register } else { Added::Written };
        (self.key, Ok(added))
    }

    async fn run_alone(self, cluster: &Cluster, in_run: RunOutcome) -> (Self::Outcome, usize) {
        let len = self.value_len();
        let may_be_written = in_run == RunOutcome::Unknown;
        let Self { key, holds } = self;
        let added = match holds {
            Holds::Siblings(values) => add_siblings(cluster, &key, values).await,
            Holds::Collection(value) => add_collection(cluster, &key, value).await,
            Holds::Register(register) => add_register(cluster, &key, register, may_be_written).await,
        };
        // If the run's outcome was unknown and the values are there now, the run has probably written them.
        let is_from_run = may_be_written && matches!(added, Ok(Added::Known));
        ((key, if is_from_run { Ok(Added::Written) } else { added }), len)
    }
}

async fn add_siblings(cluster: &Cluster, key: &Bytes, mut values: Vec<Sibling>) -> Result<Added, Error> {
    for value in &mut values {
        if has_expired(value.expires, cluster.now()) {
            value.content = Content::Expired;
        }
    }
    if values.iter().all(|value| value.content == Content::Deleted) {
        return Ok(Added::Deleted);
    }
    if !values.iter().any(Sibling::is_live) {
        return Ok(Added::Expired);
    }
    let got = cluster.get(key).await?;
    if got.is_merged() {
        // A put cannot add a sibling to a key that merges: a counter would add its shares to the new value.
        let is_same =
            |value: &Sibling| got.latest().is_some_and(|sum| value.content == Content::Value(sum.clone()));
        return if values.iter().all(is_same) { Ok(Added::Known) } else { Err(no_siblings()) };
    }
    let Missing { values, replaces } = missing(values, got.versions());
    if values.is_empty() {
        return Ok(Added::Known);
    }
    let added = if got.live() > 0 { Added::Beside } else { Added::Written };
    let mut context = if replaces { got.context().clone() } else { Context::default() };
    drop(got);
    for value in &values {
        cluster.retry(|| put(cluster, key, value).context(&context)).await?;
        context = Context::default();
    }
    Ok(added)
}

async fn add_collection(cluster: &Cluster, key: &Bytes, value: register::Value) -> Result<Added, Error> {
    if has_expired(value.expires, cluster.now()) {
        return Ok(Added::Expired);
    }
    if cluster.get(key).await?.live() == 0 && create_collection(cluster, key, value.clone()).await? {
        return Ok(Added::Written);
    }
    let is_same = |found: register::Value| found.kind == value.kind && found.bytes == value.bytes;
    if cluster.get(key).await?.last_write().is_some_and(is_same) {
        Ok(Added::Known)
    } else {
        Err(no_siblings())
    }
}

fn no_siblings() -> Error {
    Error::refusal(
        "the key has another value, and a key that merges has no siblings: delete it, or use restore",
    )
}

async fn add_register(
    cluster: &Cluster,
    key: &Bytes,
    line: RegisterLine,
    may_be_written: bool,
) -> Result<Added, Error> {
    let RegisterLine { db, kind, value, version, expires, .. } = line;
    if has_expired(expires, cluster.now()) {
        return Ok(Added::Expired);
    }
    // Until its servers have met, the cluster's protocol is unknown.
    cluster.retry(|| cluster.require_bundles()).await?;
    check_version(cluster, version)?;
    let register = cluster.client.register(db, key.clone());
    // This read saves an upload: `if_absent` would fail only after it.
    if matches!(value, Payload::Large(_)) && cluster.retry(|| fetch(&register)).await?.is_some() {
        return Ok(Added::Taken);
    }
    let write = async || {
        let set = set(&register, kind, &value, expires).await?;
        try_change(set.if_absent().above(version)).await
    };
    let has_this_value = async || {
        let found = cluster.retry(|| find(&register, Some((kind, &value)))).await;
        found.is_ok_and(|found| found.is_some_and(|found| found.is_equal))
    };
    retry_if_absent(cluster, may_be_written, write, has_this_value).await
}

/// Retries `write`, which returns `false` if the register has a value. After a run or an attempt with an unknown
/// outcome, an equal value is probably the import's own.
async fn retry_if_absent(
    cluster: &Cluster,
    may_be_written: bool,
    write: impl AsyncFn() -> Result<bool, Error>,
    has_this_value: impl AsyncFn() -> bool,
) -> Result<Added, Error> {
    let may_be_written = Cell::new(may_be_written);
    let attempt = || async {
        let written = write().await;
        if matches!(written, Err(Error::Cluster(dkvs::Error::Unknown(_)))) {
            may_be_written.set(true);
        }
        written
    };
    let is_own = cluster.retry(attempt).await? || (may_be_written.get() && has_this_value().await);
    Ok(if is_own { Added::Register } else { Added::Taken })
}

/// Stores a bundle if that only adds keys, and returns their number.
pub(super) async fn add_bundle(cluster: &Cluster, saved: &IncomingBundle) -> Result<u64, Error> {
    let db = saved.db;
    if saved.key_count == 0 {
        return Ok(0);
    }
    cluster.require_bundles().await.map_err(Error::of_registers)?;
    cluster.check_open(Keyspace::Bundle(db)).map_err(Error::refusal)?;
    let mut found = OutgoingBundle::open(cluster, db).await?;
    let mut added = 0;
    let mut has_others = false;
    let count = async |_, difference, _| {
        match difference {
            Difference::Same => {}
            Difference::Missing => added += 1,
            Difference::Changed | Difference::Extra => has_others = true,
        }
        Ok(())
    };
    compare(saved, &mut found, count).await?;
    if has_others {
        return Err(Error::refusal(format!(
            "it has other keys or values, and a bundle is written only as a whole. To replace them, use 'restore \
             --db {}', or run FLUSHDB first",
            numbering::number_of_stored(db)
        )));
    }
    if added > 0 {
        saved.store(cluster, Some(&found)).await?;
    }
    Ok(added)
}

/// Compares the values of a file with those in the cluster.
fn missing(mut values: Vec<Sibling>, found: &[Version]) -> Missing {
    if !found.iter().any(|version| version.value.is_some()) {
        // The key has only tombstones. The first put replaces them all, even those that the file has too, so all of the
        // file's siblings must be written. A live value goes first.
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
    // A server replaces a timestamp that is ahead of its clock with its own time. So a stored value with an earlier
    // timestamp also matches.
    values.retain(|value| !take(&|version| value.is_equal(version) && value.written > Some(version.written)));
    Missing { values, replaces: false }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::time::Duration;

    use dkvs::{Client, ClientConfig, Durability, Hlc, QuorumKind, QuorumReport};

    use super::*;

    fn version(text: Option<&'static str>, written: u64) -> Version {
        Version { value: text.map(Bytes::from), written: Hlc::from_bits(written), expires: None }
    }

    #[track_caller]
    fn assert_missing(values: &[Sibling], found: &[Version], expected: &[Sibling], replaces: bool) {
        let expected = Missing { values: expected.to_vec(), replaces };
        assert_eq!(missing(values.to_vec(), found), expected);
    }

    #[tokio::test(start_paused = true)]
    async fn a_register_counts_as_written_if_an_attempt_with_an_unknown_outcome_has_left_its_value() {
        // The client sends nothing to this server.
        let server = UdpSocket::bind("127.0.0.1:0").unwrap();
        let list = format!("127.0.0.1 {} 1\n", server.local_addr().unwrap().port());
        let list = dkvs::servers::parse(&list, "test").unwrap();
        let client = Client::with_servers(list, ClientConfig::default()).await.unwrap();
        let cluster = Cluster::new(client, Durability::default());
        let report = QuorumReport {
            kind: QuorumKind::Write,
            needed: 1,
            owners: Vec::new(),
            stand_ins: Vec::new(),
            waited: Duration::ZERO,
        };
        for (first_error, is_equal, expected) in [
            (dkvs::Error::Unknown(report.clone()), true, Added::Register),
            (dkvs::Error::Unknown(report.clone()), false, Added::Taken),
            (dkvs::Error::Unavailable(report), true, Added::Taken),
        ] {
            let first_error = Cell::new(Some(first_error));
            let write = async || first_error.take().map_or(Ok(false), |error| Err(Error::Cluster(error)));
            let added = retry_if_absent(&cluster, false, write, async || is_equal).await;
            assert_eq!(added.unwrap(), expected);
        }
    }

    #[test]
    fn only_values_that_the_cluster_lacks_are_written() {
        let (a, b) = (Sibling::live("a", 5), Sibling::live("b", 6));
        let file = [a.clone(), b.clone()];
        assert_missing(&file, &[], &file, true);
        assert_missing(&file, &[version(Some("a"), 5)], std::slice::from_ref(&b), false);
        assert_missing(&file, &[version(Some("b"), 6), version(Some("a"), 5)], &[], false);
        assert_missing(&file, &[version(Some("c"), 5)], &file, false);
        assert_missing(std::slice::from_ref(&a), &[version(Some("a"), 9)], std::slice::from_ref(&a), false);
        assert_missing(std::slice::from_ref(&a), &[version(Some("a"), 4)], &[], false);
        let equal = [Sibling::live("a", 5), Sibling::live("a", 6)];
        assert_missing(&equal, &[version(Some("a"), 6)], std::slice::from_ref(&a), false);
        let timeless = Sibling { written: None, ..a };
        assert_missing(std::slice::from_ref(&timeless), &[version(Some("a"), 9)], &[], false);
    }

    #[test]
    fn deletions_are_replaced_and_come_back_if_the_file_has_them() {
        let file = [Sibling::deleted(7), Sibling::live("a", 5)];
        let value_first = [Sibling::live("a", 5), Sibling::deleted(7)];
        assert_missing(&file, &[version(None, 7)], &value_first, true);
        assert_missing(&file, &[version(Some("a"), 5)], &[Sibling::deleted(7)], false);
        assert_missing(&file, &[version(None, 7), version(Some("a"), 5)], &[], false);
    }
}
