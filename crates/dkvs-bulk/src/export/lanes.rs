//! Reads a section (one kind of keys) from several owners concurrently, and formats its lines.
//!
//! The partitions are cut into *slices* of a few pages. Each *lane* reads one slice at a time. A file has its keys in
//! order, so the lines of later slices wait in short queues.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use dkvs::{Bytes, Partition};
use dkvs_driver::listing::runs::{RunCursor, RunPage, RunReader, RunValue};
use dkvs_metrics::{Budget, Permit};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::key_lines::{KeyLine, KeyLines};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::format::Section;

const LANES: usize = 4;

/// The pages that a lane may buffer before it waits. A slice should have about half as many.
const PAGES_AHEAD_MAX: usize = 8;

/// The bytes of lines that a lane may buffer. Only pages with long values reach this limit.
const AHEAD_LEN_MAX: usize = 4 << 20;

const FIRST_SLICE_PARTITIONS: u16 = 64;

/// Consecutive keys of a page. A page's pieces are in the order of the file.
pub(super) enum Piece {
    Lines(KeyLines),
    /// A key whose value the page could not give, as when its owners differ or it is long. It needs a read of its own.
    Unsettled(Bytes),
}

/// The pages of one section, in order.
pub(super) struct Lanes {
    section: Section,
    idle: Vec<RunReader>,
    busy: VecDeque<Lane>,
    /// The first partition that is not yet assigned to a lane.
    next: Option<Partition>,
    slice_partitions: u16,
    /// How many partitions lie before the slice that is being returned.
    pub(super) done: u64,
}

struct Lane {
    pages: mpsc::Receiver<QueuedPage>,
    pages_seen: usize,
    last: Partition,
    task: JoinHandle<RunReader>,
}

struct QueuedPage {
    pieces: Result<Vec<Piece>, Error>,
    /// The page's share of [`AHEAD_LEN_MAX`].
    _permit: Permit,
}

impl Lanes {
    pub(super) fn new(cluster: &Cluster, section: Section, from: Partition) -> Self {
        Self {
            section,
            idle: (0..LANES)
                .map(|lane| cluster.client.driver().run_reader(section.listing(), lane))
                .collect(),
            busy: VecDeque::new(),
            next: Some(from),
            slice_partitions: FIRST_SLICE_PARTITIONS,
            done: from.number().into(),
        }
    }

    /// The next page, or `None` at the end. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<Piece>>, Error> {
        loop {
            self.start_lanes();
            let Some(lane) = self.busy.front_mut() else { return Ok(None) };
            if let Some(page) = lane.pages.recv().await {
                lane.pages_seen += 1;
                return page.pieces.map(Some);
            }
            self.idle.push((&mut lane.task).await.expect("a lane neither panics nor is aborted"));
            self.done = u64::from(lane.last.number()) + 1;
            // The next slices are resized, so that their pages fit into a lane's queue.
            if lane.pages_seen < PAGES_AHEAD_MAX / 4 {
                self.slice_partitions = self.slice_partitions.saturating_mul(2);
            } else if lane.pages_seen > PAGES_AHEAD_MAX {
                self.slice_partitions = self.slice_partitions.div_ceil(2);
            }
            self.busy.pop_front();
        }
    }

    fn start_lanes(&mut self) {
        while let Some(first) = self.next
            && let Some(reader) = self.idle.pop()
        {
            let last = Partition::new(first.number().saturating_add(self.slice_partitions - 1));
            self.next = last.number().checked_add(1).map(Partition::new);
            let (sender, pages) = mpsc::channel(PAGES_AHEAD_MAX);
            let task = tokio::spawn(read_slice(reader, self.section, first..=last, sender));
            self.busy.push_back(Lane { pages, pages_seen: 0, last, task });
        }
    }
}

impl Piece {
    fn len(&self) -> usize {
        match self {
            Self::Lines(lines) => lines.bytes.len(),
            Self::Unsettled(key) => key.len(),
        }
    }
}

/// Sends the pages of one slice. Ends early after an error, or once the receiver is dropped.
async fn read_slice(
    mut reader: RunReader,
    section: Section,
    slice: RangeInclusive<Partition>,
    pages: mpsc::Sender<QueuedPage>,
) -> RunReader {
    let failed = if section.db().is_some() { Error::Registers } else { Error::Cluster };
    let ahead = Budget::new(AHEAD_LEN_MAX);
    let mut cursor = Some(RunCursor::at(*slice.start()));
    while let Some(from) = cursor.take() {
        let pieces = match reader.page(&from, *slice.end()).await {
            Ok(RunPage { keys, next }) => {
                cursor = next;
                pieces_of(section, keys)
            }
            Err(error) => Err(failed(error)),
        };
        let len = pieces.iter().flatten().map(Piece::len).sum();
        if pages.send(QueuedPage { pieces, _permit: ahead.take(len).await }).await.is_err() {
            break;
        }
    }
    reader
}

fn pieces_of(section: Section, keys: Vec<(Bytes, RunValue)>) -> Result<Vec<Piece>, Error> {
    let mut pieces = Vec::new();
    for (key, value) in keys {
        let lines = match (value, section.db()) {
            (RunValue::Siblings(got), None) => KeyLine::of_key(&key, &got).map(KeyLine::whole),
            (RunValue::Register(got), Some(db)) => Some(KeyLine::of_register(db, &key, &got)?.whole()),
            (RunValue::Unsettled | RunValue::Siblings(_) | RunValue::Register(_), _) => {
                pieces.push(Piece::Unsettled(key));
                continue;
            }
        };
        match (lines, pieces.last_mut()) {
            (None, _) => {}
            (Some(lines), Some(Piece::Lines(before))) => before.append(&lines),
            (Some(lines), _) => pieces.push(Piece::Lines(lines)),
        }
    }
    Ok(pieces)
}
