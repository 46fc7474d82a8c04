//! Writes or compares the keys of Redis one by one, with registers or with quorum keys.

use dkvs::register::Kind;
use dkvs::{Bytes, Got, WallMs};
use dkvs_driver::front_end::write_run::RunChange;
use dkvs_proto::message::run::RunOutcome;

use crate::bundle::{Difference, Summary};
use crate::cluster::{Cluster, KeyJob, put, put_in_run, set, set_in_run};
use crate::error::Error;
use crate::format::{Content, Sibling};
use crate::large::{Fingerprint, ImportedKey, Likeness, Payload, download};

/// What may happen to the keys of the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Compare,
    Add,
    /// They may also be overwritten and deleted.
    Replace,
}

impl Access {
    pub(super) fn likeness(self) -> Likeness {
        if self == Self::Compare { Likeness::Settled } else { Likeness::Moved }
    }
}

/// Copies one Redis key to the quorum keys, or to the registers of `db`.
pub(super) struct CopyJob {
    pub(super) db: Option<u8>,
    pub(super) entry: ImportedKey,
    pub(super) access: Access,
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
            _ if self.access == Access::Compare => None,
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
        let wanted = Summary { digest: value.fingerprint(kind).digest(Likeness::Moved), expires };
        let compare = |found| {
            Difference::between(Some(wanted), found, self.access.likeness(), cluster.now())
                .unwrap_or(Difference::Same)
        };
        let must_write = |difference| match self.access {
            Access::Compare => false,
            Access::Add => difference == Difference::Missing,
            Access::Replace => difference != Difference::Same,
        };
        if let Some(db) = self.db {
            let difference = compare(of_register(cluster, db, &key).await?);
            if must_write(difference) {
                let register = cluster.client.register(db, key);
                let write = async || set(&register, kind, &value, expires).await?.await.map_err(Error::from);
                cluster.retry(write).await?;
            }
            return Ok(difference);
        }
        let Payload::Flat(value) = value else { unreachable!("quorum keys take only strings") };
        let got = cluster.get(&key).await?;
        let difference = compare(of_quorum_key(&got));
        let context = got.context().clone();
        drop(got);
        if must_write(difference) {
            let value = sibling(value, expires);
            cluster.retry(|| put(cluster, &key, &value).context(&context)).await?;
        }
        Ok(difference)
    }
}

/// Handles a quorum key, or a register of `db`, that Redis lacks. Returns how it has differed, unless it has expired.
pub(super) async fn settle_extra(
    cluster: &Cluster,
    db: Option<u8>,
    key: &Bytes,
    access: Access,
) -> Result<Option<Difference>, Error> {
    let found = match db {
        Some(db) if access == Access::Replace => {
            let register = cluster.client.register(db, key.clone());
            return cluster.retry(|| register.delete()).await.map(|_| Some(Difference::Extra));
        }
        Some(db) => of_register(cluster, db, key).await?,
        None => {
            let got = cluster.get(key).await?;
            if access == Access::Replace && got.live() > 0 {
                cluster.retry(|| cluster.client.delete(key.clone()).context(got.context())).await?;
            }
            of_quorum_key(&got)
        }
    };
    Ok(Difference::between(None, found, Likeness::Moved, cluster.now()))
}

async fn of_register(cluster: &Cluster, db: u8, key: &Bytes) -> Result<Option<Summary>, Error> {
    let register = cluster.client.register(db, key.clone());
    let Some(found) = Box::pin(cluster.retry(|| download(&register))).await? else { return Ok(None) };
    Ok(Some(Summary::of_found(&found, Likeness::Moved).await?))
}

/// A key with siblings equals no value of Redis.
fn of_quorum_key(got: &Got) -> Option<Summary> {
    if let [only] = got.versions()
        && let Some(value) = &only.value
    {
        let digest = Fingerprint::of_flat(Kind::STRING, value).digest(Likeness::Moved);
        return Some(Summary { digest, expires: only.expires });
    }
    (got.live() > 0).then(|| Summary { digest: rand::random(), expires: None })
}

fn sibling(value: Bytes, expires: Option<WallMs>) -> Sibling {
    Sibling { content: Content::Value(value), written: None, expires }
}
