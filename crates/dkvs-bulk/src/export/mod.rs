//! `export`: writes all keys with their siblings, then the items, the registers and the bundles, one line for each.
//!
//! The first line names the oldest file format that can hold these keys, so that older clients can read most files.
//! Therefore the export first looks for items, registers, bundles and large collections.

mod backup;
mod key_lines;
mod lanes;
mod resume;
mod target;

use std::collections::VecDeque;
use std::future::ready;
use std::io::Write;
use std::path::Path;
use std::pin::pin;
use std::time::{Duration, Instant};

use dkvs::register::{Collection, CommandError, Kind, RegisterError, VALUE_LEN_MAX};
use dkvs::{Bytes, Entry, Partition, ServerIndex, WallMs};
use dkvs_commands::Readable;
use futures::stream::{self, FuturesOrdered};
use futures::{Stream, StreamExt, TryStreamExt};
use serde::Serialize;
use serde_json::json;

pub use self::backup::Backup;
use self::key_lines::KeyLines;
use self::lanes::{Lanes, Piece};
use self::target::Target;
use crate::Report;
use crate::bundle::OutgoingBundle;
use crate::cluster::{Cluster, PARTITIONS, Window};
use crate::error::{Error, is_transient};
use crate::format::{Cursor, FORMAT_PARTS, FORMAT_STREAMS, Header, Part, Section, line};
use crate::large::{Fetched, Outgoing, StreamParts, fetch};
use crate::terminal::{Progress, ago, ctrl_c, grouped, note};

/// A cluster, and what there is to export.
pub struct Export {
    cluster: Cluster,
    /// The sections that have keys. A *section* is the quorum keys, the items, or one database.
    sections: Vec<Section>,
    /// Whether the export proceeds without a majority, and so cannot know which databases have registers.
    registers_left_out: bool,
    /// Whether the export reads one server's own copies instead of a quorum.
    is_of_server: bool,
    /// Whether some collection is known to need several lines, called its *parts*.
    has_parts: bool,
    /// A time before the first read.
    started: WallMs,
}

/// The result of reading a key, from a page of the listing or with a first get.
enum FirstRead {
    /// `None` if the key was deleted since its page was read.
    Whole(Option<KeyLines>),
    /// A collection above 1 MiB or a string above 8 MiB, with its database. To bound the memory, these are read one at
    /// a time.
    Large(u8, Bytes),
}

