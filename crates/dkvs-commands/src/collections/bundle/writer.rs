//! The *writer's pages* below a bundle's [head](super::log::head): its header, and a page for each stored session.
//! This format is stored on disk, so it must never change.
//!
//! ```text
//!   page of     its only entry
//!   the header  u64 2^64 - 1 | u64 term | u64 forgotten before | the server's name
//!   a session   u64 2^63 + nonce / 4 | u64 since | u64 nonce | receipts
//!   a receipt   u64 number | u64 pipeline | u64 length | the answer
//! ```
//! Integers are big-endian. The first one tells these pages from the records of the log, whose numbers stay below 2^63.
//! Release 0.6.0 takes them for malformed records, and so refuses the bundle.

use bytes::{Buf, BufMut, Bytes};
use dkvs_proto::message::relay::SessionId;
use dkvs_proto::page::{Child, Page};

use crate::error::CommandError;
use crate::tree::Pager;

/// The lowest key of a writer's page.
pub(crate) const FIRST_KEY: u64 = 1 << 63;

const HEADER_KEY: u64 = u64::MAX;

/// Stands for a command that belongs to no pipeline.
const NO_PIPELINE: u64 = u64::MAX;

/// Who runs a bundle's commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriterHeader {
    /// The version that the writer's claim has replaced.
    pub term: u64,
    /// A session that has no page, and whose `since` is below this version, may have had one.
    pub forgotten_before: u64,
    /// The server through which other front ends reach the writer. Empty if none leads to it.
    pub server: String,
}

/// What a new writer must know of an origin that has written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredSession {
    /// The session.
    pub id: SessionId,
    /// The answers that the origin may still lack, of the commands that must not run again.
    pub receipts: Vec<Receipt>,
}

/// The answer to a relayed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The command's number in its session.
    pub number: u64,
    /// The connection that has sent it, if that may have others under way.
    pub pipeline: Option<u64>,
    /// Only the origin reads these bytes. They are empty if the answer was too long to keep.
    pub answer: Bytes,
}

/// The links to a bundle's writer's pages.
#[derive(Clone, Default)]
pub(crate) struct WriterPages(Vec<Child>);

impl WriterPages {
    pub(crate) fn below(head: &Page) -> Self {
        Self(head.subtrees().filter(|child| child.key >= FIRST_KEY).collect())
    }

    pub(crate) fn links(&self) -> &[Child] {
        &self.0
    }

    /// `None` also after a page miss.
    pub(crate) fn header(&self, pager: &Pager<'_>) -> Result<Option<WriterHeader>, CommandError> {
        let link = self.0.iter().find(|link| link.key == HEADER_KEY);
        link.and_then(|link| read(*link, WriterHeader::decode, pager)).transpose()
    }

    /// After a page miss, it leaves some out.
    pub(crate) fn sessions(&self, pager: &Pager<'_>) -> Result<Vec<StoredSession>, CommandError> {
        let links = self.0.iter().filter(|link| link.key != HEADER_KEY);
        links.filter_map(|link| read(*link, StoredSession::decode, pager)).collect()
    }

    pub(crate) fn put_header(&mut self, header: &WriterHeader, pager: &Pager<'_>) {
        self.put(&header.encode(), pager);
    }

    pub(crate) fn put_session(&mut self, session: &StoredSession, pager: &Pager<'_>) {
        self.put(&session.encode(), pager);
    }

    pub(crate) fn remove_session(&mut self, id: SessionId) {
        self.0.retain(|link| link.key != session_key(id));
    }

    fn put(&mut self, entry: &[u8], pager: &Pager<'_>) {
        let made = pager.make(0, &[entry]);
        self.0.retain(|link| link.key != made.key);
        self.0.push(made);
    }
}

impl WriterHeader {
    /// The entry of its page.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut entry = [HEADER_KEY, self.term, self.forgotten_before].map(u64::to_be_bytes).concat();
        entry.put_slice(self.server.as_bytes());
        entry
    }

    /// Undoes [`encode`](Self::encode).
    #[must_use]
    pub fn decode(mut entry: &[u8]) -> Option<Self> {
        entry.try_get_u64().ok()?;
        let term = entry.try_get_u64().ok()?;
        let forgotten_before = entry.try_get_u64().ok()?;
        Some(Self { term, forgotten_before, server: str::from_utf8(entry).ok()?.to_owned() })
    }
}

impl StoredSession {
    /// The entry of its page.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut entry = [session_key(self.id), self.id.since, self.id.nonce].map(u64::to_be_bytes).concat();
        for Receipt { number, pipeline, answer } in &self.receipts {
            entry.put_u64(*number);
            entry.put_u64(pipeline.unwrap_or(NO_PIPELINE));
            entry.put_u64(answer.len() as u64);
            entry.put_slice(answer);
        }
        entry
    }

    /// Undoes [`encode`](Self::encode).
    #[must_use]
    pub fn decode(mut entry: &[u8]) -> Option<Self> {
        entry.try_get_u64().ok()?;
        let id = SessionId { since: entry.try_get_u64().ok()?, nonce: entry.try_get_u64().ok()? };
        let mut receipts = Vec::new();
        while !entry.is_empty() {
            let number = entry.try_get_u64().ok()?;
            let pipeline = Some(entry.try_get_u64().ok()?).filter(|pipeline| *pipeline != NO_PIPELINE);
            let len = usize::try_from(entry.try_get_u64().ok()?).ok()?;
            receipts.push(Receipt {
                number,
                pipeline,
                answer: Bytes::copy_from_slice(entry.split_off(..len)?),
            });
        }
        Some(Self { id, receipts })
    }
}

fn session_key(id: SessionId) -> u64 {
    FIRST_KEY + id.nonce / 4
}

/// `None` after a page miss.
fn read<T>(
    link: Child,
    decode: fn(&[u8]) -> Option<T>,
    pager: &Pager<'_>,
) -> Option<Result<T, CommandError>> {
    Some(pager.read(link.id)?.entry(0).and_then(decode).ok_or(CommandError::Malformed))
}
