//! HyperLogLogs (Flajolet et al. 2007), which estimate how many different elements they were given.
//!
//! An element's hash chooses one of 16,384 *cells*, which keeps the highest *rank* so far: the position of the first 1
//! bit among the other bits of the hash. The value is a string in Redis's format, so each system can read the other's:
//!
//! ```text
//!   "HYLL" | u8 encoding | 3 zeros | u64 count, little-endian, invalid if its top bit is set | cells
//!
//!   encoding    cells
//!   dense, 0    six bits for each cell, the lowest bits first
//!   sparse, 1   runs:  00LLLLLL  L + 1 zeros     01LLLLLL LLLLLLLL  likewise     1RRRRRLL  L + 1 cells of rank R + 1
//! ```
//! Redis stores the count when `PFCOUNT` computes it. Here `PFCOUNT` stays a read, so only an imported value has a
//! valid count.

use std::collections::BTreeMap;
use std::f64::consts::LN_2;

use bytes::Bytes;
use dkvs_proto::wire;
use serde::{Deserialize, Serialize};

use crate::error::CommandError;
use crate::reply::Reply;
use crate::slot::Slot;
use crate::stored_string::StoredString;
use crate::tree::Pager;
use crate::work::WorkBudget;

const INDEX_BITS: u32 = 14;
const CELLS: usize = 1 << INDEX_BITS;
const RANK_BITS: usize = 6;
const RANK_MASK: u8 = (1 << RANK_BITS) - 1;
/// The rank of a hash whose other bits are all zero.
const RANK_MAX: usize = (u64::BITS - INDEX_BITS + 1) as usize;

const MAGIC: &[u8] = b"HYLL";
const HEADER_LEN: usize = 16;
const ENCODING_AT: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const COUNT_IS_INVALID: u8 = 0x80;
const DENSE_LEN: usize = HEADER_LEN + CELLS * RANK_BITS / 8;

/// A longer value becomes dense, as with the default settings of Redis.
const SPARSE_LEN_MAX: usize = 3_000;
const SPARSE_RANK_MAX: u8 = 32;
const RANK_RUN_MAX: usize = 4;
const SHORT_ZEROS_MAX: usize = 64;

/// The length of the longest sparse value, which has a run of two bytes for each cell.
const ENCODED_LEN_MAX: usize = HEADER_LEN + 2 * CELLS;

/// A decoded HyperLogLog. The default is an empty one.
pub struct HyperLogLog {
    ranks: Box<[u8; CELLS]>,
    is_dense: bool,
}

/// `PFADD`, and the write of `PFMERGE`: raises some cells, and makes the value if there is none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Raise {
    /// For each cell, its index as a big-endian u16, and its rank.
    #[serde(with = "wire::bytes")]
    cells: Bytes,
    /// Whether this is a `PFMERGE`, which is a write even if it raises no cell.
    is_merge: bool,
    /// Whether the result is dense in any case, because a source is.
    is_dense: bool,
}

impl Default for HyperLogLog {
    fn default() -> Self {
        Self { ranks: Box::new([0; CELLS]), is_dense: false }
    }
}

impl HyperLogLog {
    /// `PFCOUNT` of one value.
    ///
    /// # Errors
    /// If the value is not a HyperLogLog, or is corrupt.
    pub fn count_of(value: &[u8]) -> Result<i64, CommandError> {
        let (header, _) = split(value)?;
        let stored = header.last_chunk().map_or(-1, |count| i64::from_le_bytes(*count));
        if stored >= 0 {
            return Ok(stored);
        }
        let mut decoded = Self::default();
        decoded.merge(value)?;
        Ok(decoded.count())
    }

    /// Adds all elements of a value.
    ///
    /// # Errors
    /// If the value is not a HyperLogLog, or is corrupt.
    pub fn merge(&mut self, value: &[u8]) -> Result<(), CommandError> {
        let (header, cells) = split(value)?;
        if header[ENCODING_AT] == SPARSE {
            return self.merge_sparse(cells).ok_or(CommandError::DamagedHyperLogLog);
        }
        self.is_dense = true;
        for (ranks, &[a, b, c]) in self.ranks.chunks_exact_mut(4).zip(cells.as_chunks().0) {
            for (rank, bits) in ranks.iter_mut().zip([a, a >> 6 | b << 2, b >> 4 | c << 4, c >> 2]) {
                *rank = (*rank).max(bits & RANK_MASK);
            }
        }
        Ok(())
    }

