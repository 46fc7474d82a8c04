//! The entries in the leaves of a bundle's directory. This format is stored on disk, so it must never change.
//!
//! ```text
//!   entry of  fields
//!   key       u64 order | u8 flags and kind | u64 revision | [u64 expiry | u64 timekeeper] | u16 length | name | value
//!   expiry    u64 timeline and expiry | u8 0 | name
//! ```
//! Integers are big-endian. Entries sort by their first eight bytes, and then by name. So all keys come first, then the
//! expiries of values, and then those of *placeholders*, which are entries without a value. Each of the two lists of
//! expiries is a *timeline*. Only releases up to 0.6.0 have written placeholders that expire.

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::{Kind, Value};
use dkvs_proto::page::{Descriptor, LINK_FLAG, key_of};
use xxhash_rust::xxh3::xxh3_64;

const EXPIRY_FLAG: u8 = 0x40;
const KIND_BITS: u8 = 0x3f;

/// The kind of an entry without a value.
const PLACEHOLDER: Kind = Kind(0);

/// The name of the *anchor*: a placeholder that keeps a bundle from being empty, so that its descriptor, which holds
/// the flags for keyspace events, still exists.
pub(crate) const ANCHOR_NAME: &[u8] = b"\0anchor";

/// A key of a bundle, without its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRecord {
    /// A flat value, or the descriptor of a large collection.
    pub value: Value,
    /// A random number that changes with each write.
    pub revision: u64,
    /// The server whose clock has set the expiry. Other servers allow a grace period before they consider the key
    /// expired.
    pub timekeeper: u64,
}

/// A section of the directory that is ordered by expiry.
#[derive(Clone, Copy)]
pub(crate) enum Timeline {
    Values = 2,
    Placeholders = 3,
}

impl KeyRecord {
    pub(crate) fn anchor() -> Self {
        let value = Value { kind: PLACEHOLDER, bytes: Bytes::new(), expires: None };
        Self { value, revision: 1, timekeeper: 0 }
    }

    /// The only entry of a bundle that has flags for events, and no keys.
    #[must_use]
    pub fn anchor_entry() -> Vec<u8> {
        Self::anchor().encode(ANCHOR_NAME)
    }

    /// Whether the record only holds a revision, so that commands see the key as absent.
    #[must_use]
    pub fn is_placeholder(&self) -> bool {
        self.value.kind == PLACEHOLDER
    }

    /// Whether it is that of a key with an expiry.
    pub(crate) fn is_expiring(&self) -> bool {
        !self.is_placeholder() && self.value.expires.is_some()
    }

    /// The name and the record of a key's entry. `None` for any other bytes, such as the entry of an expiry.
    #[must_use]
    pub fn decode(entry: &[u8]) -> Option<(&[u8], Self)> {
        let (name, mut record, value) = Self::split(entry)?;
        record.value.bytes = Bytes::copy_from_slice(value);
        Some((name, record))
    }

    /// The key's entry.
    ///
    /// # Panics
    /// If the name is longer than a key may be.
    #[must_use]
    pub fn encode(&self, name: &[u8]) -> Vec<u8> {
        let mut entry = Vec::with_capacity(self.len_max(name));
        self.encode_into(name, &mut entry);
        entry
    }

    pub(crate) fn encode_into(&self, name: &[u8], entry: &mut Vec<u8>) {
        let Value { kind, bytes, expires } = &self.value;
        let link_flag = if Descriptor::of(&self.value).is_some() { LINK_FLAG } else { 0 };
        let expiry_flag = if expires.is_some() { EXPIRY_FLAG } else { 0 };
        entry.extend_from_slice(&order(name).to_be_bytes());
        entry.push(link_flag | expiry_flag | kind.0 & KIND_BITS);
        entry.extend_from_slice(&self.revision.to_be_bytes());
        if let Some(expires) = expires {
            entry.extend_from_slice(&expires.to_be_bytes());
            entry.extend_from_slice(&self.timekeeper.to_be_bytes());
        }
        entry.extend_from_slice(&u16::try_from(name.len()).expect("keys are checked").to_be_bytes());
        entry.extend_from_slice(name);
        entry.extend_from_slice(bytes);
    }

