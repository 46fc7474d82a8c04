//! The encoding of an *entry*: a key's record, with this server's metadata about it. The store and the cache hold the
//! same bytes, and messages carry the record as is.
//!
//! ```text
//!   u8  layout version, 3
//!   u8  flags: 1 this server has made events on the key    2 incomplete: corruption lost part of the record
//!              4 the last write is a value                 8 only tombstones
//!              32 a request has asked for more than N copies
//!   16 bytes digest (`fingerprint`)
//!   u64 incarnation  u32 epoch  u64 counter  of the server's last event      only with flag 1
//!   u16 the number of these copies                                           only with flag 32
//!   u32 CRC-32 of the bytes before it
//!   the record
//! ```
//! The digest and the flags are computed once per change. Reads and anti-entropy reuse them.
//!
//! Flag 64 is never stored. It marks the cache's [placeholder](Stored::placeholder) for an unreadable entry.
//!
//! An incomplete entry must never match a peer's copy, so its digest includes a random salt.

use bytes::Bytes;
use dkvs_core::causal::entry::Entry;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::causal::record::Record;
use dkvs_core::causal::version::Dot;
use dkvs_core::merkle::EntryHash;
use dkvs_proto::record::{self, CRC_LEN, DOT_LEN, RecordError};

const LAYOUT_VERSION: u8 = 3;
const HAS_OWN: u8 = 1;
const IS_INCOMPLETE: u8 = 2;
const IS_LIVE: u8 = 4;
const IS_DELETED: u8 = 8;
const HAS_COPIES: u8 = 32;
const IS_PLACEHOLDER: u8 = 64;
const FINGERPRINT_LEN: usize = 16;
const HEAD_LEN: usize = 2 + FINGERPRINT_LEN;
const COPIES_LEN: usize = 2;

/// A verified, encoded entry. Empty for a key without an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stored(Bytes);

impl Stored {
    /// The entry of a key that this server has never stored.
    pub const NOTHING: Self = Self(Bytes::new());

    /// Encodes an entry. `salt` salts the digest of an incomplete one.
    pub fn new(key: &[u8], entry: &Entry, salt: EntryHash) -> Self {
        if entry.is_nothing() {
            return Self::NOTHING;
        }
        let digest = match entry.is_incomplete {
            true => EntryHash::of(&[salt.as_bytes(), key].concat(), &entry.record),
            false => EntryHash::of(key, &entry.record),
        };
        Self::with_digest(entry, digest)
    }

    /// Encodes an entry whose digest is known.
    pub(crate) fn with_digest(entry: &Entry, digest: EntryHash) -> Self {
        let mut bytes = Self::head(entry, digest, record::encoded_len(&entry.record));
        record::encode(&entry.record, &mut bytes);
        Self(bytes.into())
    }

    /// Encodes an entry whose digest and encoded record are known.
    pub(crate) fn with_record(entry: &Entry, digest: EntryHash, record: &[u8]) -> Self {
        let mut bytes = Self::head(entry, digest, record.len());
        bytes.extend_from_slice(record);
        Self(bytes.into())
    }

    /// Encodes the header that precedes the record, in a buffer with capacity for the record too.
    fn head(entry: &Entry, digest: EntryHash, record_len: usize) -> Vec<u8> {
        let Entry { own, is_incomplete, copies, .. } = entry;
        let flags = [
            (own.is_some(), HAS_OWN),
            (*is_incomplete, IS_INCOMPLETE),
            (entry.is_live(), IS_LIVE),
            (entry.is_deleted(), IS_DELETED),
            (*copies > 0, HAS_COPIES),
        ];
        let flags = flags.into_iter().filter(|(is_set, _)| *is_set).fold(0, |flags, (_, flag)| flags | flag);
        let mut bytes = Vec::with_capacity(record_start(flags) + record_len);
        bytes.extend_from_slice(&[LAYOUT_VERSION, flags]);
        bytes.extend_from_slice(digest.as_bytes());
        if let Some(own) = own {
            record::write_dot(*own, &mut bytes);
        }
        if *copies > 0 {
            bytes.extend_from_slice(&copies.to_be_bytes());
        }
        record::seal(&mut bytes, 0);
        bytes
    }

    /// Creates the cache's placeholder for an entry that cannot be read. It is incomplete and empty. `was_live` says
    /// whether the totals count the entry as a key with a value.
    pub(crate) fn placeholder(key: &[u8], was_live: bool, salt: EntryHash) -> Self {
        let incomplete = Entry { is_incomplete: true, ..Entry::default() };
        let mut bytes = Self::new(key, &incomplete, salt).0.to_vec();
        bytes[1] |= IS_PLACEHOLDER | if was_live { IS_LIVE } else { 0 };
        Self(bytes.into())
    }

    /// Verifies bytes from the disk.
    pub fn read(bytes: Bytes) -> Result<Self, RecordError> {
        Self::read_decoded(bytes).map(|(stored, _)| stored)
    }

