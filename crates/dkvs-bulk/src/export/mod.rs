//! `export`: writes all keys with their siblings, then the items, the registers and the bundles, one line for each.

mod backup;
mod key_lines;
mod lanes;
mod read;
mod resume;
mod target;

use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::time::Instant;

use dkvs::WallMs;
use dkvs_core::numbering;
use serde::Serialize;

pub use self::backup::Backup;
use self::key_lines::KeyLines;
use self::read::{has_item_copies, read_all, read_bundle, scan};
use self::target::Target;
use crate::Report;
use crate::cluster::{Cluster, PARTITIONS};
use crate::error::{Error, is_transient};
use crate::format::{Cursor, Header, Section, line};
use crate::terminal::{Progress, ago, grouped, note, until_ctrl_c};

/// A cluster, and what there is to export.
pub struct Export {
    cluster: Cluster,
    /// The sections that have keys. A *section* is the quorum keys, the items, or one database.
    sections: Vec<Section>,
    /// Whether the export proceeds without a majority, and so cannot know which databases have registers.
    registers_left_out: bool,
    /// Whether the export reads one server's own copies instead of a quorum.
    is_of_server: bool,
    /// A time before the first read.
    started: WallMs,
    /// The names of the revoked clients.
    revoked: BTreeSet<String>,
}

#[derive(Default, Serialize)]
struct Exported {
    ok: bool,
    /// The keys that this run has written. An earlier, interrupted run may have written others.
    keys: u64,
    with_siblings: u64,
    /// Items among the keys.
    items: u64,
    /// Registers and keys of bundles among the keys. `null` if they were left out.
    registers: Option<u64>,
    /// Keys of bundles among `registers`. Text for people does not call them registers.
    #[serde(skip)]
    bundled: u64,
    has_resumed: bool,
    /// When the first run began, in milliseconds since the Unix epoch.
    started: u64,
    seconds: f64,
}

impl Export {
    /// Prepares an export of the copies on the only server of `cluster`, which may belong to a larger ring.
    pub async fn of_server(cluster: Cluster) -> Result<Self, Error> {
        let started = cluster.timestamp();
        let mut sections = vec![Section::Keys];
        if has_item_copies(&cluster).await? {
            sections.push(Section::Items);
        }
        let revoked = BTreeSet::new();
        Ok(Self { cluster, sections, registers_left_out: true, is_of_server: true, started, revoked })
    }

    /// Prepares an export of the whole cluster. If `accepts_minority` is set and there is no majority, registers are
    /// left out. `op` names the operation in notes.
    pub async fn of(cluster: Cluster, accepts_minority: bool, op: &str) -> Result<Self, Error> {
        cluster.try_learn_time().await;
        let started = cluster.timestamp();
        let databases = match cluster.databases_in_use().await {
            Ok(databases) => Some(databases),
            Err(Error::Cluster(error)) if accepts_minority && is_transient(&error) => {
                note(&format!(
                    "this {op} leaves out all registers and bundles, because they need a majority: {error}"
                ));
                None
            }
            Err(error) => {
                if cluster.client.has_registers()
                    && matches!(&error, Error::Cluster(error) if is_transient(error))
                {
                    note(&format!(
                        "bundles and registers need a majority of their servers; '{op} -r 1' saves the other keys \
                         without them",
                    ));
                }
                return Err(error);
            }
        };
        let mut sections = vec![Section::Keys];
        if cluster.has_items().await? {
            sections.push(Section::Items);
        }
        sections.extend(databases.iter().flatten().copied().map(Section::Registers));
        let registers_left_out = databases.is_none();
        let revoked = cluster.revoked().await?;
        Ok(Self { cluster, sections, registers_left_out, is_of_server: false, started, revoked })
    }

    /// Writes the export to stdout. On a terminal the progress bar is hidden, because the lines appear there.
    pub async fn to_stdout(&self, stdout: &mut dyn Write, is_terminal: bool) -> Result<(), Error> {
        let write = |line: &[u8]| stdout.write_all(line).map_err(Error::Stdout);
        let exported = self.run(&self.header(), Cursor::FIRST, is_terminal, write).await?;
        stdout.flush().map_err(Error::Stdout)?;
        note(&exported.in_words());
        Ok(())
    }

