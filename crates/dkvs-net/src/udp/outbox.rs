//! The outbox: coalesces a tick's messages, called *frames*, into one batch of consecutive datagrams for each
//! destination.
//!
//! A datagram costs the kernel microseconds, almost regardless of its length. So a tick's messages share datagrams, and
//! all datagrams to one destination share a system call (segmentation offload). There is no Nagle-style delay:
//! everything is sent when the tick ends.
//!
//! ```text
//!   frames to A, B, A, A ──> A: [f1 f3 ..padding][f4]   one send, cut into segments of equal length
//!                            B: [f2]                    one send
//! ```
//! Frames are encoded straight into the buffer that the kernel gets, and *sealed* (encrypted) in place.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use dkvs_metrics::Gauge;
use dkvs_proto::datagram::{ENVELOPE_LEN, HEADER_LEN, TAG_LEN};
use dkvs_proto::frame::{FRAME_HEADER_LEN, Frame, Kind, OLDEST_LEN, end_frame, write_head};

use crate::seal::channels::Sealer;
use crate::udp::path_mtu::PathMtus;

/// Bytes of a datagram before its frames.
const HEAD_LEN: usize = HEADER_LEN + OLDEST_LEN;

/// The kernel's limits for one send: 64 segments, and 65,535 bytes in all.
const BATCH_SEGMENTS_MAX: usize = 64;
const BATCH_LEN_MAX: usize = 65_000;

/// Bytes queued within one tick. Further messages are dropped, which callers treat as packet loss.
const OUTBOX_BYTES_MAX: usize = 64 << 20;

/// Buffers kept for reuse, and the largest that is kept.
const SPARE_MAX: usize = 64;
const SPARE_LEN_MAX: usize = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pushed {
    /// The message will be sent when the tick ends.
    Queued,
    /// The message does not fit a datagram.
    TooLong,
    /// Dropped: the outbox is full, or the port is closed.
    Lost,
}

/// The datagrams to one destination. They are sealed when sent.
pub(crate) struct DatagramBatch {
    bytes: Vec<u8>,
    /// Where the last datagram begins.
    last: usize,
    /// The length of each datagram but the last.
    datagram_len: usize,
}

impl DatagramBatch {
    fn begin_datagram(&mut self) {
        self.last = self.bytes.len();
        self.bytes.resize(self.last + HEAD_LEN, 0);
    }

    /// Moves the frame at `start`, which overflowed the last datagram, into a new one.
    fn begin_datagram_with(&mut self, start: usize) {
        let end = self.bytes.len();
        self.last += self.datagram_len;
        let moved_to = self.last + HEAD_LEN;
        self.bytes.resize(moved_to + end - start, 0);
        self.bytes.copy_within(start..end, moved_to);
        self.bytes[start..moved_to].fill(Kind::PADDING);
    }

    pub(crate) fn datagrams(&self) -> usize {
        self.bytes.len().div_ceil(self.datagram_len)
    }

    /// Seals all datagrams, and calls `send` with slices that fit one system call. Each datagram carries `oldest`, the
    /// lowest request id that this port still waits for.
    pub(crate) fn send(&mut self, mut sealer: Sealer, oldest: u64, mut send: impl FnMut(&[u8], usize)) {
        let datagram_len = self.datagram_len;
        self.bytes.resize(self.bytes.len() + TAG_LEN, 0);
        for datagram in self.bytes.chunks_mut(datagram_len) {
            datagram[HEADER_LEN..HEAD_LEN].copy_from_slice(&oldest.to_be_bytes());
            sealer.seal(datagram);
        }
        let segments = (BATCH_LEN_MAX / datagram_len).clamp(1, BATCH_SEGMENTS_MAX);
        for batch in self.bytes.chunks(segments * datagram_len) {
            send(batch, datagram_len.min(batch.len()));
        }
    }
}

