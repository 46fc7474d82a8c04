//! A frame: one message with its header. UDP and TCP carry the same frames.
//!
//! ```text
//!   0      1                  9              13                21
//!   | kind | request id (u64) | length (u32) | expiry (u64)    | body ...      a request
//!   | kind | request id (u64) | length (u32) | body ...                        an answer or a notice
//! ```
//! The numbers above the fields are byte offsets. Integers are big-endian; the length is the body's.
//!
//! The receiver must not begin a request after its *expiry*, because the caller may have failed over by then. The
//! expiry is on the receiver's clock, which the caller learns in the handshake, so clocks need not be synchronised. 0
//! means never. A retransmission may carry a later expiry.
//!
//! A request without a body *announces* a large one: it asks whether the receiver will take it over TCP.

use crate::limits::BODY_LEN_MAX;
use crate::read::Reader;

/// Bytes of a frame's kind, id and length.
pub const FRAME_HEADER_LEN: usize = 13;

/// Bytes of the expiry, which follows the header in a request.
pub const EXPIRY_LEN: usize = 8;

/// Bytes of the field `oldest`, the caller's lowest request id that still awaits an answer. Over TCP it follows the
/// expiry; in a datagram it precedes all frames.
pub const OLDEST_LEN: usize = 8;

/// The usual body of [`Kind::UseStream`]. Without it, a program of protocol 19 opens no link.
pub const ACCEPTS_LINKS: &[u8] = &[1];

/// The body of [`Kind::UseStream`] in answer to a probe for a request that the server is executing. It begins with
/// [`ACCEPTS_LINKS`].
pub const IS_EXECUTING: &[u8] = &[1, 1];

/// The top bit of a [`Kind`].
const ANSWER_BIT: u8 = 0x80;

/// The kind of a message. Answers have the top bit set. *Notices*, which the transport itself sends, have the top two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// A client asks a coordinator: [`crate::message::client::ClientRequest`].
    ClientRequest = 0x01,
    /// A coordinator asks a replica: [`crate::message::replica::ReplicaRequest`].
    ReplicaRequest = 0x02,
    /// A question to a server about itself: [`crate::message::admin::AdminRequest`].
    AdminRequest = 0x03,
    /// A [`Kind::ClientRequest`] in a datagram, whose answer may come on the caller's link if it is long.
    LinkedRequest = 0x04,
    /// The coordinator's answer.
    ClientAnswer = 0x81,
    /// The replica's answer.
    ReplicaAnswer = 0x82,
    /// The server's answer about itself.
    AdminAnswer = 0x83,
    /// The request expired before it began. Nothing was done. The body is the server's clock, a u64.
    Expired = 0xC0,
    /// The request is still executing. Sent in reply to a retransmission. No body.
    Working = 0xC1,
    /// Retry over TCP: the answer does not fit a datagram, or a large request was announced. The body
    /// begins with [`ACCEPTS_LINKS`].
    UseStream = 0xC2,
    /// The request was shed. Nothing was done, and nothing will be. No body.
    Overloaded = 0xC3,
    /// Backpressure: requests wait in the admission queue, so send fewer at a time. Precedes the answer. No body.
    Busy = 0xC4,
}

impl Kind {
    /// Marks the rest of a datagram as padding.
    pub const PADDING: u8 = 0;

    fn from_byte(byte: u8) -> Option<Self> {
        [
            Self::ClientRequest,
            Self::ReplicaRequest,
            Self::AdminRequest,
            Self::LinkedRequest,
            Self::ClientAnswer,
            Self::ReplicaAnswer,
            Self::AdminAnswer,
            Self::Expired,
            Self::Working,
            Self::UseStream,
            Self::Overloaded,
            Self::Busy,
        ]
        .into_iter()
        .find(|&kind| kind as u8 == byte)
    }

    /// Whether this is a request, rather than an answer or a notice.
    #[must_use]
    pub fn is_request(self) -> bool {
        (self as u8) & ANSWER_BIT == 0
    }
}

