//! The ids that make a repeated change count once.

use std::fmt;
use std::hash::{DefaultHasher, Hasher};
use std::str::FromStr;
use std::sync::{Arc, Mutex};

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::causal::record::OpId;
use dkvs_core::register::state::{COMMIT_FLAG, Stamp};
use dkvs_net::Socket;
use dkvs_proto::page::PageIds;

use super::shared::Numbers;
use crate::client::Client;
use crate::client::core::ClientCore;
use crate::error::Error;
use crate::lock;

/// Set in the numbers of an [`OperationId`]. The client never acknowledges them, so they stay listed.
const NAMED: u64 = 1 << 63;

/// Ids that were made and not used yet. An older one counts as used, which is always safe.
const UNUSED_MAX: usize = 4_096;

/// Names a change, so that it can be repeated: see [`Change::id`](super::Change::id). Its text is hexadecimal.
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
pub(crate) struct PendingChange {
    numbers: Arc<Mutex<Numbers>>,
    /// Its entry in [`Numbers::waiting`].
    entry: (u64, u64),
}

impl Drop for PendingChange {
    fn drop(&mut self) {
        lock(&self.numbers).waiting.remove(&self.entry);
    }
}

impl<S: Socket> Client<S> {
    /// A new id for one change. Make it right before that change, and let this client send it first.
    #[must_use]
    pub fn operation_id(&self) -> OperationId {
        let mut numbers = lock(&self.core.registers().numbers);
        numbers.last += 1;
        let sequence = NAMED | numbers.last;
        if numbers.unused.len() >= UNUSED_MAX {
            numbers.unused.pop_first();
        }
        numbers.unused.insert(sequence);
        OperationId { op: OpId { client: self.core.id(), sequence }, sent_ms: self.core.wall_ms() }
    }
}

impl ClientCore {
    /// An id for a place in a lock's queue, or for an upload. The client's own is random, so others have other ones.
    pub(super) fn unique_id(&self) -> u64 {
        let mut numbers = lock(&self.registers().numbers);
        numbers.last += 1;
        self.id().wrapping_add(numbers.last)
    }

    /// Ids for the new pages of one run.
    pub(super) fn page_ids(&self) -> PageIds {
        // The counter of a very long run carries into this number, and must not reach that of the next run.
        const SPACING: u64 = (1 << 16) + 1;
        PageIds::new(self.wall_ms(), self.unique_id().wrapping_mul(SPACING))
    }

    /// Whether a change with this id may have been sent before.
    pub(super) fn is_used(&self, OperationId { op, .. }: OperationId) -> bool {
        op.client != self.id() || !lock(&self.registers().numbers).unused.contains(&op.sequence)
    }

    /// The stamp of a change of the register `name` that begins now.
    pub(crate) fn stamp(&self, name: &[u8], id: Option<OperationId>) -> (Stamp, Option<PendingChange>) {
        let Some(OperationId { op, sent_ms }) = id else { return self.next_stamp(name, self.id(), 0) };
        let is_first = op.client == self.id() && lock(&self.registers().numbers).unused.remove(&op.sequence);
        (Stamp { op, acknowledged: 0, sent_ms, is_repeated: !is_first }, None)
    }

    /// The same for the commit of a transaction. Commits count as another client's: one may wait through a long outage,
    /// and would keep all later changes from being acknowledged.
    pub(super) fn commit_stamp(&self, name: &[u8]) -> (Stamp, Option<PendingChange>) {
        self.next_stamp(name, !self.id(), COMMIT_FLAG)
    }

    fn next_stamp(&self, name: &[u8], client: u64, flag: u64) -> (Stamp, Option<PendingChange>) {
        let shared = &self.registers().numbers;
        let mut numbers = lock(shared);
        numbers.last += 1;
        let op = OpId { client, sequence: flag | numbers.last };
        let series = series_of(name, client);
        let entry = (series, op.sequence);
        numbers.waiting.insert(entry);
        // Only this register's changes count. Otherwise one that waits for long would fill the lists of all others.
        let oldest = numbers.waiting.range((series, 0)..).next();
        let acknowledged = oldest.map_or(0, |(_, sequence)| *sequence);
        let stamp = Stamp { op, acknowledged, sent_ms: self.wall_ms(), is_repeated: false };
        (stamp, Some(PendingChange { numbers: shared.clone(), entry }))
    }
}

/// Registers with the same hash acknowledge their changes later than they could, which is safe. The two series of one
/// client must never meet, so they differ in the lowest bit.
fn series_of(name: &[u8], client: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(name);
    (hasher.finish() << 1) | (client & 1)
}
