//! Packs the keys of a read into messages, so that request and answer each fit a datagram.
//!
//! An owner answers a batch from its cache, in the same tick. It leaves out the keys that are not there or do not fit,
//! so a slow disk or a long value delays no other key. While values are long, each is asked for in a message of its
//! own, and its answer comes on the link.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::LenEstimate;
use dkvs_proto::limits::{COPIES_LEN_MAX, DATAGRAM_LEN_DEFAULT};
use dkvs_proto::message::client::{ClientRequest, OwnCopy, Read, ReadMany};
use smallvec::SmallVec;

/// The most keys in a message.
const KEYS_MAX: usize = 40;
/// A message is full at this many bytes of keys.
const KEYS_LEN: usize = 800;
/// A longer key is read alone.
pub(crate) const BATCH_KEY_LEN_MAX: usize = 200;

const _: () =
    assert!(KEYS_LEN + BATCH_KEY_LEN_MAX + 100 <= DATAGRAM_LEN_DEFAULT, "a request fits a datagram");

/// After a batch that was mostly in vain, this many gets go alone for each key that was left out.
const PAUSE_PER_MISS: usize = 64;

/// What a client has learned about its batches.
pub(crate) struct Batching {
    copy_len: LenEstimate,
    /// Gets that go alone before the next batch is tried.
    pause: AtomicUsize,
}

/// What one owner is asked about a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Question {
    pub(super) owner: ServerIndex,
    pub(super) with_values: bool,
    /// Whether the read can do without this owner.
    pub(super) has_failover: bool,
}

/// The same question about several keys.
pub(super) struct Message {
    pub(super) question: Question,
    /// Indices into the keys of the read.
    pub(super) indices: SmallVec<[usize; 4]>,
    keys_len: usize,
}

/// Messages under construction.
pub(super) struct Packer<'a> {
    keys: &'a [Bytes],
    values_max: usize,
    /// The servers of this process. Their messages have no limit.
    local: &'a [ServerIndex],
    messages: SmallVec<[Message; 2]>,
}

impl Batching {
    pub(crate) fn new() -> Self {
        Self { copy_len: LenEstimate::new(COPIES_LEN_MAX), pause: AtomicUsize::new(0) }
    }

    /// Learns from the copies that an owner has sent for `asked` keys.
    pub(super) fn learn_lengths(&self, asked: usize, copies: &[Option<OwnCopy>]) {
        let longest = copies.iter().flatten().map(OwnCopy::len_max).max().unwrap_or(0);
        let is_cut_off = copies.len() < asked;
        self.copy_len.saw(if is_cut_off { COPIES_LEN_MAX / copies.len().max(1) } else { longest });
    }

    /// Learns that owners have left out `missed` of the keys of a batch. Each miss costs a second round trip.
    pub(crate) fn learn_misses(&self, missed: usize, keys: usize) {
        if 4 * missed > keys {
            self.pause.store(missed * PAUSE_PER_MISS, Ordering::Relaxed);
        }
    }

    /// Whether the next get should join a batch.
    pub(crate) fn pays(&self) -> bool {
        self.pause.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_err()
    }
}

impl Message {
    pub(super) fn request(&self, ring: RingId, keys: &[Bytes]) -> ClientRequest {
        let Question { owner, with_values, .. } = self.question;
        if let [key] = keys {
            return ClientRequest::Read(Read { ring, owner, key: key.clone(), with_values });
        }
        let keys = self.indices.iter().map(|&index| keys[index].clone()).collect();
        ClientRequest::ReadMany(ReadMany { ring, owner, keys, with_values })
    }
}

impl<'a> Packer<'a> {
    pub(super) fn new(keys: &'a [Bytes], batching: &Batching, local: &'a [ServerIndex]) -> Self {
        let values_max = (COPIES_LEN_MAX / batching.copy_len.get().max(1)).clamp(1, KEYS_MAX);
        Self { keys, values_max, local, messages: SmallVec::new() }
    }

    /// Adds the question about one key.
    pub(super) fn add(&mut self, index: usize, question: Question) {
        let keys_max = if question.with_values { self.values_max } else { KEYS_MAX };
        let (len, is_local) = (self.keys[index].len() + 1, self.local.contains(&question.owner));
        match self.messages.iter_mut().rfind(|message| message.question == question) {
            Some(last) if is_local || last.indices.len() < keys_max && last.keys_len < KEYS_LEN => {
                last.indices.push(index);
                last.keys_len += len;
            }
            Some(_) | None => {
                self.messages.push(Message { question, indices: [index][..].into(), keys_len: len });
            }
        }
    }

    /// Takes out all messages.
    pub(super) fn finish(&mut self) -> impl Iterator<Item = Message> {
        self.messages.drain(..)
    }
}
