//! Compares a bundle in the cluster with the bundle that would replace it, key by key.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::io;

use dkvs::register::Value;
use dkvs::{Bytes, WallMs};
use dkvs_commands::transaction::KeyRecord;
use dkvs_core::numbering;

use super::outgoing::{download_key, look_up};
use super::{IncomingBundle, ORDERS, OutgoingBundle};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::format::expiry_in_file;
use crate::has_expired;
use crate::large::{Fetched, Likeness, Outgoing};
use crate::terminal::Progress;

/// Expiries of moved keys count as equal if they are this close, because each is computed from a time to live.
const EXPIRY_TOLERANCE_MS: u64 = 5_000;

/// How a key in the cluster differs from what is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Difference {
    Same,
    Changed,
    /// The cluster lacks the key.
    Missing,
    /// Only the cluster has the key.
    Extra,
}

/// What a comparison needs to know of one side's key.
#[derive(Clone, Copy)]
pub(crate) struct Summary {
    pub(crate) digest: u64,
    pub(crate) expires: Option<WallMs>,
}

/// Passes each key of either bundle to `take`, with how it differs, and the collected value that it should have.
pub(crate) async fn compare(
    wanted: &IncomingBundle,
    found_keys: &mut OutgoingBundle<'_>,
    mut take: impl AsyncFnMut(Bytes, Difference, Option<Value>) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut wanted_keys = wanted.keys()?;
    let mut progress = Progress::new(Some(ORDERS));
    let number = numbering::number_of_stored(wanted.db);
    let likeness = wanted.likeness;
    let now = found_keys.cluster.now();
    let mut wanted = None;
    let mut found = None;
    loop {
        if wanted.is_none() {
            wanted = wanted_keys.next().await?;
        }
        if found.is_none() {
            found = found_keys.next().await?;
        }
        let order = match (&wanted, &found) {
            (Some(wanted), Some(found)) => (wanted.order, &wanted.name).cmp(&(found.order, &found.name)),
            // One side has ended. With `Equal`, the other side's key is taken below.
            _ => Ordering::Equal,
        };
        let (name, record) = wanted.take_if(|_| order.is_le()).map(|key| (key.name, key.record)).unzip();
        let (name, summary) = match (name, found.take_if(|_| order.is_ge())) {
            (_, Some(found)) => {
                progress.update(found.order, || format!("comparing database {number}"));
                (found.name, Some(Summary::of_found(&found.value, likeness).await?))
            }
            (Some(name), None) => (name, None),
            (None, None) => return Ok(()),
        };
        let collected = record.as_ref().map(Summary::of_collected);
        if let Some(difference) = Difference::between(collected, summary, likeness, now) {
            take(name, difference, record.map(|record| record.value)).await?;
        }
    }
}

/// Returns how the keys with these `names` differ. The bundle should lack those that are not among the `wanted` keys.
pub(crate) async fn compare_named(
    cluster: &Cluster,
    wanted: &IncomingBundle,
    names: &[Bytes],
) -> Result<Vec<(Bytes, Difference)>, Error> {
    let mut summaries = BTreeMap::new();
    let mut keys = wanted.keys()?;
    while let Some(key) = keys.next().await? {
        summaries.insert(key.name, Summary::of_collected(&key.record));
    }
    let mut differences = Vec::with_capacity(names.len());
    for (name, value) in names.iter().zip(look_up(cluster, wanted.db, names).await?) {
        let mut found = None;
        if let Some(value) = value {
            found = Some(
                Summary::of_found(&download_key(cluster, wanted.db, value).await?, wanted.likeness).await?,
            );
        }
        let difference =
            Difference::between(summaries.get(name).copied(), found, wanted.likeness, cluster.now());
        differences.extend(difference.map(|difference| (name.clone(), difference)));
    }
    Ok(differences)
}

impl Summary {
    pub(crate) async fn of_found(found: &Fetched<Outgoing>, likeness: Likeness) -> io::Result<Self> {
        Ok(Self {
            digest: found.fingerprint().await?.digest(likeness),
            expires: expiry_in_file(found.stored()),
        })
    }

    /// Until its upload, a collected key carries the digest of its value in the field `revision`.
    fn of_collected(record: &KeyRecord) -> Self {
        Self { digest: record.revision, expires: record.value.expires }
    }
}

impl Difference {
    /// `None` if neither side has the key. A moved key may expire between the reads of the two sides, and then counts
    /// as absent. `now` is the cluster's time after both reads.
    pub(crate) fn between(
        wanted: Option<Summary>,
        found: Option<Summary>,
        likeness: Likeness,
        now: WallMs,
    ) -> Option<Self> {
        let is_moved = likeness != Likeness::Exact;
        let is_ending = |key: Summary| has_expired(key.expires, now + EXPIRY_TOLERANCE_MS);
        match (wanted, found) {
            (None, None) => None,
            (Some(wanted), None) if is_moved && has_expired(wanted.expires, now) => None,
            (Some(wanted), None) if likeness == Likeness::Settled && is_ending(wanted) => None,
            (Some(_), None) => Some(Self::Missing),
            (None, Some(found)) if is_moved && is_ending(found) => None,
            (None, Some(_)) => Some(Self::Extra),
            (Some(wanted), Some(found)) => {
                let is_near = |(one, other): (WallMs, WallMs)| one.abs_diff(other) < EXPIRY_TOLERANCE_MS;
                let is_same_expiry = wanted.expires == found.expires
                    || is_moved && wanted.expires.zip(found.expires).is_some_and(is_near);
                Some(if wanted.digest == found.digest && is_same_expiry { Self::Same } else { Self::Changed })
            }
        }
    }
}
