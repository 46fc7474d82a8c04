//! Compares a bundle in the cluster with the bundle that would replace it, key by key.

use std::cmp::Ordering;
use std::io;

use dkvs::{Bytes, WallMs};
use dkvs_commands::transaction::KeyRecord;

use super::{IncomingBundle, OutgoingBundle};
use crate::error::Error;
use crate::format::expiry_in_file;
use crate::large::{Fetched, Fingerprint, Outgoing};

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

/// Whether two expiries count as equal.
type SameExpiry = fn(Option<WallMs>, Option<WallMs>) -> bool;

/// Passes each key of either bundle to `take`, with how it differs.
pub(crate) async fn compare(
    wanted: &IncomingBundle,
    found_keys: &mut OutgoingBundle<'_>,
    is_same_expiry: SameExpiry,
    mut take: impl FnMut(Bytes, Difference),
) -> Result<(), Error> {
    let mut wanted_keys = wanted.keys()?;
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
        match (wanted.take_if(|_| order.is_le()), found.take_if(|_| order.is_ge())) {
            (Some(wanted), Some(found)) => {
                take(wanted.name, of_values(&wanted.record, &found.value, is_same_expiry).await?);
            }
            (Some(wanted), None) => take(wanted.name, Difference::Missing),
            (None, Some(found)) => take(found.name, Difference::Extra),
            (None, None) => return Ok(()),
        }
    }
}

/// Compares two values of one key. Until its upload, `wanted` carries the digest of its value in the field `revision`.
async fn of_values(
    wanted: &KeyRecord,
    found: &Fetched<Outgoing>,
    is_same_expiry: SameExpiry,
) -> io::Result<Difference> {
    let (stored, fingerprint) = match found {
        Fetched::Flat(stored) => (stored, Fingerprint::of_flat(stored.kind, &stored.value)),
        Fetched::Large(large) => (&large.stored, large.fingerprint().await?),
    };
    let is_same = wanted.revision == fingerprint.digest()
        && is_same_expiry(wanted.value.expires, expiry_in_file(stored));
    Ok(if is_same { Difference::Same } else { Difference::Changed })
}
