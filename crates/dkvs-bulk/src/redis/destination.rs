//! The database of the cluster that gets the keys of one database of Redis.
//!
//! The keys for a bundle wait in temporary files, so that it is changed only once all are read. Any others are written at
//! once.

use dkvs::Bytes;
use futures::{StreamExt, TryStreamExt, stream};

use super::routes::Route;
use super::single_keys::{CopyJob, delete, is_same_time};
use crate::bundle::{self, BundleCollector, Difference, IncomingBundle, OutgoingBundle, Patcher};
use crate::cluster::{Cluster, Pipeline, UNKNOWN_TIME};
use crate::error::{Error, is_refusal};
use crate::large::{ImportedKey, Keep};
use crate::terminal::{counted, key_text};

/// The deletions of single keys in flight.
const DELETIONS_MAX: usize = 64;

pub(super) struct Destination<'a> {
    cluster: &'a Cluster,
    pub(super) route: Route,
    /// Whether it may overwrite and delete keys.
    may_replace: bool,
    collector: Option<BundleCollector>,
    /// The new contents of the bundle, and the version with which they were compared.
    compared: Option<(IncomingBundle, OutgoingBundle<'a>)>,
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
    pub(super) fn new(cluster: &'a Cluster, route: Route, may_replace: bool, others: usize) -> Self {
        // Redis returns no key that has expired.
        let collector =
            route.bundle().map(|db| BundleCollector::new(db, Keep::Elements, UNKNOWN_TIME, others));
        Self { cluster, route, may_replace, collector, compared: None, effects: Effects::default() }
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
            pipeline.push(CopyJob { db: self.route.section.db(), entry, may_replace: self.may_replace });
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
        keys.iter().for_each(|key| self.effects.count(key.clone(), Difference::Extra));
        if !self.may_replace {
            return Ok(());
        }
        let deletions = stream::iter(keys).map(|key| delete(self.cluster, self.route.section.db(), key));
        deletions.buffer_unordered(DELETIONS_MAX).try_collect().await
    }

    /// Stores the pushed keys, and deletes those that are `gone`. All others stay.
    pub(super) async fn patch(mut self, gone: Vec<Bytes>, patcher: &Patcher<'_>) -> Result<(), Error> {
        match self.collector.take() {
            Some(collector) => patcher.apply(collector.finish().await?, gone).await,
            None => self.push_extra(gone).await,
        }
    }

    /// Compares a bundle with the pushed keys, which must be all.
    pub(super) async fn compare(&mut self) -> Result<(), Error> {
        let Some(collector) = self.collector.take() else { return Ok(()) };
        let wanted = collector.finish().await?;
        let mut found = OutgoingBundle::open(self.cluster, wanted.db).await.map_err(Error::of_registers)?;
        let count = async |key, difference, _| {
            self.effects.count(key, difference);
            Ok(())
        };
        bundle::compare(&wanted, &mut found, is_same_time, count).await.map_err(Error::of_registers)?;
        self.compared = Some((wanted, found));
        Ok(())
    }

    /// What the user has to allow first, if anything.
    pub(super) fn objection(&self) -> Option<String> {
        let Effects { known, added, changed, extra } = &self.effects;
        // A new key in a bundle that is in use may undo work: a queue that workers have drained here is a key that only
        // Redis has.
        let is_in_use = self.route.bundle().is_some() && known + changed.keys + extra.keys > 0;
        let effects = [
            changed.in_words("overwrite"),
            extra.in_words("delete"),
            added.in_words("add").filter(|_| is_in_use),
        ];
        let effects = Vec::from_iter(effects.into_iter().flatten());
        (!self.may_replace && !effects.is_empty()).then(|| {
            format!("in database {}, the import would {}", self.route.number, effects.join(", and "))
        })
    }

    /// Replaces a bundle that has differed.
    pub(super) async fn store(&mut self) -> Result<(), Error> {
        let Effects { added, changed, extra, .. } = &self.effects;
        let differs = added.keys + changed.keys + extra.keys > 0;
        let Some((wanted, found)) = self.compared.take().filter(|_| differs) else { return Ok(()) };
        match wanted.store(self.cluster, (!self.may_replace).then_some(&found)).await {
            Err(Error::Cluster(error)) if is_refusal(&error) => {
                Err(Error::NotChanged(format!("database {} was not imported: {error}", self.route.number)))
            }
            stored => stored.map_err(Error::of_registers),
        }
    }
}

impl Effects {
    /// The keys that were written, or were there already.
    pub(super) fn stored(&self) -> u64 {
        self.known + self.added.keys + self.changed.keys
    }

    fn count(&mut self, key: Bytes, difference: Difference) {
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
    fn in_words(&self, verb: &str) -> Option<String> {
        let example = key_text(self.example.as_ref()?);
        Some(format!("{verb} {}, such as \"{example}\"", counted(self.keys, "key")))
    }
}