    /// Like [`Self::read`], but also returns the entry that the verification has decoded.
    pub(crate) fn read_decoded(bytes: Bytes) -> Result<(Self, Entry), RecordError> {
        let entry = decode(&bytes)?;
        Ok((Self(bytes), entry))
    }

    /// Wraps bytes that came from a [`Stored`], without verifying them again.
    pub(crate) fn trusted(bytes: Bytes) -> Self {
        Self(bytes)
    }

    /// Decodes the entry without copying its values.
    pub fn entry(&self) -> Entry {
        if self.is_nothing() {
            return Entry::default();
        }
        let start = record_start(self.flags());
        let own = self.0.get(HEAD_LEN..start - CRC_LEN).and_then(record::first_dot);
        // The checksums were verified on load.
        let record = record::decode_trusted(&self.0.slice(start..)).expect("whole bytes");
        Entry { record, own, is_incomplete: self.is_incomplete(), copies: copies_in(&self.0) }
    }

    /// The bytes of the record; empty when there is no entry.
    pub fn record_bytes(&self) -> Bytes {
        if self.is_nothing() { Bytes::new() } else { self.0.slice(record_start(self.flags())..) }
    }

    /// Whether a value has an expiry time, even if its bytes were already dropped.
    pub fn has_expiry(&self) -> bool {
        !self.is_nothing() && record::has_expiry(&self.0[record_start(self.flags())..])
    }

    /// The earliest expiry that has not been processed. That is the expiry of a value whose bytes are not dropped yet,
    /// or of a key that merges whose parts are not marked as expired yet.
    pub(crate) fn next_expiry(&self) -> Option<WallMs> {
        if !self.has_expiry() {
            // Returning early avoids decoding the record.
            return None;
        }
        let record = self.entry().record;
        let values = record.siblings().iter().filter(|sibling| sibling.write.body.value().is_some());
        let heads = record.heads().filter(|head| !head.is_marked).filter_map(|head| head.expires);
        values.filter_map(|sibling| sibling.write.expires).chain(heads).min()
    }

    /// The record's digest. Two servers hold the same record exactly when their digests match.
    pub fn fingerprint(&self) -> EntryHash {
        let fingerprint = self.0.get(2..).and_then(|rest| rest.first_chunk());
        fingerprint.map_or(EntryHash::ZERO, |bytes| EntryHash::from_bytes(*bytes))
    }

    /// Whether there is no entry.
    pub fn is_nothing(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether corruption has lost part of the record here.
    pub fn is_incomplete(&self) -> bool {
        self.flags() & IS_INCOMPLETE != 0
    }

    pub(crate) fn is_placeholder(&self) -> bool {
        self.flags() & IS_PLACEHOLDER != 0
    }

    /// Whether the last write is a value, which may have expired.
    pub(crate) fn is_live(&self) -> bool {
        self.flags() & IS_LIVE != 0
    }

    /// Whether the record holds only tombstones.
    pub fn is_deleted(&self) -> bool {
        is_deleted(&self.0)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// The entry as it is on disk.
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }

    fn flags(&self) -> u8 {
        self.0.get(1).copied().unwrap_or_default()
    }
}

fn record_start(flags: u8) -> usize {
    let len = |flag, len| if flags & flag == 0 { 0 } else { len };
    HEAD_LEN + len(HAS_OWN, DOT_LEN) + len(HAS_COPIES, COPIES_LEN) + CRC_LEN
}

/// Builds an entry's *outline* from a prefix of its bytes: the same entry and digest, but an empty value. `None` if the
/// prefix is not enough; see [`record::without_value`].
pub(crate) fn outline(start: &[u8]) -> Option<Bytes> {
    let (head, record) = start.split_at_checked(record_start(*start.get(1)?))?;
    Some([head, &record::without_value(record)?].concat().into())
}

/// Whether the first bytes of an entry say that it holds only tombstones.
pub(crate) fn is_deleted(start: &[u8]) -> bool {
    start.get(1).is_some_and(|flags| flags & IS_DELETED != 0)
}

/// Reads [`Entry::copies`] from the bytes of an entry.
pub(crate) fn copies_in(bytes: &[u8]) -> u16 {
    let flags = bytes.get(1).filter(|flags| *flags & HAS_COPIES != 0);
    let copies = flags.and_then(|flags| bytes.get(..record_start(*flags) - CRC_LEN)?.last_chunk());
    copies.map_or(0, |copies| u16::from_be_bytes(*copies))
}

fn decode(bytes: &Bytes) -> Result<Entry, RecordError> {
    let malformed = RecordError::Malformed;
    let [version, flags] = *bytes.first_chunk::<2>().ok_or(malformed)?;
    if version != LAYOUT_VERSION {
        return Err(RecordError::Version(version));
    }
    let start = record_start(flags);
    let head = record::checked(bytes.get(..start).ok_or(malformed)?)?;
    let own = head.get(HEAD_LEN..).and_then(record::first_dot);
    let record = record::decode(&bytes.slice(start..))?;
    Ok(Entry { record, own, is_incomplete: flags & IS_INCOMPLETE != 0, copies: copies_in(bytes) })
}

/// A decoded record, for offline tools.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredRecord {
    /// The key.
    pub key: Bytes,
    /// The record.
    pub record: Record,
    /// The last event that the server itself made on the key.
    pub own: Option<Dot>,
}