    /// Writes the export to a file. If `may_resume` is set, it goes on with a recent export that was interrupted.
    pub async fn to_file(&self, path: &Path, may_resume: bool) -> Result<Report<impl Serialize>, Error> {
        let now = self.started;
        let header = self.header();
        let (mut target, resume) = Target::open(path, &header, may_resume)?;
        let has_resumed = resume.len > 0;
        let started = resume.started.unwrap_or(now);
        if has_resumed {
            let part = match resume.from.section {
                Section::Keys => {
                    format!("{}% of the keys", u64::from(resume.from.partition.number()) * 100 / PARTITIONS)
                }
                Section::Items => "the keys, and some items".into(),
                Section::Registers(db) => {
                    let number = numbering::number_of_stored(db);
                    format!("the keys, and a part of the databases, ending in database {number}")
                }
            };
            note(&format!(
                "going on with {}, which has {part}, from an export that began {}. Those lack any \
                 changes since then",
                target.partial.display(),
                ago(now.saturating_sub(started)),
            ));
        }
        let lines = self.run(&header, resume.from, false, |line| target.write(line));
        let exported = until_ctrl_c(Box::pin(lines)).await;
        // Keep the lines of a failed export too: a run with `--resume` goes on after them.
        target.flush()?;
        if exported.is_err() && target.can_resume() {
            note(&format!("to go on with {}, run the export again with --resume", target.partial.display()));
        }
        let exported = exported?;
        target.finish()?;
        let exported = Exported { has_resumed, started, ..exported };
        Ok(Report { words: exported.in_words(), json: exported, refused: 0 })
    }

    fn header(&self) -> Header {
        let header = Header::of(&self.cluster.client.ring(), self.started);
        let quorum = self.cluster.client.quorum(None, None, None);
        Header {
            registers_left_out: self.registers_left_out,
            may_lack_keys: self.is_of_server || quorum.is_ok_and(|it| it.r() + it.w() <= it.n()),
            with_items: self.cluster.client.has_registers(),
            with_bundles: !self.registers_left_out && self.cluster.client.has_registers(),
            // The client of a single server has a ring of its own, which says nothing about the numbering.
            redis_db0: header.redis_db0.filter(|_| !self.is_of_server),
            revoked: self.revoked.clone(),
            ..header
        }
    }

    /// Passes the lines of the export to `write`, from this cursor on.
    async fn run(
        &self,
        header: &Header,
        from: Cursor,
        is_hidden: bool,
        mut write: impl FnMut(&[u8]) -> Result<(), Error>,
    ) -> Result<Exported, Error> {
        let begun = Instant::now();
        let mut exported = Exported::default();
        let mut progress = Progress::new(Some(PARTITIONS * self.sections.len() as u64)).hidden_if(is_hidden);
        if from == Cursor::FIRST {
            write(&line::start(header))?;
        }
        let mut registers = 0;
        for (before, &section) in (0..).zip(&self.sections).filter(|(_, section)| **section >= from.section) {
            let start = from.max(Cursor { section, ..Cursor::FIRST });
            let take = |KeyLines { bytes, keys, with_siblings }, done| {
                exported.keys += keys;
                exported.with_siblings += with_siblings;
                exported.items += if section == Section::Items { keys } else { 0 };
                registers += if section.db().is_some() { keys } else { 0 };
                exported.bundled += if section.is_bundle() { keys } else { 0 };
                progress.update(before * PARTITIONS + done, || format!("{} keys", grouped(exported.keys)));
                write(&bytes)
            };
            if self.is_of_server {
                scan(&self.cluster, start, take).await?;
            } else if let Some(db) = section.db().filter(|_| section.is_bundle()) {
                Box::pin(read_bundle(&self.cluster, db, take)).await?;
            } else {
                read_all(&self.cluster, start, take).await?;
            }
        }
        write(&line::end())?;
        let registers = (!self.registers_left_out).then_some(registers);
        Ok(Exported { ok: true, registers, seconds: begun.elapsed().as_secs_f64(), ..exported })
    }
}

impl Exported {
    fn in_words(&self) -> String {
        let more = if self.has_resumed { " more" } else { "" };
        let registers = self.registers.map_or(0, |registers| registers - self.bundled);
        let parts = [(self.with_siblings, "with siblings"), (self.items, "items"), (registers, "registers")];
        let parts = parts.iter().filter(|(count, _)| *count > 0);
        let parts: String =
            parts.map(|(count, what)| format!(", {} of them {what}", grouped(*count))).collect();
        let comma = if parts.is_empty() { "" } else { "," };
        format!("{}{more} keys{parts}{comma} in {:.1} s", grouped(self.keys), self.seconds)
    }
}
