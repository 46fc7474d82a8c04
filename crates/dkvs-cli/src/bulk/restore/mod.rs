//! `restore`: makes the keys of a cluster equal to those of a backup.
//!
//! It reads the file three times: to verify it, to say what will change, and to change it. The last two passes merge
//! the file with the cluster's listing, so memory does not grow with the keys. Nothing is carried from the plan to the
//! last pass: each key is compared again right before it is written. So a restore can be repeated at any time.

mod archive;

mod merge;

mod compare;

mod key;

mod bundle;

mod tally;

use std::io::{self, IsTerminal, Write};
use std::time::Instant;

use dkvs::register::{DATABASES, Db0};
use dkvs::{Bytes, Partition, Role};
use dkvs_core::item::ItemName;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rustyline::error::ReadlineError;
use rustyline::{Behavior, Config, DefaultEditor};

use self::archive::Archive;
use self::key::Pass;
use self::merge::{Merge, Pair};
use self::tally::Tally;
use super::export::databases_in_use;
use super::section::Section;
use super::verify::{MAY_LACK_KEYS, Summary, value_len};
use super::window::Window;
use super::{DB0_IS_QUORUM, has_items, has_keys, open_strict, persist};
use crate::args::Common;
use crate::args::backup::RestoreOp;
use crate::connect::{Cluster, key_page, role};
use crate::failure::Failure;
use crate::interrupt::until_ctrl_c;
use crate::output::{Format, Output, note};
use crate::printable::one_line;
use crate::progress::{Progress, grouped};

/// A verified file, and the cluster that it goes to.
struct Restore<'a> {
    op: &'a RestoreOp,
    archive: Archive,
    summary: Summary,
    cluster: Cluster,
}

pub(super) async fn run(
    op: &RestoreOp,
    common: &Common,
    out: &mut Output<impl Write>,
) -> Result<(), Failure> {
    let begun = Instant::now();
    let mut plan = Tally::default();
    let restore = until_ctrl_c(Restore::open(op, common)).await?;
    until_ctrl_c(restore.walk(Pass::Plan, &mut plan)).await?;
    plan.check_none_refused()?;
    if plan.keys() == 0 && (op.prefix.is_some() || op.db.is_some()) {
        return Err(Failure::NotChanged(
            "no key of the file or the cluster matches: check --prefix and --db".into(),
        ));
    }
    if op.dry_run || plan.changes() == 0 {
        let words = if op.dry_run {
            format!("dry run\n{}", restore.in_words(&plan))
        } else {
            format!("nothing to change: {}", plan.in_words())
        };
        return out.summary(&words, &plan.json(op.dry_run, begun.elapsed()));
    }
    let can_ask = !op.yes && io::stdin().is_terminal() && io::stderr().is_terminal();
    if can_ask || out.format() != Format::Json {
        note(&restore.in_words(&plan));
    }
    let pass = if op.yes {
        Pass::Overwrite
    } else if plan.only_adds() && until_ctrl_c(restore.is_cluster_empty()).await? {
        Pass::Fill
    } else if can_ask {
        ask().map(|()| Pass::Overwrite)?
    } else {
        let changes = plan.changes_in_words();
        return Err(Failure::NotChanged(format!(
            "this would {changes}. Nothing was changed. Add --yes if you are sure"
        )));
    };
    let begun = Instant::now();
    let done = restore.apply(pass).await?;
    let time = begun.elapsed();
    out.summary(&format!("{}, in {:.1} s", done.in_words(), time.as_secs_f64()), &done.json(false, time))
}

/// Fails unless the user agrees. The editor takes Ctrl-C as a key, so no reader of stdin is left behind at the prompt.
fn ask() -> Result<(), Failure> {
    let editor = DefaultEditor::with_config(Config::builder().behavior(Behavior::PreferTerm).build());
    match editor.and_then(|mut editor| editor.readline("Type yes to restore: ")) {
        Ok(answer) if answer.trim().eq_ignore_ascii_case("yes") => Ok(()),
        Ok(_) | Err(ReadlineError::Eof) => Err(Failure::NotChanged("nothing was changed".into())),
        Err(ReadlineError::Interrupted) => Err(Failure::Interrupted { can_go_on: false }),
        Err(error) => Err(Failure::Terminal(error.to_string())),
    }
}

impl<'a> Restore<'a> {
    async fn open(op: &'a RestoreOp, common: &Common) -> Result<Self, Failure> {
        // An unset variable of a script must not roll back the whole cluster.
        if op.prefix.as_ref().is_some_and(Bytes::is_empty) {
            return Err(Failure::Usage("--prefix is empty: to restore all keys, leave it out".into()));
        }
        if let Some(db) = op.db.filter(|db| op.prefix.is_some() && Section::Registers(*db).is_bundle()) {
            return Err(Failure::Usage(format!(
                "database {db} is a bundle, which is restored only as a whole: leave out --prefix"
            )));
        }
        if !op.dry_run && role(common)? < Role::Write {
            return Err(Failure::NotChanged(
                "a restore needs a credential with the role write: make one with 'dkvs-server keygen --client NAME \
                 --role write'"
                    .into(),
            ));
        }
        let archive = Archive::open(&op.file).await?;
        let summary = archive.verify().await?;
        if summary.origin.registers_left_out && op.db.is_some() {
            return Err(archive.bad("it was made without registers, so --db has nothing to restore".into()));
        }
        let restore = Self { op, archive, summary, cluster: open_strict(common).await? };
        restore.await_registers().await?;
        restore.await_items().await?;
        restore.await_bundles().await?;
        restore.remark();
        Ok(restore)
    }