/// An encoded message with its header fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// The kind of the message.
    pub kind: Kind,
    /// Chosen by the caller, and unique within a session. The answer echoes it.
    pub id: u64,
    /// The deadline for beginning a request, on the receiver's clock; 0 for none. Not sent in answers and notices.
    pub expires: u64,
    /// The message, encoded by [`crate::codec`].
    pub body: &'a [u8],
}

impl<'a> Frame<'a> {
    /// An answer or a notice.
    #[must_use]
    pub fn answer(kind: Kind, id: u64, body: &'a [u8]) -> Self {
        Self { kind, id, expires: 0, body }
    }

    /// Bytes of the whole frame.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "a frame always has a header")]
    pub fn len(&self) -> usize {
        let expiry = if self.kind.is_request() { EXPIRY_LEN } else { 0 };
        FRAME_HEADER_LEN + expiry + self.body.len()
    }

    /// Appends the frame's bytes.
    ///
    /// # Panics
    /// When the body is longer than [`BODY_LEN_MAX`]. The caller checks the parts of a message first.
    pub fn write(&self, into: &mut Vec<u8>) {
        self.write_head(into);
        into.extend_from_slice(self.body);
    }

    /// Appends the frame's *head*: all bytes before the body.
    ///
    /// # Panics
    /// In the same case as [`Frame::write`].
    pub fn write_head(&self, into: &mut Vec<u8>) {
        write_head_of(self.kind, self.id, self.expires, self.body.len(), into);
    }
}

/// Appends the head of a frame whose body of `body_len` bytes follows.
///
/// # Panics
/// In the same case as [`Frame::write`].
pub fn write_head_of(kind: Kind, id: u64, expires: u64, body_len: usize, into: &mut Vec<u8>) {
    assert!(body_len <= BODY_LEN_MAX, "a body of {body_len} bytes cannot be sent");
    let len = u32::try_from(body_len).expect("BODY_LEN_MAX fits 32 bits");
    into.push(kind as u8);
    into.extend_from_slice(&id.to_be_bytes());
    into.extend_from_slice(&len.to_be_bytes());
    if kind.is_request() {
        into.extend_from_slice(&expires.to_be_bytes());
    }
}

/// Appends the head of an answer whose body follows. [`end_frame`] fills in the length.
pub fn write_head(kind: Kind, id: u64, into: &mut Vec<u8>) {
    write_head_of(kind, id, 0, 0, into);
}

/// Fills in the length of an answer's body, which has been written after its head.
///
/// # Panics
/// When the body is longer than [`BODY_LEN_MAX`].
pub fn end_frame(frame: &mut [u8]) {
    let body_len = frame.len() - FRAME_HEADER_LEN;
    assert!(body_len <= BODY_LEN_MAX, "a body of {body_len} bytes cannot be sent");
    let len = u32::try_from(body_len).expect("BODY_LEN_MAX fits 32 bits");
    frame[FRAME_HEADER_LEN - 4..FRAME_HEADER_LEN].copy_from_slice(&len.to_be_bytes());
}

/// A frame's header, as read from a TCP connection before the body arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    /// The kind of the message.
    pub kind: Kind,
    /// The request's id.
    pub id: u64,
    /// Bytes of body to follow, at most [`BODY_LEN_MAX`].
    pub body_len: usize,
}

impl FrameHeader {
    /// Reads a header. `None` when the kind is unknown or the body too long.
    #[must_use]
    pub fn parse(bytes: &[u8; FRAME_HEADER_LEN]) -> Option<Self> {
        Self::read(&mut Reader(bytes))
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let kind = Kind::from_byte(reader.u8()?)?;
        let id = reader.u64()?;
        let body_len = usize::try_from(reader.u32()?).ok()?;
        if body_len > BODY_LEN_MAX {
            return None;
        }
        Some(Self { kind, id, body_len })
    }
}