/// Decodes an entry of the records keyspace; `None` if it is corrupt.
#[must_use]
pub fn decode_entry(storage_key: &Bytes, value: &Bytes) -> Option<StoredRecord> {
    let Entry { record, own, .. } = decode(value).ok()?;
    Some(StoredRecord { key: super::key_at(storage_key)?, record, own })
}

#[cfg(test)]
mod tests {
    use dkvs_core::causal::version::Actor;
    use dkvs_core::ring::position::Partition;

    use super::*;
    use crate::disk::{key_at, storage_key_of};

    const SALT: EntryHash = EntryHash::from_bytes([7; 16]);

    fn entry() -> Entry {
        let record = Record::initial(b"k", Bytes::from_static(b"value"));
        let own = Dot { actor: Actor { incarnation: 7, epoch: 8 }, counter: 9 };
        Entry { record, own: Some(own), is_incomplete: false, copies: 5 }
    }

    #[test]
    fn an_entry_reads_back() {
        let without_own = Entry { own: None, ..entry() };
        let incomplete = Entry { is_incomplete: true, ..entry() };
        for entry in [entry(), without_own, incomplete, Entry { copies: 0, ..entry() }] {
            let stored = Stored::new(b"k", &entry, SALT);
            assert_eq!(Stored::read(stored.bytes().clone()), Ok(stored.clone()));
            assert_eq!(stored.entry(), entry);
            assert_eq!(record::decode(&stored.record_bytes()), Ok(entry.record.clone()));
            assert_eq!((stored.is_incomplete(), stored.is_live()), (entry.is_incomplete, true));
            let is_same = stored.fingerprint() == EntryHash::of(b"k", &entry.record);
            assert_eq!(is_same, !entry.is_incomplete, "nobody can have what was lost");
        }
        let nothing = Stored::new(b"k", &Entry::default(), SALT);
        assert_eq!((nothing.entry(), nothing.fingerprint()), (Entry::default(), EntryHash::ZERO));
    }

    #[test]
    fn an_outline_is_the_entry_without_its_value() {
        let with = |value: Vec<u8>| {
            let mut sibling = entry().record.siblings()[0].clone();
            (sibling.write.body, sibling.write.expires) =
                (dkvs_core::causal::record::Body::Value(value.into()), Some(77));
            Entry {
                record: Record::from_siblings(entry().record.vv().clone(), [sibling]).unwrap(),
                ..entry()
            }
        };
        let whole = Stored::new(b"k", &with(vec![1; 5_000]), SALT);
        let short = Stored::read(outline(&whole.bytes()[..dkvs_storage::HEAD_LEN]).unwrap()).unwrap();
        assert_eq!((short.entry(), short.fingerprint()), (with(Vec::new()), whole.fingerprint()));
        assert_eq!(short.next_expiry(), Some(77));
        assert_eq!(outline(&whole.bytes()[..100]), None);

        let mut siblings = with(vec![1; 5_000]);
        siblings.record.merge(&Record::initial(b"k", Bytes::from_static(b"other")));
        assert_eq!(
            outline(Stored::new(b"k", &siblings, SALT).bytes()),
            None,
            "the second one is out of reach"
        );
    }

    #[test]
    fn every_flipped_bit_and_every_truncation_is_noticed() {
        let bytes = Stored::new(b"k", &entry(), SALT).bytes().clone();
        for bit in 0..bytes.len() * 8 {
            let mut corrupt = bytes.to_vec();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert!(Stored::read(corrupt.into()).is_err(), "bit {bit}");
        }
        for len in 0..bytes.len() {
            assert!(Stored::read(bytes.slice(..len)).is_err(), "{len} bytes");
        }
    }

    #[test]
    fn a_storage_key_begins_with_its_partition() {
        let storage_key = storage_key_of(b"abc");
        assert_eq!(key_at(&storage_key).as_deref(), Some(&b"abc"[..]));
        assert_eq!(storage_key[..2], Partition::of_key(b"abc").number().to_be_bytes());
        assert_eq!(key_at(&Bytes::from_static(b"ab")), None);
        let stored = Stored::new(b"abc", &entry(), SALT);
        let Entry { record, own, .. } = entry();
        let key = Bytes::from_static(b"abc");
        assert_eq!(decode_entry(&storage_key, stored.bytes()), Some(StoredRecord { key, record, own }));
        assert_eq!(decode_entry(&storage_key, &stored.bytes().slice(1..)), None);
    }
}
