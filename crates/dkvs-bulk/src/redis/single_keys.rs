//! Writes the keys of Redis one by one, to registers or to quorum keys.

use dkvs::{Bytes, WallMs};
use dkvs_driver::front_end::write_run::RunChange;
use dkvs_proto::message::run::RunOutcome;

use crate::bundle::Difference;
use crate::cluster::{Cluster, KeyJob, has_live, put, put_in_run, set, set_in_run};
use crate::error::Error;
use crate::format::{Content, Sibling};
use crate::large::{ImportedKey, Payload, find};

/// Expiries this close count as equal, because each run computes them anew from times to live.
const EXPIRY_TOLERANCE_MS: u64 = 5_000;

/// Copies one Redis key to the quorum keys, or to the registers of `db`.
pub(super) struct CopyJob {
    pub(super) db: Option<u8>,
    pub(super) entry: ImportedKey,
    /// Whether it may overwrite another value.
    pub(super) may_replace: bool,
}

impl KeyJob for CopyJob {
    /// The key, and how it has differed.
    type Outcome = Result<(Bytes, Difference), Error>;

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
        Ok((self.entry.key, Difference::Missing))
    }

    async fn run_alone(self, cluster: &Cluster, in_run: RunOutcome) -> (Self::Outcome, usize) {
        let len = self.value_len();
        let key = self.entry.key.clone();
        let outcome = self.write(cluster).await.map(|difference| match difference {
            // The run has probably written the value.
            Difference::Same if in_run == RunOutcome::Unknown => (key, Difference::Missing),
            Difference::Same | Difference::Changed | Difference::Missing | Difference::Extra => {
                (key, difference)
            }
        });
        (outcome, len)
    }
}

impl CopyJob {
    /// Writes the value with its expiry, unless the cluster has it already, or has another that must stay.
    async fn write(self, cluster: &Cluster) -> Result<Difference, Error> {
        let ImportedKey { key, kind, value, expires } = self.entry;
        let must_write = |difference| {
            difference == Difference::Missing || (difference == Difference::Changed && self.may_replace)
        };
        if let Some(db) = self.db {
            let register = cluster.client.register(db, key);
            let difference = match cluster.retry(|| find(&register, Some((kind, &value)))).await? {
                Some(found) if found.is_equal && is_same_time(expires, found.stored.expires) => {
                    Difference::Same
                }
                Some(_) => Difference::Changed,
                None => Difference::Missing,
            };
            if must_write(difference) {
                let write = async || set(&register, kind, &value, expires).await?.await.map_err(Error::from);
                cluster.retry(write).await?;
            }
            return Ok(difference);
        }
        let Payload::Flat(value) = value else { unreachable!("quorum keys take only strings") };
        let got = cluster.get(&key).await?;
        let difference = match got.versions() {
            [ours] if ours.value.as_ref() == Some(&value) && is_same_time(expires, ours.expires) => {
                Difference::Same
            }
            _ if has_live(&got) => Difference::Changed,
            _ => Difference::Missing,
        };
        let context = got.context().clone();
        drop(got);
        if must_write(difference) {
            let value = sibling(value, expires);
            cluster.retry(|| put(cluster, &key, &value).context(&context)).await?;
        }
        Ok(difference)
    }
}

/// Deletes a quorum key, or a register of `db`.
pub(super) async fn delete(cluster: &Cluster, db: Option<u8>, key: Bytes) -> Result<(), Error> {
    if let Some(db) = db {
        let register = cluster.client.register(db, key);
        return cluster.retry(|| register.delete()).await.map(drop);
    }
    let got = cluster.get(&key).await?;
    if has_live(&got) {
        cluster.retry(|| cluster.client.delete(key.clone()).context(got.context())).await?;
    }
    Ok(())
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
