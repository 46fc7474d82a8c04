//! The UDP datagram: a plaintext header and *sealed* (encrypted and authenticated) contents.
//!
//! ```text
//!    0      2         3      4          8         16       24
//!   | "DK" | version | kind | receiver | counter | oldest | frames ... | 0 padding ... | tag |
//!   └────────────────── header ──────────────────┘└─────────────── sealed ─────────────┘
//! ```
//! The numbers are byte offsets. Integers are big-endian. The authentication tag covers the header, too.
//!
//! - `receiver` selects the session keys. The receiver chose the number in the handshake. It is 0 in a hello.
//! - `counter` counts the datagrams sealed with one key. It is the nonce, and reveals replays. It is 0 in a handshake.
//! - `oldest` is the sender's lowest request id that still awaits an answer from this receiver. The receiver may
//!   discard its cached answers to older requests (Lee et al. 2015, *RIFL*, §3).
//!
//! Key agreement and sealing are in `dkvs-net`.

use crate::frame::{Frame, FrameHeader, Kind, OLDEST_LEN};
use crate::read::Reader;

/// Bytes before the contents.
pub const HEADER_LEN: usize = 16;

/// Length of the authentication tag, in bytes.
pub const TAG_LEN: usize = 16;

/// Overhead of a sealed datagram beyond its frames, in bytes.
pub const ENVELOPE_LEN: usize = HEADER_LEN + OLDEST_LEN + TAG_LEN;

/// The version of the datagram format. It is unrelated to [`crate::PROTOCOL`], which numbers the sets of messages.
pub const VERSION: u8 = 2;

const MAGIC: [u8; 2] = *b"DK";

/// The kind of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum DatagramKind {
    /// A caller begins a handshake.
    Hello = 1,
    /// The server answers a hello, which completes the handshake.
    Answer = 2,
    /// Encrypted and authenticated frames.
    Sealed = 3,
}

/// The fields of a header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The kind of the datagram.
    pub kind: DatagramKind,
    /// The receiver's index for the session keys.
    pub receiver: u32,
    /// How many datagrams were sealed with this key before.
    pub counter: u64,
}

/// Why bytes are not a valid DKVS datagram. They are dropped and counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DatagramError {
    /// The datagram ends within its header.
    #[error("too short")]
    Truncated,
    /// The datagram does not start with "DK".
    #[error("not a DKVS datagram")]
    Magic,
    /// Another version of the protocol.
    #[error("protocol version {0}, this is {VERSION}")]
    Version(u8),
    /// A kind that this version does not know.
    #[error("unknown kind {0}")]
    Kind(u8),
    /// A frame of unknown kind, or longer than the datagram.
    #[error("malformed frame")]
    Frame,
}

impl Header {
    /// The header of a datagram that begins or ends a handshake.
    #[must_use]
    pub fn handshake(kind: DatagramKind, receiver: u32) -> Self {
        Self { kind, receiver, counter: 0 }
    }

    /// The header's bytes.
    #[must_use]
    pub fn to_bytes(self) -> [u8; HEADER_LEN] {
        let mut bytes = [0; HEADER_LEN];
        bytes[..2].copy_from_slice(&MAGIC);
        bytes[2..4].copy_from_slice(&[VERSION, self.kind as u8]);
        bytes[4..8].copy_from_slice(&self.receiver.to_be_bytes());
        bytes[8..].copy_from_slice(&self.counter.to_be_bytes());
        bytes
    }

    /// Reads the header of a datagram.
    ///
    /// # Errors
    /// Anything that does not begin like a datagram of this version.
    pub fn parse(datagram: &[u8]) -> Result<Self, DatagramError> {
        let mut reader = Reader(datagram);
        if reader.bytes(2).ok_or(DatagramError::Truncated)? != MAGIC {
            return Err(DatagramError::Magic);
        }
        match reader.u8().ok_or(DatagramError::Truncated)? {
            VERSION => {}
            other => return Err(DatagramError::Version(other)),
        }
        let kind = match reader.u8().ok_or(DatagramError::Truncated)? {
            1 => DatagramKind::Hello,
            2 => DatagramKind::Answer,
            3 => DatagramKind::Sealed,
            other => return Err(DatagramError::Kind(other)),
        };
        let receiver = reader.u32().ok_or(DatagramError::Truncated)?;
        let counter = reader.u64().ok_or(DatagramError::Truncated)?;
        Ok(Self { kind, receiver, counter })
    }
}

/// Parses unsealed contents into `oldest` and the frames. One malformed frame rejects the whole datagram.
///
/// # Errors
/// Contents without `oldest`, and malformed frames.
pub fn read_contents(contents: &[u8]) -> Result<(u64, Vec<Frame<'_>>), DatagramError> {
    let mut reader = Reader(contents);
    let oldest = reader.u64().ok_or(DatagramError::Truncated)?;
    let mut frames = Vec::new();
    while reader.0.first().is_some_and(|&kind| kind != Kind::PADDING) {
        frames.push(read_frame(&mut reader).ok_or(DatagramError::Frame)?);
    }
    Ok((oldest, frames))
}

fn read_frame<'a>(reader: &mut Reader<'a>) -> Option<Frame<'a>> {
    let header = FrameHeader::read(reader)?;
    let expires = if header.kind.is_request() { reader.u64()? } else { 0 };
    Some(Frame { kind: header.kind, id: header.id, expires, body: reader.bytes(header.body_len)? })
}
