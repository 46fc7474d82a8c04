//! Compares a bundle in the cluster with the bundle that would replace it, key by key.

use std::cmp::Ordering;
use std::io;

use dkvs::register::Value;
use dkvs::{Bytes, WallMs};
use dkvs_commands::transaction::KeyRecord;

use super::{IncomingBundle, ORDERS, OutgoingBundle};
use crate::error::Error;
use crate::format::{expiry_in_file, number_of};
use crate::large::{Fetched, Fingerprint, Outgoing};
use crate::terminal::Progress;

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

/// Passes each key of either bundle to `take`, with how it differs, and the collected value that it should have.
pub(crate) async fn compare(
    wanted: &IncomingBundle,
    found_keys: &mut OutgoingBundle<'_>,
    is_same_expiry: SameExpiry,
    mut take: impl AsyncFnMut(Bytes, Difference, Option<Value>) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut wanted_keys = wanted.keys()?;
    let mut progress = Progress::new(Some(ORDERS));
    let number = number_of(wanted.db);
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
                progress.update(found.order, || format!("comparing database {number}"));
                let difference = of_values(&wanted.record, &found.value, is_same_expiry).await?;
                take(wanted.name, difference, Some(wanted.record.value)).await?;
            }
            (Some(wanted), None) => take(wanted.name, Difference::Missing, Some(wanted.record.value)).await?,
            (None, Some(found)) => {
                progress.update(found.order, || format!("comparing database {number}"));
                take(found.name, Difference::Extra, None).await?;
            }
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
