//! Restores bundles. A whole one is replaced atomically, and selected keys are patched.

use std::sync::Arc;

use dkvs::Bytes;
use dkvs_core::keyspace::Keyspace;
use dkvs_core::numbering;

use super::Restore;
use super::compare::Effect;
use super::key::Pass;
use super::merge::Merge;
use super::tally::Tally;
use crate::bundle::{
    self, BundleCollector, BundleLines, Difference, IncomingBundle, OutgoingBundle, Patcher,
};
use crate::error::{Error, is_refusal};
use crate::format::{Holds, Name, Section};
use crate::terminal::{Progress, grouped, note};

impl Restore {
    /// Fails before the first write if the cluster cannot store the file's bundles. Warns of bundles that are not
    /// restored.
    pub(super) async fn check_bundles(&self) -> Result<(), Error> {
        let saved = self.summary.databases.keys().copied().filter(|db| Section::Registers(*db).is_bundle());
        let saved: Vec<_> = saved.filter(|db| self.has(Section::Registers(*db))).collect();
        if !saved.is_empty() {
            self.cluster.require_bundles().await.map_err(Error::of_registers)?;
        }
        let in_use = self.bundles_in_use().await?;
        if !self.summary.header.with_bundles && in_use.iter().any(|db| !saved.contains(db)) {
            note(
                "the file is of an older release, which has no bundles, so those of the cluster stay as they are",
            );
        }
        Ok(())
    }

    /// Visits each bundle of the cluster, and of the file. `merge` must have returned all other keys.
    pub(super) async fn walk_bundles(
        &self,
        mut merge: Merge<'_>,
        pass: Pass,
        tally: &mut Tally,
        progress: &mut Progress,
    ) -> Result<(), Error> {
        let bad = |reason: String| self.archive.bad(&reason);
        let mut lines = BundleLines::new(pass.keep(), self.cluster.now());
        let mut keys = 0;
        while let Some((name, holds)) = merge.next_bundled().await? {
            if let Holds::Register(line) = holds
                && self.has(Section::Registers(line.db))
                && self.selection.has(&name.key)
            {
                tally.matches.add(&self.selection, &name.key);
                lines.push(name.key, line).await.map_err(|error| error.into_error(bad))?;
                keys += 1;
            }
            progress.update(merge.file_bytes(), || format!("reading bundles: {} keys", grouped(keys)));
        }
        let mut bundles = lines.finish().await.map_err(|error| error.into_error(bad))?;
        // A bundle that only the cluster has is restored as an empty one, if the export has searched for bundles.
        if self.summary.header.with_bundles && pass != Pass::Fill {
            for db in self.bundles_in_use().await? {
                if bundles.iter().all(|saved| saved.db != db) {
                    bundles.push(
                        BundleCollector::new(db, pass.keep(), self.cluster.now(), bundles.len())
                            .finish()
                            .await?,
                    );
                }
            }
        }
        progress.clear();
        for saved in bundles.into_iter().map(Arc::new) {
            self.cluster.check_open(Keyspace::Bundle(saved.db)).map_err(|reason| {
                Error::NotChanged(format!("{reason}, or choose other databases with --db"))
            })?;
            match self.visit_bundle(&saved, pass, tally).await {
                Ok(visited) => *tally = visited,
                Err(Error::Cluster(error)) if is_refusal(&error) => {
                    return Err(Error::NotChanged(format!(
                        "database {} was not restored: {error}",
                        numbering::number_of_stored(saved.db)
                    )));
                }
                Err(error) => return Err(error.of_registers()),
            }
        }
        Ok(())
    }

    /// The cluster's bundles that have keys and that `--db` selects.
    async fn bundles_in_use(&self) -> Result<Vec<u8>, Error> {
        if self.summary.header.registers_left_out {
            return Ok(Vec::new());
        }
        let in_use = self.cluster.bundles_in_use().await.map_err(Error::of_registers)?;
        Ok(in_use.into_iter().filter(|db| self.has(Section::Registers(*db))).collect())
    }

    /// Restores one bundle. Returns a copy of `before` with the bundle's keys added, so that a failed write adds none.
    async fn visit_bundle(
        &self,
        saved: &Arc<IncomingBundle>,
        pass: Pass,
        before: &Tally,
    ) -> Result<Tally, Error> {
        let selects = |name: &[u8]| self.selection.has(name);
        let mut found = OutgoingBundle::open(&self.cluster, saved.db).await?;
        found.selects = &selects;
        let is_patched = self.selection.is_partial() && pass != Pass::Plan;
        let patcher = is_patched.then(|| Patcher::new(&self.cluster));
        let mut patch = patcher.as_ref().map(|patcher| patcher.begin(saved.clone()));
        let mut tally = before.clone();
        tally.gone += saved.expired;
        let visit = async |key: Bytes, difference, value| {
            let effect = match difference {
                Difference::Same => Effect::Same,
                Difference::Missing => Effect::Add,
                Difference::Changed | Difference::Extra if is_patched && pass == Pass::Fill => Effect::Kept,
                Difference::Changed => Effect::Replace,
                Difference::Extra => Effect::Delete,
            };
            if let Some(patch) = &mut patch
                && !matches!(effect, Effect::Same | Effect::Kept)
            {
                patch.push(key.clone(), value).await?;
            }
            tally.matches.add(&self.selection, &key);
            tally.count(Name::new(Section::Registers(saved.db), key), effect);
            Ok(())
        };
        bundle::compare(saved, &mut found, visit).await?;
        if let Some(patch) = &mut patch {
            return patch.flush().await.map(|()| tally);
        }
        match pass {
            _ if tally.changes() == before.changes() => {}
            Pass::Plan => {}
            Pass::Overwrite => _ = saved.store(&self.cluster, None).await?,
            Pass::Fill if tally.only_adds() => _ = saved.store(&self.cluster, Some(&found)).await?,
            Pass::Fill => return Err(Error::refusal("another client has written to it meanwhile")),
        }
        Ok(tally)
    }
}