    /// The entry of its expiry, if it has one.
    #[must_use]
    pub fn encode_expiry(&self, name: &[u8]) -> Option<Vec<u8>> {
        Some([&self.expiry_key()?.to_be_bytes()[..], &[0], name].concat())
    }

    /// The name in an entry of either kind.
    pub(crate) fn name_in(entry: &[u8]) -> &[u8] {
        match Self::split(entry) {
            Some((name, ..)) => name,
            None => entry.get(size_of::<u64>() + 1..).unwrap_or_default(),
        }
    }

    /// The first eight bytes of its expiry's entry.
    pub(crate) fn expiry_key(&self) -> Option<u64> {
        let timeline = if self.is_placeholder() { Timeline::Placeholders } else { Timeline::Values };
        Some(timeline.key(self.value.expires?))
    }

    pub(crate) fn len_max(&self, name: &[u8]) -> usize {
        4 * size_of::<u64>() + 3 + name.len() + self.value.bytes.len()
    }

    /// The key's share of its bundle's bytes: its entry, that of its expiry, and its tree.
    #[must_use]
    pub fn stored_len(&self, name: &[u8]) -> usize {
        let tree_len = Descriptor::of(&self.value).map_or(0, |descriptor| descriptor.root.len);
        let len = self.len_max(name) + tree_len;
        match self.value.expires {
            Some(_) => len + size_of::<u64>() + 1 + name.len(),
            None => len - 2 * size_of::<u64>(),
        }
    }

    /// Like [`decode`](Self::decode), but the bytes of the value stay in the entry.
    pub(crate) fn split(entry: &[u8]) -> Option<(&[u8], Self, &[u8])> {
        if key_of(entry) >= Timeline::Values.key(0) {
            return None;
        }
        let (flags, mut rest) = entry.get(size_of::<u64>()..)?.split_first()?;
        let mut number = || Some(key_of(rest.split_off(..size_of::<u64>())?));
        let revision = number()?;
        let (expires, timekeeper) =
            if flags & EXPIRY_FLAG == 0 { (None, 0) } else { (Some(number()?), number()?) };
        let (name_len, rest) = rest.split_first_chunk()?;
        let (name, bytes) = rest.split_at_checked(u16::from_be_bytes(*name_len).into())?;
        let value = Value { kind: Kind(flags & KIND_BITS), bytes: Bytes::new(), expires };
        Some((name, Self { value, revision, timekeeper }, bytes))
    }
}

impl Timeline {
    pub(crate) fn key(self, expires: WallMs) -> u64 {
        (self as u64) << 62 | expires.min((1 << 62) - 2)
    }

    /// Undoes [`key`](Self::key).
    pub(crate) fn time_of(self, key: u64) -> WallMs {
        key.saturating_sub(self.key(0))
    }
}

/// A key's place in the directory, which is also the cursor of `SCAN`. It has 52 bits:
///
/// ```text
///   bits content                                                               example
///   28   a hash of the name up to the final two digits of its last number      job:41|07|:lock
///    7   those digits
///   17   a hash of the whole name
/// ```
/// With this order, consecutive jobs and their locks share leaves, and a commit writes fewer pages.
#[must_use]
pub fn order(name: &[u8]) -> u64 {
    let whole = xxh3_64(name);
    let Some(last) = name.iter().rposition(u8::is_ascii_digit) else { return whole >> 12 };
    let first = if last > 0 && name[last - 1].is_ascii_digit() { last - 1 } else { last };
    let digits = name[first..=last].iter().fold(0, |number, digit| 10 * number + u64::from(digit - b'0'));
    xxh3_64(&name[..first]) >> 36 << 24 | digits << 17 | whole >> 47
}
