//! One end of a link. It cuts the outgoing frames into chunks that fit a message, and joins the incoming chunks again.
//!
//! A frame is its length as a big-endian `u64`, and then its encoding. So a value of any size passes, and delays only
//! the frames behind it.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes, BytesMut};
use dkvs_proto::codec;
use dkvs_proto::limits::FRAME_LEN_MAX;
use dkvs_proto::message::relay::Chunk;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The longest chunk. Its message fits the TCP connection that two servers share.
pub(super) const CHUNK_LEN_MAX: usize = 256 << 10;

/// The most chunks that wait for an earlier one. Far fewer calls are ever under way.
const EARLY_MAX: usize = 16;

const LENGTH_LEN: usize = size_of::<u64>();

#[derive(Default)]
pub(super) struct Pipe {
    /// The frames to send, of which the first `taken_len` bytes have left.
    outgoing: Vec<u8>,
    taken_len: usize,
    sent_len: u64,
    incoming: BytesMut,
    received_len: u64,
    /// The chunks that have overtaken another, by their offsets.
    early: BTreeMap<u64, Bytes>,
}

/// The other end has sent something that no front end would.
pub(super) struct Malformed;

impl Pipe {
    /// Appends a frame. Returns the offset of its end.
    pub(super) fn push(&mut self, frame: &impl Serialize) -> u64 {
        let start = self.outgoing.len();
        self.outgoing.extend_from_slice(&[0; LENGTH_LEN]);
        codec::encode(frame, &mut self.outgoing);
        let len = (self.outgoing.len() - start - LENGTH_LEN) as u64;
        self.outgoing[start..start + LENGTH_LEN].copy_from_slice(&len.to_be_bytes());
        self.sent_len + self.unsent_len() as u64
    }

    pub(super) fn unsent_len(&self) -> usize {
        self.outgoing.len() - self.taken_len
    }

    /// The next chunk to send. It may be empty.
    pub(super) fn take_chunk(&mut self) -> Chunk {
        let len = self.unsent_len().min(CHUNK_LEN_MAX);
        let chunk = Chunk {
            offset: self.sent_len,
            bytes: Bytes::copy_from_slice(&self.outgoing[self.taken_len..][..len]),
        };
        self.sent_len += len as u64;
        self.taken_len += len;
        if self.taken_len >= self.unsent_len() {
            self.outgoing = self.outgoing[self.taken_len..].to_vec();
            self.taken_len = 0;
        }
        chunk
    }

    pub(super) fn add_chunk(&mut self, Chunk { offset, bytes }: Chunk) -> Result<(), Malformed> {
        if offset >= self.received_len && !bytes.is_empty() {
            self.early.insert(offset, bytes);
        }
        while let Some(bytes) = self.early.remove(&self.received_len) {
            self.incoming.extend_from_slice(&bytes);
            self.received_len += bytes.len() as u64;
        }
        if self.early.len() > EARLY_MAX { Err(Malformed) } else { Ok(()) }
    }

    /// How many bytes of the other end's stream have been [popped](Self::pop).
    pub(super) fn popped_len(&self) -> u64 {
        self.received_len - self.incoming.len() as u64
    }

    /// The next frame, once all of it has arrived.
    pub(super) fn pop<T: DeserializeOwned>(&mut self) -> Result<Option<T>, Malformed> {
        let Some((length, rest)) = self.incoming.split_first_chunk() else { return Ok(None) };
        let len = usize::try_from(u64::from_be_bytes(*length))
            .ok()
            .filter(|len| *len <= FRAME_LEN_MAX)
            .ok_or(Malformed)?;
        let Some(encoded) = rest.get(..len) else { return Ok(None) };
        let frame = codec::decode_frame(encoded).map_err(|_| Malformed)?;
        self.incoming.advance(LENGTH_LEN + len);
        if len > CHUNK_LEN_MAX {
            // The buffer of a long frame must not stay.
            self.incoming = self.incoming[..].into();
        }
        Ok(Some(frame))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_of_any_length_arrive_in_order_although_their_chunks_do_not() {
        let frames = [0, 5, 3 * CHUNK_LEN_MAX, 7, CHUNK_LEN_MAX].map(|len| "x".repeat(len));
        let mut sender = Pipe::default();
        let end = frames.iter().map(|frame| sender.push(frame)).last().unwrap();
        let chunks = Vec::from_iter(std::iter::repeat_with(|| sender.take_chunk()).take(6));
        let mut receiver = Pipe::default();
        let mut arrived = Vec::new();
        for index in [1, 5, 0, 0, 4, 3, 2] {
            assert!(receiver.add_chunk(chunks[index].clone()).is_ok());
            arrived.extend(std::iter::from_fn(|| receiver.pop::<String>().ok().unwrap()));
        }
        assert_eq!((arrived, receiver.popped_len()), (frames.to_vec(), end));
    }
}
