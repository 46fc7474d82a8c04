//! An external merge sort of a tree's entries.
//!
//! Entries are sorted in memory in runs, which follow each other in one temporary file. A reader merges all runs at
//! once, and holds a buffer and one entry of each. The largest collection has 200 runs, and the largest bundle 1,000.
//! If entries are too long for that, groups of runs are first merged into a new file.
//!
//! The file is in `TMPDIR` and has no name. So no other user can open it, and it disappears with the process.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::ops::Range;

use dkvs_commands::EntryOrder;
use parking_lot::Mutex;
use tempfile::SpooledTempFile;

/// The most bytes in a run. Sorting a run blocks the thread, and must take far less than ten seconds. After that long
/// without a request, owners may delete the pages of a tree that is being transferred.
const RUN_LEN_MAX: usize = 32 << 20;

/// Up to this many bytes stay in memory, without a file.
pub(crate) const IN_MEMORY_LEN_MAX: usize = 8 << 20;

/// The most bytes in the entries that a reader holds. Seven of the longest elements fit.
const HEADS_LEN_MAX: usize = 2 * RUN_LEN_MAX;

const BUFFER_LEN: usize = 64 << 10;

pub(crate) struct Sorter {
    /// The sort order. `None` keeps the entries in arrival order.
    order: Option<EntryOrder>,
    run_len_max: usize,
    heads_len_max: usize,
    /// The length of the longest entry of each run.
    longest: Vec<usize>,
    /// The entries of the current run.
    bytes: Vec<u8>,
    places: Vec<Place>,
    file: BufWriter<SpooledTempFile>,
    runs: Vec<Range<u64>>,
}

/// An entry's sort key, and the range of its bytes in the current run.
struct Place {
    key: u64,
    bytes: Range<usize>,
}

/// Entries that can be read in their order, any number of times.
#[derive(Debug)]
pub(crate) struct Sorted {
    order: Option<EntryOrder>,
    file: Mutex<SpooledTempFile>,
    runs: Vec<Range<u64>>,
}

pub(crate) struct SortedReader<'a> {
    order: Option<EntryOrder>,
    runs: Vec<BufReader<Run<'a>>>,
    heads: BinaryHeap<Reverse<Head>>,
    /// Whether two entries so far have had the same sort key and name.
    pub(crate) has_repeats: bool,
}

struct Run<'a> {
    file: &'a Mutex<SpooledTempFile>,
    unread: Range<u64>,
}

/// The next entry of a run.
struct Head {
    key: u64,
    entry: Vec<u8>,
    order: Option<EntryOrder>,
    run: usize,
}

impl Sorter {
    pub(crate) fn new(order: Option<EntryOrder>) -> Self {
        Self::with_memory(order, IN_MEMORY_LEN_MAX)
    }

    /// A sorter whose runs move to a file once they have `in_memory_len_max` bytes.
    pub(crate) fn with_memory(order: Option<EntryOrder>, in_memory_len_max: usize) -> Self {
        let file = BufWriter::with_capacity(BUFFER_LEN, SpooledTempFile::new(in_memory_len_max));
        Self {
            order,
            run_len_max: RUN_LEN_MAX,
            heads_len_max: HEADS_LEN_MAX,
            longest: Vec::new(),
            bytes: Vec::new(),
            places: Vec::new(),
            file,
            runs: Vec::new(),
        }
    }

    pub(crate) fn push(&mut self, entry: &[u8]) -> io::Result<()> {
        let Some(order) = self.order else { return write_entry(&mut self.file, entry) };
        if self.bytes.len() + size_of_val(&self.places[..]) + entry.len() > self.run_len_max {
            self.end_run()?;
        }
        let start = self.bytes.len();
        self.bytes.extend_from_slice(entry);
        self.places.push(Place { key: order.key(entry), bytes: start..self.bytes.len() });
        Ok(())
    }

    pub(crate) fn finish(mut self) -> io::Result<Sorted> {
        self.end_run()?;
        drop(self.bytes);
        let mut sorted = Sorted { order: self.order, file: self.file.into_inner()?.into(), runs: self.runs };
        if self.longest.iter().sum::<usize>() > self.heads_len_max {
            let runs_max = (self.heads_len_max / self.longest.into_iter().max().unwrap_or(1)).max(2);
            while sorted.runs.len() > runs_max {
                sorted = sorted.merge_groups(runs_max)?;
            }
        }
        Ok(sorted)
    }

    /// Sorts and writes the entries since the last call, and returns their byte range in the file.
    pub(crate) fn end_run(&mut self) -> io::Result<Range<u64>> {
        let name = |place: &Place| self.order.map(|order| order.name(&self.bytes[place.bytes.clone()]));
        self.places.sort_unstable_by(|a, b| a.key.cmp(&b.key).then_with(|| name(a).cmp(&name(b))));
        self.longest.extend(self.places.iter().map(|place| place.bytes.len()).max());
        for place in self.places.drain(..) {
            write_entry(&mut self.file, &self.bytes[place.bytes])?;
        }
        self.bytes.clear();
        let start = self.runs.last().map_or(0, |run| run.end);
        let run = start..self.file.stream_position()?;
        match self.runs.last_mut() {
            // Entries in arrival order need no merge, so they all form one run.
            Some(last) if self.order.is_none() => last.end = run.end,
            _ if run.is_empty() => {}
            _ => self.runs.push(run.clone()),
        }
        Ok(run)
    }
}

