//! The format of a register's accepted state. It is the same on disk, in the cache and on the wire.
//!
//! ```text
//!   head   u8 layout version, 1 | u8 flags: 1 has a value, 2 expires, 4 corrupt | u8 type of the value
//!          u64 number, u64 random part and u64 step of the ballot | u64 version | u64 time | u64 expiry
//!          u32 CRC-32 of the head
//!   body   u64 time of the newest forgotten change | u64 timekeeper | u8 changes
//!          per change:  u64 client | u64 sequence | u64 acknowledged | u64 time | u64 version | u8 length, the reply
//!          the value
//!          u32 CRC-32 of the body
//! ```
//! The *changes* are the last commands with their replies, kept to answer retries. A change is *forgotten* if it was
//! dropped before its client acknowledged it. The *timekeeper* is the server whose clock has set the expiry. The
//! ballot's `step` is the sequence number of its proposal. Integers are big-endian. The head has a checksum of its own,
//! so listings and anti-entropy need not read long values.

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::causal::record::OpId;
use dkvs_core::register::state::{Answer, CHANGES_MAX, Change, State};
use dkvs_core::register::{Ballot, Kind, Round, Value};

use crate::page::Descriptor;
use crate::read::Reader;
use crate::record::{CRC_LEN, RecordError, checked, seal};

const LAYOUT_VERSION: u8 = 1;
const HAS_VALUE: u8 = 1;
const EXPIRES: u8 = 2;
const IS_CORRUPT: u8 = 4;
const KIND_AT: usize = 2;
const HEAD_LEN: usize = 3 + 6 * 8 + CRC_LEN;
const BODY_LEN_MIN: usize = 2 * 8 + 1 + CRC_LEN;
const CHANGE_LEN_MIN: usize = 5 * 8 + 1;

/// An encoded state with its ballot, verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accepted(Bytes);

/// The header of an encoded state, which can be read without the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// The ballot under which the state was accepted.
    pub ballot: Ballot,
    /// The time of the value's last change or deletion: [`State::version`].
    pub version: u64,
    /// The latest time issued for the key: [`State::time`].
    pub time: u64,
    /// The type of the value; `None` for a tombstone.
    pub kind: Option<Kind>,
    /// When the value expires.
    pub expires: Option<WallMs>,
    /// Whether this is only a placeholder for a state that was lost to corruption. A placeholder is never sent.
    pub is_damaged: bool,
}

impl Head {
    /// Reads and verifies the start of `bytes`.
    ///
    /// # Errors
    /// When the head is corrupt.
    pub fn read(bytes: &[u8]) -> Result<Self, RecordError> {
        match checked(bytes.get(..HEAD_LEN).ok_or(RecordError::Malformed)?)? {
            [LAYOUT_VERSION, ..] => Self::trusted(bytes).ok_or(RecordError::Malformed),
            other => Err(RecordError::Version(other.first().copied().unwrap_or_default())),
        }
    }

    /// Reads bytes that came from an [`Accepted`]. `None` if they are empty.
    #[must_use]
    #[inline]
    pub fn trusted(bytes: &[u8]) -> Option<Self> {
        // With a fixed length no field needs a check, and a caller pays only for the fields that it uses.
        let mut reader = Reader(bytes.first_chunk::<{ HEAD_LEN - CRC_LEN }>()?);
        let _layout = reader.u8()?;
        let flags = reader.u8()?;
        let kind = reader.u8()?;
        let round = Round { number: reader.u64()?, random: reader.u64()? };
        let ballot = Ballot { round, step: reader.u64()? };
        let version = reader.u64()?;
        let time = reader.u64()?;
        let expires = reader.u64()?;
        let kind = (flags & HAS_VALUE != 0).then_some(Kind(kind));
        let expires = (flags & EXPIRES != 0).then_some(expires);
        let is_known = matches!(flags, 0 | HAS_VALUE | IS_CORRUPT) || flags == HAS_VALUE | EXPIRES;
        if !is_known {
            return None;
        }
        Some(Self { ballot, version, time, kind, expires, is_damaged: flags == IS_CORRUPT })
    }
}

impl Accepted {
    /// Encodes a state.
    ///
    /// # Panics
    /// If it has more than 255 changes, or a reply of more than 255 bytes.
    #[must_use]
    pub fn new(ballot: Ballot, state: &State) -> Self {
        let flags = |value: &Value| if value.expires.is_some() { HAS_VALUE | EXPIRES } else { HAS_VALUE };
        Self::encode(ballot, state, state.value.as_ref().map_or(0, flags))
    }

    /// The placeholder for a state that was lost to corruption. It has no real ballot, so the caller may store its own
    /// data in `ballot`.
    #[must_use]
    pub fn damaged(ballot: Ballot) -> Self {
        Self::encode(ballot, &State::default(), IS_CORRUPT)
    }