    /// Fails before the first write if the file has registers, and the cluster cannot take them.
    async fn await_registers(&self) -> Result<(), Failure> {
        let Some(&db) = self.summary.databases.keys().find(|db| **db < DATABASES && self.has_db(Some(**db)))
        else {
            return Ok(());
        };
        let list = || key_page(&self.cluster.client, Some(db), Partition::new(u16::MAX));
        persist(self.cluster.timeout(), list).await.map(drop).map_err(Failure::of_registers)
    }

    /// Likewise for items.
    async fn await_items(&self) -> Result<(), Failure> {
        if self.summary.items > 0 && self.has_db(None) {
            has_keys(&self.cluster, Section::Items).await?;
        } else if !self.summary.origin.with_items && self.has_db(None) && has_items(&self.cluster).await? {
            note(
                "the file is of an older release, which has no items, so those of the cluster stay as they are",
            );
        }
        Ok(())
    }

    /// Says what a user may not expect.
    fn remark(&self) {
        let origin = &self.summary.origin;
        let mode = self.cluster.client.redis_db0();
        if origin.registers_left_out {
            note("the file was made without registers and bundles, so those of the cluster stay as they are");
        }
        if origin.may_lack_keys {
            note(&format!("{MAY_LACK_KEYS}, so quorum keys that it lacks stay as they are"));
        }
        if let Some(other) = origin.redis_db0.as_deref().filter(|other| *other != mode.name()).map(one_line) {
            note(&format!(
                "Redis database 0 was {other} in the backup, and is {} here. A restore does not change that: Redis \
                 clients find their keys once all servers run with --redis-db0 {other}",
                mode.name()
            ));
        } else if self.op.db == Some(0) && mode == Db0::Quorum {
            note(DB0_IS_QUORUM);
        } else if self.op.db == Some(0) && mode == Db0::Bundle {
            note("--db 0 means registers, but in this cluster Redis database 0 is a bundle: use --db 16");
        }
    }

    /// Whether the restore covers this database, or without one the quorum keys and items.
    fn has_db(&self, db: Option<u8>) -> bool {
        (self.op.db.is_none() || self.op.db == db)
            && !(db.is_some() && self.summary.origin.registers_left_out)
    }

    fn covers(&self, Pair { name, saved, .. }: &Pair) -> bool {
        let origin = &self.summary.origin;
        let may_be_missed = match name.section() {
            Section::Keys => origin.may_lack_keys,
            Section::Items => origin.may_lack_keys || !origin.with_items,
            Section::Registers(_) => false,
        };
        let key = ItemName::of(&name.key).map_or(&name.key[..], |item| item.partition_key);
        self.has_db(name.db())
            && key.starts_with(self.op.prefix.as_deref().unwrap_or_default())
            && (saved.is_some() || !may_be_missed)
    }

    /// The sections to list: those that may have keys and that the restore covers, in the order of the file.
    async fn sections(&self) -> Result<Vec<Section>, Failure> {
        let mut sections = vec![Section::Keys];
        if self.cluster.client.has_items() {
            sections.push(Section::Items);
        }
        if !self.summary.origin.registers_left_out {
            let in_use = databases_in_use(&self.cluster).await.map_err(Failure::of_registers)?;
            sections.extend(in_use.into_iter().map(Section::Registers));
        }
        sections.retain(|section| self.has_db(section.db()) && !section.is_bundle());
        Ok(sections)
    }

    async fn is_cluster_empty(&self) -> Result<bool, Failure> {
        let has_keys = has_keys(&self.cluster, Section::Keys).await? || has_items(&self.cluster).await?;
        Ok(!has_keys && databases_in_use(&self.cluster).await.map_err(Failure::of_registers)?.is_empty())
    }

    async fn apply(&self, pass: Pass) -> Result<Tally, Failure> {
        let mut done = Tally::default();
        match until_ctrl_c(self.walk(pass, &mut done)).await.and_then(|()| done.check_none_refused()) {
            Ok(()) => Ok(done),
            Err(cause) => Err(Failure::PartlyRestored { cause: cause.into(), changed: done.changes() }),
        }
    }

    /// Visits each key of the file or the cluster that the restore covers, many of them concurrently.
    async fn walk(&self, pass: Pass, tally: &mut Tally) -> Result<(), Failure> {
        let sections = if pass == Pass::Fill { Vec::new() } else { self.sections().await? };
        let mut merge = Merge::new(self.archive.contents(pass.keep())?, &self.cluster, sections);
        let mut progress = Progress::new(Some(self.archive.len()));
        let mut window = Window::new();
        let mut under_way = FuturesUnordered::new();
        let mut is_merged = false;
        let doing = if pass == Pass::Plan { "comparing" } else { "restoring" };
        loop {
            tokio::select! {
                biased;
                Some(visited) = under_way.next() => {
                    let key::Visited { name, outcome, len } = visited;
                    window.saw(len);
                    tally.add(name, outcome, &progress)?;
                }
                pair = merge.next(), if !is_merged && window.has_capacity(under_way.len()) => match pair? {
                    Some(pair) if self.covers(&pair) => {
                        window.saw_unanswered(pair.saved.as_ref().map_or(0, value_len));
                        under_way.push(key::visit(&self.cluster, pass, pair));
                    }
                    Some(_) => {}
                    None => is_merged = true,
                },
                else => break,
            }
            progress.update(merge.file_bytes(), || format!("{doing}: {} keys", grouped(tally.keys())));
        }
        Box::pin(self.walk_bundles(merge, pass, tally, &mut progress)).await
    }

    fn in_words(&self, plan: &Tally) -> String {
        format!("{} is {}. Restoring it will\n{}", self.archive.name(), self.summary.title(), plan.table())
    }
}
