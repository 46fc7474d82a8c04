//! `restore`: makes the keys of a cluster equal to those of a backup.
//!
//! It reads the file three times: to verify it, to say what will change, and to change it. The last two passes merge
//! the file with the cluster's listing, so memory does not grow with the keys. Nothing is carried from the plan to the
//! last pass: each key is compared again right before it is written. So a restore can be repeated at any time.

mod archive;

mod selection;

mod merge;

mod compare;

mod key;

mod bundle;

mod numbering;

mod revoked;

mod tally;

use std::collections::BTreeSet;
use std::time::Duration;

use dkvs::register::DATABASES;
use dkvs_core::item::ItemName;
use dkvs_core::numbering::NoDatabase;
use dkvs_driver::listing::Listing;

use self::archive::Archive;
pub use self::key::Pass;
use self::key::RestoreJob;
use self::merge::{Merge, Pair};
use self::numbering::CLOSING;
pub use self::selection::Selection;
use self::tally::Tally;
use crate::cluster::{Cluster, Pipeline};
use crate::error::Error;
use crate::format::{Contents, Input, Name, Section};
use crate::terminal::{Progress, grouped, note, until_ctrl_c};
use crate::verify::{MAY_LACK_KEYS, Summary};

/// A verified file, and the cluster that it is restored to.
pub struct Restore {
    selection: Selection,
    /// The only section to restore, if the user has named a database.
    only: Option<Section>,
    closes_low_numbers: bool,
    /// The revoked names of the file that the cluster still accepts.
    new_revoked: BTreeSet<String>,
    archive: Archive,
    summary: Summary,
    cluster: Cluster,
}

impl Restore {
    /// Verifies the file, and only then awaits `cluster`. The caller must give `cluster` a read quorum that finds all
    /// acknowledged writes.
    pub async fn open<E: From<Error>>(
        input: Input,
        selection: Selection,
        cluster: impl Future<Output = Result<Cluster, E>>,
    ) -> Result<Self, E> {
        let archive = Archive::open(input).await?;
        let summary = archive.verify().await?;
        let only = selection.number.map(|number| section_of(number, &summary)).transpose()?;
        if summary.header.registers_left_out && only.is_some_and(|only| only != Section::Keys) {
            return Err(archive
                .bad("it was made without bundles and registers, so --db has nothing to restore")
                .into());
        }
        let mut restore = Self {
            selection,
            only,
            closes_low_numbers: false,
            new_revoked: BTreeSet::new(),
            archive,
            summary,
            cluster: cluster.await?,
        };
        // This also replaces the view of an empty server, by which the cluster would have no items or bundles.
        restore.cluster.try_learn_time().await;
        restore.check_registers().await?;
        restore.check_items().await?;
        restore.check_bundles().await?;
        restore.closes_low_numbers = restore.check_numbers().await?;
        restore.new_revoked = restore.choose_revoked().await?;
        restore.remark();
        Ok(restore)
    }

    /// Counts what a restore would change, and writes nothing.
    pub async fn plan(&self) -> Result<Tally, Error> {
        let mut plan = Tally::default();
        until_ctrl_c(self.walk(Pass::Plan, &mut plan)).await?;
        plan.check_none_refused()?;
        self.selection.check_matched(&plan.matches)?;
        Ok(plan)
    }

    pub async fn is_cluster_empty(&self) -> Result<bool, Error> {
        let has_keys = self.cluster.has_keys(Listing::Keys).await? || self.cluster.has_items().await?;
        Ok(!has_keys && self.cluster.databases_in_use().await.map_err(Error::of_registers)?.is_empty())
    }

    pub async fn apply(&self, pass: Pass) -> Result<Tally, Error> {
        let mut done = Tally::default();
        match until_ctrl_c(Box::pin(self.change(pass, &mut done))).await {
            Ok(()) => Ok(done),
            Err(cause) => Err(Error::PartlyRestored { cause: cause.into(), changed: done.changes() }),
        }
    }

    pub fn in_words(&self, plan: &Tally) -> String {
        let title = self.summary.title(self.cluster.timestamp());
        let mut text = format!("{} is {title}. Restoring it will\n{}", self.archive.name, plan.table());
        if self.closes_low_numbers {
            text += &format!("\n{CLOSING}");
        }
        if let Some(names) = self.new_revoked() {
            text += &format!("\nIt will first revoke {names} for good, which needs the role admin.");
        }
        text
    }

    pub fn json(&self, tally: &Tally, is_dry_run: bool, time: Duration) -> serde_json::Value {
        let mut json = tally.json(is_dry_run, time);
        json["new_redis_db0"] = self.closes_low_numbers.then_some(dkvs::Numbering::Closed.name()).into();
        json["new_revoked"] = self.new_revoked.iter().cloned().collect();
        json
    }