    /// The estimate of Ertl 2017 (*New cardinality estimation algorithms for HyperLogLog sketches*, algorithm 6).
    #[must_use]
    #[allow(clippy::cast_possible_truncation, reason = "the cast saturates, and only for a damaged value")]
    pub fn count(&self) -> i64 {
        let mut histogram = [0_u32; 1 << RANK_BITS];
        for rank in self.ranks.iter() {
            histogram[usize::from(*rank)] += 1;
        }
        let cells = f64::from(1_u32 << INDEX_BITS);
        let mut sum = cells * tau((cells - f64::from(histogram[RANK_MAX])) / cells);
        for count in histogram[1..RANK_MAX].iter().rev() {
            sum = 0.5 * (sum + f64::from(*count));
        }
        sum += cells * sigma(f64::from(histogram[0]) / cells);
        (0.5 / LN_2 * cells * cells / sum).round() as i64
    }

    /// `None` unless the runs cover exactly all cells.
    fn merge_sparse(&mut self, runs: &[u8]) -> Option<()> {
        let mut rest = &mut self.ranks[..];
        let mut bytes = runs.iter().copied();
        while let Some(byte) = bytes.next() {
            let low_bits = usize::from(byte & RANK_MASK);
            let (rank, len) = match byte >> 6 {
                0 => (0, low_bits + 1),
                1 => (0, (low_bits << 8 | usize::from(bytes.next()?)) + 1),
                _ => ((byte >> 2) % SPARSE_RANK_MAX + 1, low_bits % RANK_RUN_MAX + 1),
            };
            for cell in rest.split_off_mut(..len)? {
                *cell = rank.max(*cell);
            }
        }
        rest.is_empty().then_some(())
    }

    fn encode(&self) -> Bytes {
        let sparse = if self.is_dense { None } else { self.encode_sparse() };
        sparse.unwrap_or_else(|| self.encode_dense()).into()
    }

    /// `None` if the value has to be dense.
    fn encode_sparse(&self) -> Option<Vec<u8>> {
        let mut value = header(SPARSE);
        for run in self.ranks.chunk_by(|a, b| a == b) {
            let [high, low] = u16::try_from(run.len() - 1).ok()?.to_be_bytes();
            match run[0] {
                0 if run.len() <= SHORT_ZEROS_MAX => value.push(low),
                0 => value.extend([0x40 | high, low]),
                rank @ ..=SPARSE_RANK_MAX => {
                    for part in run.chunks(RANK_RUN_MAX) {
                        value.push(0x80 | (rank - 1) << 2 | u8::try_from(part.len() - 1).ok()?);
                    }
                }
                _ => return None,
            }
        }
        (value.len() <= SPARSE_LEN_MAX).then_some(value)
    }

    fn encode_dense(&self) -> Vec<u8> {
        let mut value = header(DENSE);
        value.reserve_exact(DENSE_LEN - HEADER_LEN);
        for &[a, b, c, d] in self.ranks.as_chunks().0 {
            value.extend([a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2]);
        }
        value
    }
}

impl Raise {
    pub(crate) fn of_elements(elements: &[Bytes]) -> Self {
        let mut ranks = BTreeMap::new();
        for (index, rank) in elements.iter().map(|element| cell_of(element)) {
            let highest = ranks.entry(index).or_insert(rank);
            *highest = rank.max(*highest);
        }
        Self { cells: encode_cells(ranks.into_iter()), is_merge: false, is_dense: false }
    }

    pub(crate) fn of_union(union: &HyperLogLog) -> Self {
        let cells = (0..).zip(union.ranks.iter().copied()).filter(|(_, rank)| *rank > 0);
        Self { cells: encode_cells(cells), is_merge: true, is_dense: union.is_dense }
    }

    pub(crate) fn carried_len(&self) -> usize {
        self.cells.len()
    }

