//! The database of the cluster that gets the keys of one database of Redis, or is compared with them.
//!
//! The keys for a bundle wait in temporary files, so that it is changed only once all are read. Any others are handled
//! at once.

use dkvs::Bytes;
use futures::{StreamExt, stream};

use super::routes::Route;
use super::single_keys::{Access, CopyJob, settle_extra};
use crate::bundle::{BundleCollector, Difference, IncomingBundle};
use crate::cluster::{Cluster, Pipeline};
use crate::error::Error;
use crate::large::{ImportedKey, Keep};
use crate::terminal::{counted, key_text};

/// The single keys in flight that Redis lacks.
const EXTRAS_MAX: usize = 64;

pub(super) struct Destination<'a> {
    cluster: &'a Cluster,
    pub(super) route: Route,
    access: Access,
    collector: Option<BundleCollector>,
    pub(super) effects: Effects,
}

/// How the keys of the cluster have differed from those of Redis.
#[derive(Default)]
pub(super) struct Effects {
    pub(super) known: u64,
    pub(super) added: Affected,
    pub(super) changed: Affected,
    pub(super) extra: Affected,
}

#[derive(Default)]
pub(super) struct Affected {
    pub(super) keys: u64,
    example: Option<Bytes>,
}

impl<'a> Destination<'a> {
    /// `others` is the number of destinations that wait already.
    pub(super) fn new(cluster: &'a Cluster, route: Route, access: Access, others: usize) -> Self {
        let keep = if access == Access::Compare { Keep::Fingerprint } else { Keep::Elements };
        let collector =
            route.bundle().map(|db| BundleCollector::for_redis(db, keep, access.likeness(), others));
        Self { cluster, route, access, collector, effects: Effects::default() }
    }

    pub(super) async fn push(&mut self, entries: Vec<ImportedKey>) -> Result<(), Error> {
        if let Some(collector) = &mut self.collector {
            for entry in entries {
                collector.push(entry).await.map_err(|error| error.into_error(Error::NotChanged))?;
            }
            return Ok(());
        }
        let mut pipeline = Pipeline::new(self.cluster);
        for entry in entries {
            pipeline.push(CopyJob { db: self.route.section.db(), entry, access: self.access });
        }
        pipeline.flush();
        while let Some(outcome) = pipeline.next().await {
            let (key, difference) = outcome.map_err(|error| error.after(self.effects.stored()))?;
            self.effects.count(key, difference);
        }
        Ok(())
    }

    /// Takes keys that Redis lacks, outside a bundle.
    pub(super) async fn push_extra(&mut self, keys: Vec<Bytes>) -> Result<(), Error> {
        let Self { cluster, route, access, .. } = *self;
        let settle = async |key: Bytes| (settle_extra(cluster, route.section.db(), &key, access).await, key);
        let mut outcomes = stream::iter(keys).map(&settle).buffer_unordered(EXTRAS_MAX);
        while let Some((difference, key)) = outcomes.next().await {
            if let Some(difference) = difference? {
                self.effects.count(key, difference);
            }
        }
        Ok(())
    }

    /// Takes the pushed keys, if they are for a bundle.
    pub(super) async fn collected(&mut self) -> Result<Option<IncomingBundle>, Error> {
        let Some(collector) = self.collector.take() else { return Ok(None) };
        Ok(Some(collector.finish().await?))
    }
}

impl Effects {
    /// The keys that were written, or were there already.
    fn stored(&self) -> u64 {
        self.known + self.added.keys + self.changed.keys
    }

    pub(super) fn differs(&self) -> bool {
        self.added.keys + self.changed.keys + self.extra.keys > 0
    }

    pub(super) fn count(&mut self, key: Bytes, difference: Difference) {
        let affected = match difference {
            Difference::Same => return self.known += 1,
            Difference::Missing => &mut self.added,
            Difference::Changed => &mut self.changed,
            Difference::Extra => &mut self.extra,
        };
        affected.keys += 1;
        affected.example = Some(key);
    }
}

impl Affected {
    /// Completes a phrase that `start` begins, such as "overwrite". `None` without any key.
    pub(super) fn in_words(&self, start: &str) -> Option<String> {
        let example = key_text(self.example.as_ref()?);
        Some(format!("{start} {}, such as \"{example}\"", counted(self.keys, "key")))
    }
}