/// The messages of one tick.
pub(crate) struct Outbox {
    batches: BTreeMap<SocketAddr, DatagramBatch>,
    /// Servers that get a handshake's hello before anything else is sent.
    greeted: BTreeSet<SocketAddr>,
    len: usize,
    pub(crate) paths: PathMtus,
    spare: Vec<Vec<u8>>,
    is_closed: bool,
    pub(crate) gauge: Gauge,
}

impl Outbox {
    pub(crate) fn new(datagram_len_max: usize) -> Self {
        let gauge = Gauge::new(OUTBOX_BYTES_MAX);
        let (batches, greeted, spare) = Default::default();
        Self {
            batches,
            greeted,
            len: 0,
            paths: PathMtus::new(datagram_len_max),
            spare,
            is_closed: false,
            gauge,
        }
    }

    /// Drops all queued and future messages.
    pub(crate) fn close(&mut self) {
        self.is_closed = true;
        self.greeted.clear();
        while self.pop().is_some() {}
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.greeted.is_empty()
    }

    /// Queues a hello.
    pub(crate) fn greet(&mut self, to: SocketAddr) {
        if !self.is_closed {
            self.greeted.insert(to);
        }
    }

    pub(crate) fn next_greeted(&mut self) -> Option<SocketAddr> {
        self.greeted.pop_first()
    }

    /// Makes sure that a datagram goes to `to` in this tick, even one without frames.
    pub(crate) fn show_up(&mut self, to: SocketAddr) {
        if !self.is_closed {
            self.batch(to);
        }
    }

    /// The longest body of an answer that fits a datagram to this destination.
    pub(crate) fn answer_len_max(&self, to: SocketAddr) -> usize {
        self.paths.datagram_len_max(to.ip()) - ENVELOPE_LEN - FRAME_HEADER_LEN
    }

    /// Whether a frame fits a datagram to this destination.
    pub(crate) fn fits(&self, to: SocketAddr, frame: &Frame<'_>) -> bool {
        ENVELOPE_LEN + frame.len() <= self.paths.datagram_len_max(to.ip())
    }

    pub(crate) fn push(&mut self, to: SocketAddr, frame: &Frame<'_>) -> Pushed {
        if !self.fits(to, frame) {
            return Pushed::TooLong;
        }
        self.write(to, |bytes| {
            frame.write(bytes);
            true
        })
    }

    /// Queues an answer whose body is written by `write_body`, which may give up and return false if it is too long.
    pub(crate) fn push_answer(
        &mut self,
        to: SocketAddr,
        kind: Kind,
        id: u64,
        write_body: impl FnOnce(&mut Vec<u8>) -> bool,
    ) -> Pushed {
        self.write(to, |bytes| {
            let start = bytes.len();
            write_head(kind, id, bytes);
            let is_written = write_body(bytes);
            end_frame(&mut bytes[start..]);
            is_written
        })
    }

    fn write(&mut self, to: SocketAddr, write: impl FnOnce(&mut Vec<u8>) -> bool) -> Pushed {
        if self.is_closed {
            return Pushed::Lost;
        }
        if self.len >= OUTBOX_BYTES_MAX {
            self.gauge.was_full();
            return Pushed::Lost;
        }
        let batch = self.batch(to);
        let start = batch.bytes.len();
        let datagram_len = batch.datagram_len;
        let is_written = write(&mut batch.bytes);
        let frame_len = batch.bytes.len() - start;
        if !is_written || ENVELOPE_LEN + frame_len > datagram_len {
            batch.bytes.truncate(start);
            return Pushed::TooLong;
        }
        if batch.bytes.len() + TAG_LEN - batch.last > datagram_len {
            batch.begin_datagram_with(start);
        }
        let added = batch.bytes.len() - start;
        self.len += added;
        self.gauge.set(self.len);
        Pushed::Queued
    }

    fn batch(&mut self, to: SocketAddr) -> &mut DatagramBatch {
        let Self { batches, spare, paths, .. } = self;
        batches.entry(to).or_insert_with(|| {
            let datagram_len = paths.datagram_len_max(to.ip());
            let mut batch = DatagramBatch { bytes: spare.pop().unwrap_or_default(), last: 0, datagram_len };
            batch.begin_datagram();
            batch
        })
    }