#[derive(Default, Serialize)]
struct Exported {
    ok: bool,
    /// The keys that this run has written. An earlier, interrupted run may have written others.
    keys: u64,
    with_siblings: u64,
    /// Items among the keys.
    items: u64,
    /// Registers among the keys. `null` if they were left out.
    registers: Option<u64>,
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
        Ok(Self {
            cluster,
            sections,
            registers_left_out: true,
            is_of_server: true,
            has_parts: false,
            started,
        })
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
        let has_parts = sections.iter().any(|section| section.db().is_some()) && has_parts(&cluster).await?;
        let registers_left_out = databases.is_none();
        Ok(Self { cluster, sections, registers_left_out, is_of_server: false, has_parts, started })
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
                Section::Registers(db) => format!("the keys, and registers up to database {db}"),
            };
            note(&format!(
                "going on with {}, which has {part}, from an export that began {}. Those lack any \
                 changes since then",
                target.partial.display(),
                ago(now.saturating_sub(started)),
            ));
        }
        let exported = tokio::select! {
            exported = self.run(&header, resume.from, false, |line| target.write(line)) => exported,
            () = ctrl_c() => Err(Error::Interrupted { can_resume: false }),
        };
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
        let header = Header::of(&self.cluster.client.ring(), self.started, &self.sections);
        let quorum = self.cluster.client.quorum(None, None, None);
        Header {
            format: if self.has_parts { header.format.max(FORMAT_PARTS) } else { header.format },
            registers_left_out: self.registers_left_out,
            may_lack_keys: self.is_of_server || quorum.is_ok_and(|it| it.r() + it.w() <= it.n()),
            with_items: self.cluster.client.has_items(),
            with_bundles: !self.registers_left_out && self.cluster.supports_bundles(),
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
        let mut has_streams = false;
        for (before, &section) in (0..).zip(&self.sections).filter(|(_, section)| **section >= from.section) {
            let start = from.max(Cursor { section, ..Cursor::FIRST });
            let take = |KeyLines { bytes, keys, with_siblings, is_stream }, done| {
                if is_stream && !has_streams {
                    has_streams = true;
                    write(&line::start(&header.raised_to(FORMAT_STREAMS)))?;
                }
                exported.keys += keys;
                exported.with_siblings += with_siblings;
                exported.items += if section == Section::Items { keys } else { 0 };
                registers += if section.db().is_some() { keys } else { 0 };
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

async fn has_parts(cluster: &Cluster) -> Result<bool, Error> {
    if !cluster.client.has_large_collections() {
        return Ok(false);
    }
    let largest = cluster.retry(|| cluster.client.largest_collections()).await?;
    // This list has only the largest values, so long strings may have pushed a large collection off it. A long string
    // therefore counts too, although it needs no parts.
    Ok(largest.collections.iter().any(|collection| collection.len > VALUE_LEN_MAX as u64))
}

/// Reads the keys of one section in order. `take` gets their lines, and the number of partitions that are done.
async fn read_all(
    cluster: &Cluster,
    Cursor { section, partition }: Cursor,
    mut take: impl FnMut(KeyLines, u64) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut lanes = Lanes::new(cluster, section, partition);
    let mut has_pages = true;
    let mut waiting = Vec::new().into_iter();
    let mut in_flight = FuturesOrdered::new();
    // `ended` holds reads that were completed early, because nothing polls them while a large collection is read.
    let mut ended = VecDeque::new();
    let mut window = Window::new();
    loop {
        while window.has_capacity(in_flight.len() + ended.len())
            && let Some(piece) = waiting.next()
        {
            in_flight.push_back(complete(cluster, section.db(), piece));
        }
        let (read, took) = tokio::select! {
            biased;
            Some(read) = async { if ended.is_empty() { in_flight.next().await } else { ended.pop_front() } } => read,
            page = lanes.next(), if has_pages && waiting.len() == 0 => {
                let page = page?;
                has_pages = page.is_some();
                waiting = page.unwrap_or_default().into_iter();
                continue;
            }
            else => return Ok(()),
        };
        if let Some(took) = took {
            window.saw_read(took);
        }
        match read? {
            FirstRead::Whole(None) => {}
            FirstRead::Whole(Some(lines)) => {
                window.saw(lines.bytes.len());
                take(lines, lanes.done)?;
            }
            FirstRead::Large(db, key) => {
                ended.extend(in_flight.by_ref().collect::<Vec<_>>().await);
                Box::pin(read_large(cluster, db, key, |lines| take(lines, lanes.done))).await?;
            }
        }
    }
}

/// Turns a piece of a page into lines. If the page could not give a key's value, reads that key, and also returns the
/// read's latency.
async fn complete(
    cluster: &Cluster,
    db: Option<u8>,
    piece: Piece,
) -> (Result<FirstRead, Error>, Option<Duration>) {
    match piece {
        Piece::Lines(lines) => (Ok(FirstRead::Whole(Some(lines))), None),
        Piece::Unsettled(key) => {
            let began = Instant::now();
            (read(cluster, db, key).await, Some(began.elapsed()))
        }
    }
}

/// Like [`read_all`], for the copies on the cluster's only server.
async fn scan(
    cluster: &Cluster,
    from: Cursor,
    mut take: impl FnMut(KeyLines, u64) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut copies = pin!(copies(cluster));
    while let Some(Entry { key, value, siblings, .. }) = copies.try_next().await? {
        let partition = Partition::of_key(&key);
        // A server lists a collection that merges with 0 siblings and without its elements, so it cannot be exported
        // here.
        let is_plain = siblings > 0;
        if is_plain && Section::of_quorum_key(&key) == from.section && partition >= from.partition {
            take(KeyLines::single(line::of_value(&key, &value)), partition.number().into())?;
        }
    }
    Ok(())
}

async fn has_item_copies(cluster: &Cluster) -> Result<bool, Error> {
    copies(cluster).try_any(|entry| ready(Section::of_quorum_key(&entry.key) == Section::Items)).await
}

/// The quorum keys and items on the cluster's only server, by partition.
fn copies(cluster: &Cluster) -> impl Stream<Item = Result<Entry, Error>> {
    let pages = stream::try_unfold(Some(None), move |after: Option<Option<Bytes>>| async move {
        let Some(after) = after else { return Ok::<_, Error>(None) };
        let page = cluster.retry(|| cluster.client.page(ServerIndex::new(0), after.clone())).await?;
        Ok(Some((stream::iter(page.entries).map(Ok), page.next.map(Some))))
    });
    pages.try_flatten()
}

async fn read(cluster: &Cluster, db: Option<u8>, key: Bytes) -> Result<FirstRead, Error> {
    let Some(db) = db else {
        let got = cluster.get(&key).await.map_err(|error| error.at_key(None, &key))?;
        return Ok(FirstRead::Whole(KeyLines::of_key(&key, &got)));
    };
    let register = cluster.client.register(db, key.clone());
    let get = async || match register.get_short().await {
        Err(RegisterError::Rejected(CommandError::TooLongToFetch | CommandError::ReplyTooLong)) => Ok(None),
        got => got.map(Some),
    };
    let got = cluster.retry(get).await.map_err(|error| error.at_key(Some(db), &key))?;
    let Some(got) = got else { return Ok(FirstRead::Large(db, key)) };
    got.map(|got| KeyLines::of_register(db, &key, &got)).transpose().map(FirstRead::Whole)
}

/// Passes the lines of a register that was found to be large to `take`.
async fn read_large(
    cluster: &Cluster,
    db: u8,
    key: Bytes,
    take: impl FnMut(KeyLines) -> Result<(), Error>,
) -> Result<(), Error> {
    let register = cluster.client.register(db, key.clone());
    let download = async || -> Result<_, Error> {
        Ok(match fetch(&register).await? {
            Some(Fetched::Large(large)) => Some(Fetched::Large(Outgoing::download(large).await?)),
            Some(Fetched::Flat(got)) => Some(Fetched::Flat(got)),
            None => None,
        })
    };
    match cluster.retry(download).await {
        Ok(Some(value)) => lines_of(db, &key, value, take).await,
        Ok(None) => Ok(()),
        Err(error) => Err(error.at_key(Some(db), &key)),
    }
}

/// Like [`read_all`], for one version of a bundle.
async fn read_bundle(
    cluster: &Cluster,
    db: u8,
    mut take: impl FnMut(KeyLines, u64) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut bundle = OutgoingBundle::open(cluster, db).await.map_err(Error::of_registers)?;
    while let Some(key) = bundle.next().await.map_err(Error::of_registers)? {
        // The directory's 52-bit sort key is scaled to partitions, the unit of the progress bar.
        let done = key.order / ((1 << 52) / PARTITIONS);
        lines_of(db, &key.name, key.value, |read| take(read, done)).await?;
    }
    Ok(())
}

async fn lines_of(
    db: u8,
    key: &Bytes,
    value: Fetched<Outgoing>,
    mut take: impl FnMut(KeyLines) -> Result<(), Error>,
) -> Result<(), Error> {
    let large = match value {
        Fetched::Large(large) => large,
        Fetched::Flat(got) => return take(KeyLines::of_register(db, key, &got)?),
    };
    let is_stream = large.stored.kind == Kind::STREAM;
    let mut number = 0;
    let mut take_part = |elements, count: usize| {
        number += 1;
        // In a bundle, a collection that fits one line also arrives as `Large`. Its line gets no `part` field.
        let part = (count > 1 || !Section::Registers(db).is_bundle()).then_some(Part(number, count));
        let line = line::of_part(db, key, &large.stored, Some(elements), part);
        take(KeyLines { keys: u64::from(number == count), is_stream, ..KeyLines::single(line) })
    };
    if is_stream {
        let count = StreamParts::of(key, &large)?.count().await?;
        let mut parts = StreamParts::of(key, &large)?;
        while let Some(elements) = parts.next().await? {
            take_part(json!(elements), count)?;
        }
        return Ok(());
    }
    let count = large.count_parts().await?;
    let mut parts = large.parts()?;
    while let Some(elements) = parts.next().await? {
        let elements = Collection::of_elements(large.stored.kind, elements)
            .ok_or_else(|| Error::UnknownType(key.clone()))?;
        take_part(json!(Readable(&elements)), count)?;
    }
    Ok(())
}

impl Exported {
    fn in_words(&self) -> String {
        let more = if self.has_resumed { " more" } else { "" };
        let registers = self.registers.unwrap_or(0);
        let parts = [(self.with_siblings, "with siblings"), (self.items, "items"), (registers, "registers")];
        let parts = parts.iter().filter(|(count, _)| *count > 0);
        let parts: String =
            parts.map(|(count, what)| format!(", {} of them {what}", grouped(*count))).collect();
        let comma = if parts.is_empty() { "" } else { "," };
        format!("{}{more} keys{parts}{comma} in {:.1} s", grouped(self.keys), self.seconds)
    }
}
