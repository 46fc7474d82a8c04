//! The encoding of a hint: a record that another server has missed.
//!
//! ```text
//!   hints/  target, partition, key  ->
//!     u8   layout version, 3
//!     u8   flags: 1 this server has made events in the hint
//!     u8   durability of its delivery: 0 the target's own, 1 interval, 2 fsync
//!     u64 incarnation  u32 epoch  u64 counter   of this server's last event in the hint; only with flag 1
//!     u32  CRC-32 of the bytes before it
//!     the record
//! ```
//! The *target* is the server that missed the record. It is stored as the first 8 bytes of SHA-1 over the server's
//! name, `IP PORT`. A ring index would not be stable. An *event* is a put, which a server makes in a hint when it
//! coordinates in the target's place.

use bytes::Bytes;
use dkvs_core::causal::record::Record;
use dkvs_core::causal::version::Dot;
use dkvs_core::ring::position::{Partition, Position};
use dkvs_core::ring::servers::ServerName;
use dkvs_proto::message::Durability;
use dkvs_proto::record::{self, CRC_LEN, DOT_LEN, RecordError};

use super::{PARTITION_LEN, partition_at};

const LAYOUT_VERSION: u8 = 3;
const HAS_OWN: u8 = 1;
const HEAD_LEN: usize = 3;
const TARGET_LEN: usize = 8;

/// The server that a hint is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target([u8; TARGET_LEN]);

impl Target {
    /// The target that identifies the server with this name.
    #[must_use]
    pub fn of(server: &ServerName) -> Self {
        let digest = Position::of_key(server.ring_text().as_bytes());
        Self(*digest.as_bytes().first_chunk().expect("a position is longer than a target"))
    }

    /// The scan position before this server's first hint.
    pub(crate) fn start(&self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }
}

/// A record that is kept for another server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hint {
    /// The record as it was sent, merged with earlier ones.
    pub record: Record,
    /// The last event that this server made in the hint.
    pub own: Option<Dot>,
    /// The durability that delivery requires, if above the target's own level.
    pub durability: Durability,
}

pub(crate) fn storage_key_of(target: Target, key: &[u8]) -> Bytes {
    [&target.0[..], &Partition::of_key(key).number().to_be_bytes(), key].concat().into()
}

/// The partition that a hint's storage key names.
pub(crate) fn partition_in(storage_key: &[u8]) -> Partition {
    partition_at(storage_key.get(TARGET_LEN..).unwrap_or_default())
}

/// Splits a hint's storage key into target and key; `None` if it is malformed.
pub(crate) fn split_storage_key(storage_key: &Bytes) -> Option<(Target, Bytes)> {
    let (target, _) = storage_key.split_first_chunk::<TARGET_LEN>()?;
    let key_start = TARGET_LEN + PARTITION_LEN;
    if storage_key.len() <= key_start {
        return None;
    }
    Some((Target(*target), storage_key.slice(key_start..)))
}

impl Hint {
    /// The hint as it is on disk.
    pub fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(HEAD_LEN + DOT_LEN + CRC_LEN + record::encoded_len(&self.record));
        let own_flag = if self.own.is_some() { HAS_OWN } else { 0 };
        let durability = match self.durability {
            Durability::Memory => 0,
            Durability::Interval => 1,
            Durability::Fsync => 2,
        };
        bytes.extend_from_slice(&[LAYOUT_VERSION, own_flag, durability]);
        if let Some(own) = self.own {
            record::write_dot(own, &mut bytes);
        }
        record::seal(&mut bytes, 0);
        record::encode(&self.record, &mut bytes);
        bytes.into()
    }

    /// Verifies and decodes bytes from the disk.
    pub fn decode(value: &Bytes) -> Result<Self, RecordError> {
        let malformed = RecordError::Malformed;
        let [version, flags, durability] = *value.first_chunk::<HEAD_LEN>().ok_or(malformed)?;
        if version != LAYOUT_VERSION {
            return Err(RecordError::Version(version));
        }
        let start = HEAD_LEN + if flags & HAS_OWN == 0 { 0 } else { DOT_LEN } + CRC_LEN;
        let head = record::checked(value.get(..start).ok_or(malformed)?)?;
        let durability = match durability {
            0 => Durability::Memory,
            1 => Durability::Interval,
            2 => Durability::Fsync,
            _ => return Err(malformed),
        };
        let own = head.get(HEAD_LEN..).and_then(record::first_dot);
        Ok(Self { record: record::decode(&value.slice(start..))?, own, durability })
    }
}

/// A decoded hint, for offline tools.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    /// The server that missed the record.
    pub target: Target,
    /// The key.
    pub key: Bytes,
    /// The record; `None` if the hint is corrupt.
    pub record: Option<Record>,
    /// The last event that the hint's holder made in it.
    pub own: Option<Dot>,
}

/// Decodes an entry of the hints keyspace; `None` if its storage key is malformed.
#[must_use]
pub fn decode_kept(storage_key: &Bytes, value: &Bytes) -> Option<Kept> {
    let (target, key) = split_storage_key(storage_key)?;
    let hint = Hint::decode(value).ok();
    let own = hint.as_ref().and_then(|hint| hint.own);
    Some(Kept { target, key, record: hint.map(|hint| hint.record), own })
}

#[cfg(test)]
mod tests {
    use dkvs_core::causal::version::Actor;

    use super::*;

    #[test]
    fn a_hint_reads_back_and_corruption_is_noticed() {
        let record = Record::initial(b"k", "v".into());
        let own = Some(Dot { actor: Actor { incarnation: 7, epoch: 8 }, counter: 9 });
        for durability in [Durability::Memory, Durability::Interval, Durability::Fsync] {
            for own in [None, own] {
                let hint = Hint { record: record.clone(), own, durability };
                assert_eq!(Hint::decode(&hint.encode()), Ok(hint));
            }
        }
        let bytes = Hint { record, own, durability: Durability::Fsync }.encode();
        for bit in 0..bytes.len() * 8 {
            let mut corrupt = bytes.to_vec();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert!(Hint::decode(&corrupt.into()).is_err(), "bit {bit}");
        }
        for len in 0..bytes.len() {
            assert!(Hint::decode(&bytes.slice(..len)).is_err(), "{len} bytes");
        }
    }

    #[test]
    fn a_place_tells_target_and_key() {
        let target = Target::of(&ServerName::new("127.0.0.1", 1234).unwrap());
        let storage_key = storage_key_of(target, b"k");
        assert_eq!(split_storage_key(&storage_key), Some((target, Bytes::from_static(b"k"))));
        assert!(storage_key.starts_with(&target.start()) && split_storage_key(&target.start()).is_none());
    }
}