    /// The next destination and its datagrams.
    pub(crate) fn pop(&mut self) -> Option<(SocketAddr, DatagramBatch)> {
        let next = self.batches.pop_first();
        if self.batches.is_empty() {
            self.len = 0;
            self.gauge.set(0);
        }
        next
    }

    /// Keeps the buffer of a sent batch for reuse.
    pub(crate) fn recycle(&mut self, mut batch: DatagramBatch) {
        if self.spare.len() < SPARE_MAX && batch.bytes.capacity() <= SPARE_LEN_MAX {
            batch.bytes.clear();
            self.spare.push(batch.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use dkvs_proto::datagram::{Header, read_contents};

    use super::*;
    use crate::seal::key::SealKey;

    const KEY: [u8; 32] = [7; 32];
    const LEN_MAX: usize = 1_200;

    fn address(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    /// The frame ids to one destination, in sending order, and the number of datagrams.
    fn sent(outbox: &mut Outbox) -> (Vec<u64>, usize) {
        let (_, mut batch) = outbox.pop().unwrap();
        let (mut ids, mut datagrams, expected) = (Vec::new(), 0, batch.datagrams());
        batch.send(Sealer::new(SealKey::new(&KEY), 5), 3, |batch, segment_len| {
            assert!(batch.len() <= BATCH_LEN_MAX && batch.len().div_ceil(segment_len) <= BATCH_SEGMENTS_MAX);
            for datagram in batch.chunks(segment_len) {
                let (header, mut sealed) =
                    (Header::parse(datagram).unwrap(), datagram[HEADER_LEN..].to_vec());
                assert_eq!((header.receiver, header.counter), (5, datagrams as u64));
                let contents = SealKey::new(&KEY).open(header.counter, &datagram[..HEADER_LEN], &mut sealed);
                let (oldest, frames) = read_contents(contents.unwrap()).unwrap();
                assert_eq!(oldest, 3);
                ids.extend(frames.iter().map(|frame| frame.id));
                datagrams += 1;
            }
        });
        assert_eq!(datagrams, expected);
        outbox.recycle(batch);
        (ids, datagrams)
    }

    #[test]
    fn messages_of_a_tick_share_datagrams_and_none_is_lost() {
        for body_len in [0, 1, 50, 100, 555, 556, 1_000, 1_139] {
            let mut outbox = Outbox::new(LEN_MAX);
            let body = vec![7; body_len];
            for id in 0..500 {
                let frame = Frame { kind: Kind::AdminRequest, id, expires: 0, body: &body };
                assert_eq!(outbox.push(address(1), &frame), Pushed::Queued);
                let answered = outbox.push_answer(address(2), Kind::AdminAnswer, id, |to| {
                    to.extend(&body);
                    true
                });
                assert_eq!(answered, Pushed::Queued);
            }
            let per_datagram = (LEN_MAX - ENVELOPE_LEN) / (21 + body_len);
            assert_eq!(sent(&mut outbox), (Vec::from_iter(0..500), 500_usize.div_ceil(per_datagram)));
            assert_eq!(sent(&mut outbox).0, Vec::from_iter(0..500));
            assert!(outbox.pop().is_none() && outbox.is_empty());
        }
    }

    #[test]
    fn a_message_that_fits_no_datagram_leaves_no_trace() {
        let mut outbox = Outbox::new(LEN_MAX);
        let mut push = |id, len| {
            outbox.push_answer(address(1), Kind::AdminAnswer, id, |to| {
                to.resize(to.len() + len, 7);
                true
            })
        };
        assert_eq!(
            [push(1, 10), push(2, 1_148), push(3, 10)],
            [Pushed::Queued, Pushed::TooLong, Pushed::Queued]
        );
        assert_eq!(sent(&mut outbox), (vec![1, 3], 1));
    }
}