    fn encode(Ballot { round, step }: Ballot, state: &State, flags: u8) -> Self {
        let (kind, value, expires) = match &state.value {
            Some(Value { kind, bytes, expires }) => (kind.0, &bytes[..], expires.unwrap_or_default()),
            None => (0, &[][..], 0),
        };
        let changes_len: usize =
            state.changes.iter().map(|change| CHANGE_LEN_MIN + change.answer.reply.len()).sum();
        let mut bytes = Vec::with_capacity(HEAD_LEN + BODY_LEN_MIN + changes_len + value.len());
        let count = |len: usize| u8::try_from(len).expect("a state within its limits");
        bytes.extend_from_slice(&[LAYOUT_VERSION, flags, kind]);
        write(&mut bytes, [round.number, round.random, step, state.version, state.time, expires]);
        seal(&mut bytes, 0);
        write(&mut bytes, [state.forgotten, state.timekeeper]);
        bytes.push(count(state.changes.len()));
        for Change { op, acknowledged, time, answer } in &state.changes {
            write(&mut bytes, [op.client, op.sequence, *acknowledged, *time, answer.version]);
            bytes.push(count(answer.reply.len()));
            bytes.extend_from_slice(&answer.reply);
        }
        bytes.extend_from_slice(value);
        seal(&mut bytes, HEAD_LEN);
        Self(bytes.into())
    }

    /// Verifies bytes from a disk or a network.
    ///
    /// # Errors
    /// When they are corrupt.
    pub fn read(bytes: Bytes) -> Result<Self, RecordError> {
        let head = Head::read(&bytes)?;
        let value = value_in(checked(&bytes[HEAD_LEN..])?).ok_or(RecordError::Malformed)?;
        if head.kind.is_some() || value.is_empty() { Ok(Self(bytes)) } else { Err(RecordError::Malformed) }
    }

    /// Takes bytes that came from an [`Accepted`], without another check. `None` if they are empty.
    #[must_use]
    pub fn trusted(bytes: Bytes) -> Option<Self> {
        if bytes.is_empty() { None } else { Some(Self(bytes)) }
    }

    /// The encoding.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }

    /// Decodes the head.
    #[must_use]
    #[inline]
    pub fn head(&self) -> Head {
        Head::trusted(&self.0).expect("verified bytes")
    }

    /// The value, without a copy.
    #[must_use]
    pub fn value(&self) -> Option<Value> {
        let Head { kind, expires, .. } = self.head();
        Some(Value { kind: kind?, bytes: self.0.slice_ref(value_in(self.body())?), expires })
    }

    /// The descriptor, if the value is a tree of pages.
    #[must_use]
    pub fn descriptor(&self) -> Option<Descriptor> {
        Self::descriptor_in(&self.0)
    }

    /// Like [`Self::descriptor`], for bytes that came from an [`Accepted`] or are empty. A string without pages costs
    /// only one comparison.
    #[must_use]
    #[inline]
    pub fn descriptor_in(bytes: &Bytes) -> Option<Descriptor> {
        bytes.get(KIND_AT).filter(|kind| **kind > Kind::STRING.0)?;
        Descriptor::of(&Self(bytes.clone()).value()?)
    }

    /// Decodes the whole state.
    #[must_use]
    pub fn state(&self) -> State {
        let Head { version, time, .. } = self.head();
        let mut reader = Reader(self.body());
        let mut decode = || {
            let forgotten = reader.u64()?;
            let timekeeper = reader.u64()?;
            let changes = (0..reader.u8()?).map(|_| read_change(&mut reader)).collect::<Option<_>>()?;
            Some(State { value: self.value(), version, time, timekeeper, changes, forgotten })
        };
        decode().expect("verified bytes")
    }

    fn body(&self) -> &[u8] {
        &self.0[HEAD_LEN..self.0.len() - CRC_LEN]
    }
}

fn write<const N: usize>(into: &mut Vec<u8>, numbers: [u64; N]) {
    into.extend_from_slice(numbers.map(u64::to_be_bytes).as_flattened());
}

/// The value in a state's body, which follows the list of changes.
fn value_in(body: &[u8]) -> Option<&[u8]> {
    let mut reader = Reader(body);
    reader.bytes(2 * size_of::<u64>())?;
    for _ in 0..reader.u8().filter(|changes| usize::from(*changes) <= CHANGES_MAX)? {
        let len = *reader.bytes(CHANGE_LEN_MIN)?.last()?;
        reader.bytes(len.into())?;
    }
    Some(reader.0)
}

fn read_change(reader: &mut Reader<'_>) -> Option<Change> {
    let op = OpId { client: reader.u64()?, sequence: reader.u64()? };
    let acknowledged = reader.u64()?;
    let time = reader.u64()?;
    let version = reader.u64()?;
    let len = reader.u8()?;
    let reply = smallvec::SmallVec::from_slice(reader.bytes(len.into())?);
    Some(Change { op, acknowledged, time, answer: Answer { version, reply } })
}