    /// Makes the changes in the order that shows no key to a revoked client.
    async fn change(&self, pass: Pass, done: &mut Tally) -> Result<(), Error> {
        if !self.new_revoked.is_empty() {
            self.cluster.revoke(&self.new_revoked).await?;
        }
        if self.closes_low_numbers {
            self.close_low_numbers().await?;
        }
        self.walk(pass, done).await?;
        done.check_none_refused()
    }

    /// Fails before the first write if the file has registers, and the cluster cannot store them.
    async fn check_registers(&self) -> Result<(), Error> {
        let Some(&db) =
            self.summary.databases.keys().find(|db| **db < DATABASES && self.has(Section::Registers(**db)))
        else {
            return Ok(());
        };
        self.cluster.require_registers(db).await.map_err(Error::of_registers)
    }

    /// Fails before the first write if the file has items, and the cluster cannot list them. Warns if the file predates
    /// items.
    async fn check_items(&self) -> Result<(), Error> {
        if self.summary.items > 0 && self.has(Section::Items) {
            self.cluster.has_keys(Listing::Items).await?;
        } else if !self.summary.header.with_items
            && self.has(Section::Items)
            && self.cluster.has_items().await?
        {
            note(
                "the file is of an older release, which has no items, so those of the cluster stay as they are",
            );
        }
        Ok(())
    }

    /// Warns of effects that a user may not expect.
    fn remark(&self) {
        let header = &self.summary.header;
        if header.registers_left_out {
            note("the file was made without registers and bundles, so those of the cluster stay as they are");
        }
        if header.may_lack_keys {
            note(&format!("{MAY_LACK_KEYS}, so quorum keys that it lacks stay as they are"));
        }
    }

    /// Whether the restore covers this section.
    fn has(&self, section: Section) -> bool {
        self.only.is_none_or(|only| only == section)
            && !(section.db().is_some() && self.summary.header.registers_left_out)
    }

    /// Whether the restore may touch this key. A key that the file lacks is left alone if the export may have missed
    /// it.
    fn covers(&self, Pair { name, saved, .. }: &Pair) -> bool {
        let header = &self.summary.header;
        let may_be_missed = match name.section() {
            Section::Keys => header.may_lack_keys,
            Section::Items => header.may_lack_keys || !header.with_items,
            Section::Registers(_) => false,
        };
        self.has(name.section())
            && self.selection.has(selected_by(name))
            && (saved.is_some() || !may_be_missed)
    }

    /// The sections to list: those that may have keys and that the restore covers, in the order of the file.
    async fn sections(&self) -> Result<Vec<Section>, Error> {
        let mut sections = vec![Section::Keys];
        if self.cluster.client.has_registers() {
            sections.push(Section::Items);
        }
        if !self.summary.header.registers_left_out {
            let in_use = self.cluster.databases_in_use().await.map_err(Error::of_registers)?;
            sections.extend(in_use.into_iter().map(Section::Registers));
        }
        sections.retain(|section| self.has(*section) && !section.is_bundle());
        Ok(sections)
    }

    /// Visits each key of the file or the cluster that the restore covers, many of them concurrently.
    async fn walk(&self, pass: Pass, tally: &mut Tally) -> Result<(), Error> {
        // A pass that fills an empty cluster only adds keys, so it needs no listing.
        let sections = if pass == Pass::Fill { Vec::new() } else { self.sections().await? };
        let mut merge =
            Merge::new(Contents::new(self.archive.input()?, pass.keep()), &self.cluster, sections);
        let mut progress = Progress::new(Some(self.archive.len));
        let mut pipeline = Pipeline::new(&self.cluster);
        let mut is_merged = false;
        let doing = if pass == Pass::Plan { "comparing" } else { "restoring" };
        loop {
            let has_capacity = pipeline.has_capacity();
            tokio::select! {
                biased;
                Some((name, outcome)) = pipeline.next() => tally.add(name, outcome, &progress)?,
                pair = merge.next(), if !is_merged && has_capacity => match pair? {
                    Some(pair) if self.covers(&pair) => {
                        tally.matches.add(&self.selection, selected_by(&pair.name));
                        pipeline.push(RestoreJob::new(pair, pass));
                    }
                    Some(_) => {}
                    None => {
                        is_merged = true;
                        pipeline.flush();
                    }
                },
                else => break,
            }
            progress.update(merge.file_bytes(), || format!("{doing}: {} keys", grouped(tally.keys())));
        }
        Box::pin(self.walk_bundles(merge, pass, tally, &mut progress)).await
    }
}

/// What `--key` and `--prefix` are compared with: the key, or the partition key of an item.
fn selected_by(name: &Name) -> &[u8] {
    ItemName::of(&name.key).map_or(&name.key[..], |item| item.partition_key)
}

/// The section that `--db` selects.
fn section_of(number: u8, summary: &Summary) -> Result<Section, Error> {
    summary
        .header
        .cluster_numbers()
        .keyspace(number)
        .map(Section::of)
        .ok_or_else(|| Error::Usage(NoDatabase.to_string()))
}
