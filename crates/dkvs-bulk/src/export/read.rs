//! Reads the keys of one section for an export, and passes on their lines in the order of the file.

use std::collections::VecDeque;
use std::future::ready;
use std::pin::pin;
use std::time::{Duration, Instant};

use dkvs::register::{Collection, CommandError, Kind, RegisterError, Versioned};
use dkvs::{Bytes, Entry, Got, Partition, ServerIndex};
use dkvs_commands::Readable;
use futures::stream::{self, FuturesOrdered};
use futures::{Stream, StreamExt, TryStreamExt};
use serde_json::json;

use super::key_lines::{KeyLine, KeyLines};
use super::lanes::{Lanes, Piece};
use crate::bundle::{ORDERS, OutgoingBundle};
use crate::cluster::{Cluster, PARTITIONS, Window, values_len};
use crate::error::Error;
use crate::format::{Cursor, Part, Section, line};
use crate::large::{Fetched, Outgoing, StreamParts, download};

/// The result of reading a key, from a page of the listing or with a first get.
enum FirstRead {
    Lines(KeyLines),
    QuorumKey(Bytes, Box<Got>),
    Register(u8, Bytes, Versioned),
    /// The register was deleted since its page was read.
    Gone,
    /// A collection above 1 MiB, a string above 8 MiB, or a value for which the window had no room. To bound the
    /// memory, these are read one at a time. `len` is 0 if the read has not shown it.
    Large {
        key: Bytes,
        len: usize,
    },
}

/// Reads the keys of one section in order. `take` gets their lines, and the number of partitions that are done.
pub(super) async fn read_all(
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
            in_flight.push_back(complete(cluster, section.db(), piece, window.answer_len_max()));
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
        let read = read?;
        window.saw(read.len());
        let mut take = |lines| take(lines, lanes.done);
        match read {
            FirstRead::Lines(lines) => take(lines)?,
            FirstRead::QuorumKey(key, got) => {
                KeyLine::of_key(&key, &got).map_or(Ok(()), |line| line.pass_to(take))?;
            }
            FirstRead::Register(db, key, got) => KeyLine::of_register(db, &key, &got)?.pass_to(take)?,
            FirstRead::Gone => {}
            FirstRead::Large { key, .. } => {
                ended.extend(in_flight.by_ref().collect::<Vec<_>>().await);
                Box::pin(read_large(cluster, section.db(), key, take)).await?;
            }
        }
    }
}

impl FirstRead {
    fn len(&self) -> usize {
        match self {
            Self::Lines(lines) => lines.bytes.len(),
            Self::QuorumKey(_, got) => values_len(got),
            Self::Register(_, _, got) => got.value.len(),
            Self::Gone => 0,
            Self::Large { len, .. } => *len,
        }
    }
}

/// Turns a piece of a page into lines. If the page could not give a key's value, reads that key, and also returns the
/// read's latency. It keeps no value of more than `len_max` bytes.
async fn complete(
    cluster: &Cluster,
    db: Option<u8>,
    piece: Piece,
    len_max: usize,
) -> (Result<FirstRead, Error>, Option<Duration>) {
    match piece {
        Piece::Lines(lines) => (Ok(FirstRead::Lines(lines)), None),
        Piece::Unsettled(key) => {
            let began = Instant::now();
            (read(cluster, db, key, len_max).await, Some(began.elapsed()))
        }
    }
}

/// Like [`read_all`], for the copies on the cluster's only server.
pub(super) async fn scan(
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

pub(super) async fn has_item_copies(cluster: &Cluster) -> Result<bool, Error> {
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

async fn read(cluster: &Cluster, db: Option<u8>, key: Bytes, len_max: usize) -> Result<FirstRead, Error> {
    let Some(db) = db else {
        let got = cluster.get(&key).await.map_err(|error| error.at_key(None, &key))?;
        let len = values_len(&got);
        return Ok(if len > len_max {
            FirstRead::Large { key, len }
        } else {
            FirstRead::QuorumKey(key, got.into())
        });
    };
    let register = cluster.client.register(db, key.clone());
    let get = async || match register.driver().get_short().await {
        Err(RegisterError::Rejected(CommandError::TooLongToFetch | CommandError::ReplyTooLong)) => Ok(None),
        got => got.map(Some),
    };
    let got = cluster.retry(get).await.map_err(|error| error.at_key(Some(db), &key))?;
    Ok(match got {
        None => FirstRead::Large { key, len: 0 },
        Some(Some(got)) if got.value.len() > len_max => FirstRead::Large { key, len: got.value.len() },
        Some(Some(got)) => FirstRead::Register(db, key, got),
        Some(None) => FirstRead::Gone,
    })
}

/// Passes the lines of a key that was found to be large to `take`.
async fn read_large(
    cluster: &Cluster,
    db: Option<u8>,
    key: Bytes,
    take: impl FnMut(KeyLines) -> Result<(), Error>,
) -> Result<(), Error> {
    let Some(db) = db else {
        let got = cluster.get(&key).await.map_err(|error| error.at_key(None, &key))?;
        return KeyLine::of_key(&key, &got).map_or(Ok(()), |line| line.pass_to(take));
    };
    let register = cluster.client.register(db, key.clone());
    match cluster.retry(|| download(&register)).await {
        Ok(Some(value)) => lines_of(db, &key, value, take).await,
        Ok(None) => Ok(()),
        Err(error) => Err(error.at_key(Some(db), &key)),
    }
}

/// Like [`read_all`], for one version of a bundle.
pub(super) async fn read_bundle(
    cluster: &Cluster,
    db: u8,
    mut take: impl FnMut(KeyLines, u64) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut bundle = OutgoingBundle::open(cluster, db).await.map_err(Error::of_registers)?;
    while let Some(key) = bundle.next().await.map_err(Error::of_registers)? {
        // The directory's 52-bit sort key is scaled to partitions, the unit of the progress bar.
        let done = key.order / (ORDERS / PARTITIONS);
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
        Fetched::Flat(got) => return KeyLine::of_register(db, key, &got)?.pass_to(take),
    };
    let mut number = 0;
    let mut take_part = |elements, count: usize| {
        number += 1;
        // In a bundle, a collection that fits one line also arrives as `Large`. Its line gets no `part` field.
        let part = (count > 1 || !Section::Registers(db).is_bundle()).then_some(Part(number, count));
        let line = line::of_part(db, key, &large.stored, Some(elements), part).to_vec();
        take(KeyLines { keys: u64::from(number == count), ..KeyLines::single(line) })
    };
    if large.stored.kind == Kind::STREAM {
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
