//! `keys`: lists the quorum keys, the partition keys or the keys of a database: all, or those with a prefix. An
//! argument with a star is a glob pattern instead. Other wildcards alone do not make it one, because they are common in
//! prefixes, as in `page?id=`.
//!
//! Keys are placed by hash, so keys with a common prefix are spread over the ring. The client always scans all keys,
//! and prints each page as it arrives.

use std::ops::RangeInclusive;
use std::time::Duration;

use dkvs::register::BUNDLES;
use dkvs::{Bytes, Partition};
use dkvs_browse::{Names, Search, Space, Summary};
use dkvs_bulk::terminal::{Progress, escaped, grouped, note, one_line};
use dkvs_bulk::{Cluster, PARTITIONS, name_json};
use dkvs_commands::glob;
use dkvs_driver::listing::Listing;
use dkvs_json::SummaryJson;
use futures::StreamExt;

use crate::args::Common;
use crate::args::bulk::KeysOp;
use crate::failure::Failure;
use crate::output::{Format, Output, uptime};
use crate::{connect, elsewhere};

/// Ranges that are scanned concurrently, to keep several servers busy and hide network latency.
const RANGES: u16 = 4;

/// Keys in a page of `--long`, and names between two flushes of stdout.
const PAGE_KEYS: usize = 200;

/// A listing under way.
struct Lister<'a> {
    cluster: &'a Cluster,
    space: Space,
    prefix: Bytes,
    only_count: bool,
    found: u64,
    out: &'a mut Output,
}

pub(crate) async fn run(op: &KeysOp, common: &Common, out: &mut Output) -> Result<(), Failure> {
    out.begin_list();
    let (cluster, space) = connect::Cluster::open_for(common, op.db).await?;
    let cluster = Cluster::from(cluster);
    let space = if op.partitions { Space::Items } else { space };
    connect::require_space(common, space)?;
    let prefix = op.prefix.clone().unwrap_or_default();
    let mut lister = Lister { cluster: &cluster, space, prefix, only_count: op.count, found: 0, out };
    match space {
        _ if op.long => lister.list_summaries().await?,
        Space::Keys => lister.list_ranges(Listing::Keys).await?,
        Space::Database(db) if !BUNDLES.contains(&db) => lister.list_ranges(Listing::Registers(db)).await?,
        Space::Items | Space::Database(_) => lister.list_names().await?,
    }
    let Lister { found, prefix, .. } = lister;
    if found == 0
        && !prefix.contains(&b'*')
        && prefix.iter().any(|byte| b"?[".contains(byte))
        && elsewhere::is_for_person(common)
    {
        note("that was taken as a prefix. For a pattern, add a star");
    }
    if found == 0 || (out.is_terminal() && !op.count) {
        elsewhere::note_other_spaces(&cluster.client, space, &prefix, found == 0, common).await;
    }
    match (op.count, out.format()) {
        (false, _) => Ok(()),
        (true, Format::Json) => out.text(format_args!("{{\"ok\":true,\"keys\":{found}}}\n")),
        (true, Format::Text | Format::Raw) => out.text(format_args!("{found}\n")),
    }
}

