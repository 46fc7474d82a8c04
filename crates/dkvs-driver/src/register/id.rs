//! The ids by which a repeated change takes effect only once. A register lists the ids of its recent changes until
//! their client *acknowledges* that it has their outcomes. Each change carries a *stamp*: its id, the time when it was
//! sent, and that acknowledgement.

use std::fmt;
use std::hash::{DefaultHasher, Hasher};
use std::str::FromStr;
use std::sync::Arc;

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::causal::record::OpId;
use dkvs_core::register::state::{COMMIT_FLAG, Stamp};
use dkvs_proto::page::PageIds;
use parking_lot::Mutex;

use super::shared::Numbers;
use crate::driver::Driver;
use crate::error::Error;

/// The bit that is set in the sequence number of an [`OperationId`]. The client never acknowledges such ids, so
/// registers keep listing them.
const NAMED: u64 = 1 << 63;

/// The most ids that are remembered as created but unused. An older id is treated as used, which is always safe.
const UNUSED_MAX: usize = 4_096;

/// Names a change, so that it can be repeated: see `Change::id`. Its text is hexadecimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OperationId {
    op: OpId,
    sent_ms: WallMs,
}

impl fmt::Display for OperationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:016x}{:016x}", self.op.client, self.op.sequence, self.sent_ms)
    }
}

impl FromStr for OperationId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let is_hex = text.len() == 48 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        let part = |at: usize| u64::from_str_radix(text.get(16 * at..16 * (at + 1))?, 16).ok();
        match (part(0), part(1), part(2)) {
            (Some(client), Some(sequence @ NAMED..), Some(sent_ms)) if is_hex => {
                Ok(Self { op: OpId { client, sequence }, sent_ms })
            }
            _ => Err(Error::Usage(
                "this is no operation id: copy the 48 digits that came with the unknown outcome".into(),
            )),
        }
    }
}

/// A change that waits for its outcome. Later changes acknowledge it once this is dropped.
pub struct PendingChange {
    numbers: Arc<Mutex<Numbers>>,
    /// Its entry in [`Numbers::waiting`].
    entry: (u64, u64),
}

impl Drop for PendingChange {
    fn drop(&mut self) {
        self.numbers.lock().waiting.remove(&self.entry);
    }
}

impl Driver {
    /// A new id, which is remembered as unused.
    #[must_use]
    pub fn operation_id(&self) -> OperationId {
        let mut numbers = self.registers().numbers.lock();
        numbers.last += 1;
        let sequence = NAMED | numbers.last;
        if numbers.unused.len() >= UNUSED_MAX {
            numbers.unused.pop_first();
        }
        numbers.unused.insert(sequence);
        OperationId { op: OpId { client: self.id(), sequence }, sent_ms: self.wall_ms() }
    }

    /// A unique id for a place in a lock's queue, or for an upload. It builds on the client's random id, so other
    /// clients get different ones.
    pub fn unique_id(&self) -> u64 {
        let mut numbers = self.registers().numbers.lock();
        numbers.last += 1;
        self.id().wrapping_add(numbers.last)
    }

    /// Ids for the new B-tree pages that one attempt at a transaction, or one upload, creates.
    pub fn page_ids(&self) -> PageIds {
        // Page ids count up from a start number, and after very many pages the count overflows into that number. So
        // start numbers are spaced apart, to keep the ids of different runs distinct.
        const SPACING: u64 = (1 << 16) + 1;
        PageIds::new(self.wall_ms(), self.unique_id().wrapping_mul(SPACING))
    }

    /// Whether a change with this id may have been sent before.
    pub fn is_used(&self, OperationId { op, .. }: OperationId) -> bool {
        op.client != self.id() || !self.registers().numbers.lock().unused.contains(&op.sequence)
    }

    /// The stamp of a change of the register `name` that begins now.
    pub fn stamp(&self, name: &[u8], id: Option<OperationId>) -> (Stamp, Option<PendingChange>) {
        let Some(OperationId { op, sent_ms }) = id else { return self.next_stamp(name, self.id(), 0) };
        let is_first = op.client == self.id() && self.registers().numbers.lock().unused.remove(&op.sequence);
        (Stamp { op, acknowledged: 0, sent_ms, is_repeated: !is_first }, None)
    }

    /// The stamp of a transaction's commit. Commits use a separate client id: a commit may wait through a long outage,
    /// and would otherwise keep all later changes from being acknowledged.
    pub fn commit_stamp(&self, name: &[u8]) -> (Stamp, Option<PendingChange>) {
        self.next_stamp(name, !self.id(), COMMIT_FLAG)
    }

    fn next_stamp(&self, name: &[u8], client: u64, flag: u64) -> (Stamp, Option<PendingChange>) {
        let shared = &self.registers().numbers;
        let mut numbers = shared.lock();
        numbers.last += 1;
        let op = OpId { client, sequence: flag | numbers.last };
        let series = series_of(name, client);
        let entry = (series, op.sequence);
        numbers.waiting.insert(entry);
        // Only this register's pending changes hold back the acknowledgement. Otherwise one slow change would fill the
        // id lists of all registers.
        let oldest = numbers.waiting.range((series, 0)..).next();
        let acknowledged = oldest.map_or(0, |(_, sequence)| *sequence);
        let stamp = Stamp { op, acknowledged, sent_ms: self.wall_ms(), is_repeated: false };
        (stamp, Some(PendingChange { numbers: shared.clone(), entry }))
    }
}

/// Names the series of one client id's changes to one register. Registers with the same hash share a series, and so
/// acknowledge their changes later than they could, which is safe. A client's changes and its commits must never share
/// a series, so theirs differ in the lowest bit.
fn series_of(name: &[u8], client: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(name);
    (hasher.finish() << 1) | (client & 1)
}