    pub(crate) fn run(&self, slot: &mut Slot, pager: Option<&Pager<'_>>) -> Result<Reply, CommandError> {
        WorkBudget(pager).spend_bytes(CELLS)?;
        let mut decoded = HyperLogLog::default();
        let stored = StoredString::of(slot.value.as_ref(), pager)?;
        if let Some(stored) = &stored {
            // The first bytes of a longer string are enough to find out what is wrong with it.
            decoded.merge(&stored.read(0..stored.len().min(ENCODED_LEN_MAX + 1))?)?;
        }
        decoded.is_dense |= self.is_dense;
        let mut is_changed = stored.is_none() || self.is_merge;
        for &[high, low, rank] in self.cells.as_chunks().0 {
            let cell = &mut decoded.ranks[usize::from(u16::from_be_bytes([high, low])) % CELLS];
            is_changed |= rank & RANK_MASK > *cell;
            *cell = (*cell).max(rank & RANK_MASK);
        }
        if is_changed {
            slot.rewrite(decoded.encode());
        }
        Ok(if self.is_merge { Reply::Ok } else { Reply::Integer(is_changed.into()) })
    }
}

/// The header and the cells of a value.
fn split(value: &[u8]) -> Result<(&[u8; HEADER_LEN], &[u8]), CommandError> {
    let is_known = |encoding| encoding == SPARSE || encoding == DENSE && value.len() == DENSE_LEN;
    let parts = value.split_first_chunk();
    let parts = parts.filter(|(header, _)| header.starts_with(MAGIC) && is_known(header[ENCODING_AT]));
    parts.ok_or(CommandError::NotHyperLogLog)
}

fn header(encoding: u8) -> Vec<u8> {
    let mut header = MAGIC.to_vec();
    header.resize(HEADER_LEN, 0);
    header[ENCODING_AT] = encoding;
    header[HEADER_LEN - 1] = COUNT_IS_INVALID;
    header
}

fn encode_cells(cells: impl Iterator<Item = (u16, u8)>) -> Bytes {
    cells.flat_map(|(index, rank)| index.to_be_bytes().into_iter().chain([rank])).collect()
}

/// The index of an element's cell, and its rank.
#[allow(clippy::cast_possible_truncation, reason = "the index has 14 bits, and the rank 6")]
fn cell_of(element: &[u8]) -> (u16, u8) {
    let hash = murmur_hash_64a(element);
    let rank = ((hash >> INDEX_BITS).trailing_zeros() as usize + 1).min(RANK_MAX);
    ((hash % CELLS as u64) as u16, rank as u8)
}

/// Austin Appleby's hash, with the seed that the format requires.
fn murmur_hash_64a(bytes: &[u8]) -> u64 {
    const SEED: u64 = 0xadc8_3b19;
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let fold = |word: u64| word ^ word >> 47;
    let (words, tail) = bytes.as_chunks();
    let mut hash = SEED ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        let mixed = fold(u64::from_le_bytes(*word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        hash = (hash ^ mixed).wrapping_mul(FACTOR);
    }
    if !tail.is_empty() {
        let word = tail.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    fold(fold(hash).wrapping_mul(FACTOR))
}

/// Ertl's correction for this share of empty cells: x + Σ x^(2^k) · 2^(k-1).
fn sigma(share: f64) -> f64 {
    if share >= 1.0 {
        return f64::INFINITY;
    }
    let mut power = share;
    let mut weight = 1.0;
    let mut sum = share;
    loop {
        power *= power;
        let next = sum + power * weight;
        if next <= sum {
            return sum;
        }
        sum = next;
        weight *= 2.0;
    }
}

/// Ertl's correction for this share of cells below the highest rank: (1 - x - Σ (1 - x^(2^-k))² · 2^-k) / 3.
fn tau(share: f64) -> f64 {
    if share <= 0.0 {
        return 0.0;
    }
    let mut root = share;
    let mut weight = 1.0;
    let mut sum = 1.0 - share;
    loop {
        root = root.sqrt();
        weight /= 2.0;
        let next = sum - (1.0 - root).powi(2) * weight;
        if next >= sum {
            return sum / 3.0;
        }
        sum = next;
    }
}