impl Lister<'_> {
    /// Scans several ranges of the ring at once.
    async fn list_ranges(&mut self, listing: Listing) -> Result<(), Failure> {
        let mut progress = self.progress(Some(PARTITIONS));
        let mut done = 0;
        let mut pages = self.cluster.pages(listing, ranges());
        while let Some(page) = pages.recv().await {
            let page = page?;
            page.keys.iter().try_for_each(|key| self.add_name(key))?;
            done += page.partitions;
            self.end_page(&mut progress, done)?;
        }
        Ok(())
    }

    /// Lists partition keys or a bundle, whose names come as one stream.
    async fn list_names(&mut self) -> Result<(), Failure> {
        let mut progress = self.progress(None);
        let mut pages =
            dkvs_browse::Browser::new(&self.cluster.client, self.space).names().ready_chunks(PAGE_KEYS);
        while let Some(page) = pages.next().await {
            for name in page {
                let name = name.map_err(|error| self.failure(error.into()))?;
                self.add_name(&name)?;
            }
            self.end_page(&mut progress, 0)?;
        }
        Ok(())
    }

    async fn list_summaries(&mut self) -> Result<(), Failure> {
        self.cluster.try_learn_time().await;
        let mut progress = self.progress(None);
        let browser = dkvs_browse::Browser::new(&self.cluster.client, self.space);
        let mut cursor: Option<String> = None;
        loop {
            let names = self.pattern().map_or(Names::Prefix(&self.prefix), Names::Pattern);
            let list = || browser.search(Search { names, kind: None }, cursor.as_deref(), PAGE_KEYS);
            let page = self.cluster.retry(list).await.map_err(|error| self.failure(error))?;
            page.keys.iter().try_for_each(|summary| self.add_summary(summary, &progress))?;
            self.end_page(&mut progress, 0)?;
            cursor = page.next;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    fn pattern(&self) -> Option<&[u8]> {
        if self.prefix.contains(&b'*') { Some(&self.prefix) } else { None }
    }

    fn add_name(&mut self, key: &[u8]) -> Result<(), Failure> {
        let is_wanted = match self.pattern() {
            Some(pattern) => glob::matches(pattern, key),
            None => key.starts_with(&self.prefix),
        };
        if !is_wanted {
            return Ok(());
        }
        self.found += 1;
        if self.only_count { Ok(()) } else { write_key(key, self.out) }
    }

    fn add_summary(&mut self, summary: &Summary, progress: &Progress) -> Result<(), Failure> {
        self.found += 1;
        if self.out.format() == Format::Json {
            return self.out.json(&SummaryJson::of(summary));
        }
        if self.found == 1 && self.out.is_terminal() {
            self.out.text(format_args!("{}KEY\n", columns("KIND", "BYTES", "COUNT", "TTL")))?;
        }
        if let Some(error) = &summary.error {
            progress.note(&format!("cannot read \"{}\": {}", escaped(&summary.key), one_line(error)));
        }
        self.out.bytes(columns_of(summary, self.cluster.timestamp()).as_bytes())?;
        write_key(&summary.key, self.out)
    }

    fn progress(&self, size: Option<u64>) -> Progress {
        Progress::new(size).hidden_if(self.out.is_terminal() && !self.only_count)
    }

    fn end_page(&mut self, progress: &mut Progress, done: u64) -> Result<(), Failure> {
        progress.update(done, || format!("{} keys", grouped(self.found)));
        self.out.finish()
    }

    fn failure(&self, error: dkvs_bulk::Error) -> Failure {
        if let Space::Database(_) = self.space { error.of_registers().into() } else { error.into() }
    }
}

/// The columns before the key. Each is one word, so that `sort` and `awk` can read them.
fn columns_of(summary: &Summary, now: u64) -> String {
    let more = if summary.has_more { "+" } else { "" };
    let number = |number: Option<u64>| number.map_or_else(|| "-".into(), |number| format!("{number}{more}"));
    let ttl = match summary.expires {
        Some(at) => uptime(Duration::from_millis(at.saturating_sub(now))).replace(' ', ""),
        None => "-".into(),
    };
    columns(summary.kind.name(), &number(summary.bytes), &number(summary.count), &ttl)
}

/// The widths are fixed, because lines are printed before the later keys are known.
fn columns(kind: &str, bytes: &str, count: &str, ttl: &str) -> String {
    format!("{kind:<10} {bytes:>10} {count:>8} {ttl:>8}  ")
}

/// All partitions, in ranges of equal length.
fn ranges() -> Vec<RangeInclusive<Partition>> {
    let len = u16::MAX / RANGES + 1;
    let starts = (0..RANGES).map(|range| range * len);
    starts.map(|start| Partition::new(start)..=Partition::new(start + (len - 1))).collect()
}

fn write_key(key: &[u8], out: &mut Output) -> Result<(), Failure> {
    match out.format() {
        Format::Text => out.text(format_args!("{}\n", escaped(key))),
        Format::Raw => {
            out.bytes(key)?;
            out.bytes(b"\n")
        }
        Format::Json => out.json(&name_json(key)),
    }
}