impl Sorted {
    pub(crate) fn reader(&self) -> io::Result<SortedReader<'_>> {
        self.merge(&self.runs)
    }

    pub(crate) fn reader_of_run(&self, run: Range<u64>) -> io::Result<SortedReader<'_>> {
        self.merge(&[run])
    }

    /// Merges each `group_len` runs into one.
    fn merge_groups(&self, group_len: usize) -> io::Result<Self> {
        let mut file = BufWriter::with_capacity(BUFFER_LEN, SpooledTempFile::new(0));
        let mut runs = Vec::new();
        for group in self.runs.chunks(group_len) {
            let start = file.stream_position()?;
            let mut reader = self.merge(group)?;
            while let Some(entry) = reader.next()? {
                write_entry(&mut file, &entry)?;
            }
            runs.push(start..file.stream_position()?);
        }
        Ok(Self { order: self.order, file: file.into_inner()?.into(), runs })
    }

    fn merge(&self, runs: &[Range<u64>]) -> io::Result<SortedReader<'_>> {
        let open = |unread| BufReader::with_capacity(BUFFER_LEN, Run { file: &self.file, unread });
        let runs = runs.iter().cloned().map(open).collect();
        let mut reader =
            SortedReader { order: self.order, runs, heads: BinaryHeap::new(), has_repeats: false };
        for run in 0..reader.runs.len() {
            reader.advance(run)?;
        }
        Ok(reader)
    }
}

impl SortedReader<'_> {
    pub(crate) fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some(Reverse(head)) = self.heads.pop() else { return Ok(None) };
        self.advance(head.run)?;
        self.has_repeats |= self.order.is_some() && self.heads.peek().is_some_and(|next| next.0 == head);
        Ok(Some(head.entry))
    }

    fn advance(&mut self, run: usize) -> io::Result<()> {
        if let Some(entry) = read_entry(&mut self.runs[run])? {
            let key = self.order.map_or(0, |order| order.key(&entry));
            self.heads.push(Reverse(Head { key, entry, order: self.order, run }));
        }
        Ok(())
    }
}

fn write_entry(to: &mut impl Write, entry: &[u8]) -> io::Result<()> {
    to.write_all(&u32::try_from(entry.len()).map_err(io::Error::other)?.to_le_bytes())?;
    to.write_all(entry)
}

fn read_entry(from: &mut impl BufRead) -> io::Result<Option<Vec<u8>>> {
    if from.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut len = [0; size_of::<u32>()];
    from.read_exact(&mut len)?;
    let mut entry = vec![0; u32::from_le_bytes(len) as usize];
    from.read_exact(&mut entry)?;
    Ok(Some(entry))
}

impl Read for Run<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let len = into
            .len()
            .min(usize::try_from(self.unread.end.saturating_sub(self.unread.start)).unwrap_or(usize::MAX));
        let mut file = self.file.lock();
        file.seek(SeekFrom::Start(self.unread.start))?;
        file.read_exact(&mut into[..len])?;
        self.unread.start += len as u64;
        Ok(len)
    }
}

impl Head {
    fn name(&self) -> Option<&[u8]> {
        self.order.map(|order| order.name(&self.entry))
    }
}

impl Ord for Head {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key.cmp(&other.key).then_with(|| self.name().cmp(&other.name()))
    }
}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Head {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_merged_by_key_and_name_and_a_repeat_in_another_run_is_found() {
        let entry = |number: u64| [&(number % 7).to_be_bytes()[..], number.to_string().as_bytes()].concat();
        for repeated in [None, Some(3)] {
            let mut entries: Vec<_> = (0..500).chain(repeated).map(entry).collect();
            let mut sorter = Sorter { run_len_max: 1_000, ..Sorter::new(Some(EntryOrder::Score)) };
            entries.iter().for_each(|entry| sorter.push(entry).unwrap());
            let sorted = sorter.finish().unwrap();
            assert!(sorted.runs.len() > 10);
            let mut reader = sorted.reader().unwrap();
            entries.sort();
            assert_eq!(Vec::from_iter(std::iter::from_fn(|| reader.next().unwrap())), entries);
            assert_eq!(reader.has_repeats, repeated.is_some());
        }
    }

    #[test]
    fn a_reader_holds_only_a_few_long_entries() {
        let entry = |number: u64| [&(number * 37 % 100).to_be_bytes()[..], &[0; 292]].concat();
        let mut entries: Vec<_> = (0..101).map(entry).collect();
        let mut sorter =
            Sorter { run_len_max: 1_000, heads_len_max: 1_000, ..Sorter::new(Some(EntryOrder::Score)) };
        entries.iter().for_each(|entry| sorter.push(entry).unwrap());
        let sorted = sorter.finish().unwrap();
        let mut reader = sorted.reader().unwrap();
        assert!(reader.heads.len() <= 3, "{}", reader.heads.len());
        entries.sort();
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| reader.next().unwrap())), entries);
        assert!(reader.has_repeats);
    }
}
