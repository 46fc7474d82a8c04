//! Collects the keys of a bundle from a file or from Redis, and stores them atomically.
//!
//! Keys are sorted as entries of the bundle's directory, in the temporary *keys file*. The merge sort holds one entry
//! of each sorted run in memory, so entries must be short, and long values go to the *values file*. Until the upload,
//! an entry's value begins with a tag, followed by either a short value or the value's byte range in the values file.

use std::cell::LazyCell;
use std::io;
use std::ops::Range;

use dkvs::register::{BUNDLE_LEN_MAX, BUNDLES, Kind, Register, RegisterError, STRING_LEN_MAX, Value};
use dkvs::{Bytes, WallMs};
use dkvs_commands::transaction::KeyRecord;
use dkvs_commands::{EntryOrder, EventFlags};
use dkvs_core::numbering;
use dkvs_core::register::state::NO_TIMEKEEPER;

use super::{OutgoingBundle, unreadable_spool};
use crate::cluster::{Cluster, UNKNOWN_TIME};
use crate::error::{Error, InputError};
use crate::has_expired;
use crate::large::{
    IN_MEMORY_LEN_MAX, ImportedKey, Incoming, Keep, Likeness, Pacer, Payload, Sorted, SortedReader, Sorter,
};
use crate::terminal::{Progress, grouped, key_text};

/// The tag of a value that follows in the entry itself.
const INLINE_TAG: u8 = 1;
/// The tag of a collection above 1 MiB. The values file has the entries of its tree.
const TREE_TAG: u8 = 2;
/// The tag of a long flat value: a string, or a collection that is encoded as one byte string. The values file has it
/// as one entry.
const LONG_FLAT_TAG: u8 = 3;

const SHORT_LEN_MAX: usize = 32 << 10;

/// The minimum bytes that the directory adds to a key's name and value.
const KEY_OVERHEAD_MIN: usize = 15;

/// A bundle is uploaded this often at most, if commits that write no key keep changing its version.
const STORE_ATTEMPTS_MAX: usize = 5;

/// Collects the keys of a bundle, in any order.
pub(crate) struct BundleCollector {
    pub(crate) db: u8,
    /// How its values will be compared.
    likeness: Likeness,
    keep: Keep,
    /// Keys that have expired by this time are left out.
    now: WallMs,
    in_memory_len_max: usize,
    keys: Sorter,
    /// The values file: large collections and long flat values, one after the other.
    values: Sorter,
    expired: u64,
    /// A lower bound of the bundle's bytes. The proposer checks the exact number.
    len_min: usize,
}

/// Keys of a bundle, sorted and ready to be stored.
pub(crate) struct IncomingBundle {
    pub(crate) db: u8,
    pub(crate) key_count: u64,
    /// Keys that were dropped, because they had expired.
    pub(crate) expired: u64,
    /// A key that was collected twice. Only one of its values is kept.
    pub(super) repeated: Option<Bytes>,
    pub(crate) likeness: Likeness,
    keep: Keep,
    keys: Sorted,
    expiries: Sorted,
    values: Sorted,
}

/// Reads each key once, in the order of the directory.
pub(super) struct IncomingKeys<'a> {
    reader: SortedReader<'a>,
    last: Option<Bytes>,
    repeated: Option<Bytes>,
    pacer: Pacer,
}

pub(super) struct IncomingKey {
    /// Keys sort by this, and then by name.
    pub(super) order: u64,
    pub(super) name: Bytes,
    pub(super) record: KeyRecord,
}

/// A collected value.
pub(super) enum Spooled<'a> {
    Flat(Bytes),
    /// The entries of a large collection's tree.
    Tree(SortedReader<'a>),
}

impl BundleCollector {
    /// `others` is the number of bundles that are collected already. Those after the first share as much memory as it
    /// has.
    pub(crate) fn new(db: u8, keep: Keep, now: WallMs, others: usize) -> Self {
        let in_memory_len_max = IN_MEMORY_LEN_MAX / if others == 0 { 1 } else { BUNDLES.len() };
        let keys = Sorter::with_memory(Some(EntryOrder::Directory), in_memory_len_max);
        let values = Sorter::with_memory(None, in_memory_len_max);
        let likeness = Likeness::Exact;
        Self { db, likeness, keep, now, in_memory_len_max, keys, values, expired: 0, len_min: 0 }
    }

    /// Like [`new`](Self::new), for the keys of a Redis, which returns none that has expired.
    pub(crate) fn for_redis(db: u8, keep: Keep, likeness: Likeness, others: usize) -> Self {
        Self { likeness, ..Self::new(db, keep, UNKNOWN_TIME, others) }
    }

    /// Adds a key. Servers do not validate an upload, so this checks the limits that they would check in a command.
    pub(crate) async fn push(&mut self, key: ImportedKey) -> Result<(), InputError> {
        let ImportedKey { key, kind, value, expires } = key;
        if kind == Kind::STRING && value.len() > STRING_LEN_MAX {
            return Err(format!("{} has more than a string's {STRING_LEN_MAX} bytes", key_text(&key)).into());
        }
        if has_expired(expires, self.now) {
            self.expired += 1;
            return Ok(());
        }
        let fingerprint = value.fingerprint(kind);
        // `value.len()` includes a length prefix for each element of a list, and up to two for each of a stream. The
        // trees of these types do not count the prefixes, so the lower bound must leave them out.
        let count = usize::try_from(fingerprint.count).unwrap_or(0);
        let prefix_count = match kind {
            Kind::LIST => count,
            Kind::STREAM => 2 * count,
            _ => 0,
        };
        self.len_min +=
            KEY_OVERHEAD_MIN + key.len() + value.len().saturating_sub(prefix_count * size_of::<u32>());
        if self.len_min as u64 > BUNDLE_LEN_MAX {
            return Err(InputError::Invalid(format!(
                "the keys for database {} have more than a bundle's {BUNDLE_LEN_MAX} bytes: delete some, or use \
                 a database from 101 to 116",
                numbering::number_of_stored(self.db)
            )));
        }
        // Only an upload needs the values. A caller that verifies or compares keeps less than `Keep::Elements`.
        let bytes = match value {
            _ if self.keep != Keep::Elements => Vec::new(),
            Payload::Flat(bytes) if bytes.len() <= SHORT_LEN_MAX => [&[INLINE_TAG], &bytes[..]].concat(),
            Payload::Flat(bytes) => {
                self.values.push(&bytes)?;
                encode_place(LONG_FLAT_TAG, self.values.end_run()?)
            }
            Payload::Large(large) => encode_place(TREE_TAG, self.add_collection(&key, &large).await?),
        };
        let value = Value { kind, bytes: bytes.into(), expires };
        // A stored key's *revision* is a random number that changes with each write. The upload assigns it, so until
        // then the field can carry the digest of the value, for comparisons.
        let record =
            KeyRecord { value, revision: fingerprint.digest(self.likeness), timekeeper: NO_TIMEKEEPER };
        Ok(self.keys.push(&record.encode(&key))?)
    }

    pub(crate) async fn finish(self) -> io::Result<IncomingBundle> {
        let Self { db, likeness, keep, expired, .. } = self;
        let keys = self.keys.finish()?;
        let mut expiries = Sorter::with_memory(Some(EntryOrder::Directory), self.in_memory_len_max);
        let mut key_count = 0;
        let mut reader = IncomingKeys::of(&keys)?;
        while let Some(IncomingKey { name, record, .. }) = reader.next().await? {
            key_count += 1;
            if keep == Keep::Elements
                && let Some(entry) = record.encode_expiry(&name)
            {
                expiries.push(&entry)?;
            }
        }
        let repeated = reader.repeated;
        let expiries = expiries.finish()?;
        let values = self.values.finish()?;
        Ok(IncomingBundle { db, key_count, expired, repeated, likeness, keep, keys, expiries, values })
    }

    /// Appends a large collection to the values file, and returns its byte range there.
    async fn add_collection(&mut self, key: &[u8], large: &Incoming) -> Result<Range<u64>, InputError> {
        let mut pacer = Pacer::default();
        for entries in large.tree_entries() {
            let mut reader = entries.reader()?;
            while let Some(entry) = reader.next()? {
                pacer.passed(&entry).await;
                self.values.push(&entry)?;
            }
            if reader.has_repeats {
                return Err(format!("{} has a field or member twice", key_text(key)).into());
            }
        }
        Ok(self.values.end_run()?)
    }
}

impl IncomingBundle {
    /// Replaces all keys of the bundle, and returns its new version. If `snapshot` is given, it must have been read to
    /// its end, and this fails if a key was written since.
    pub(crate) async fn store(
        &self,
        cluster: &Cluster,
        snapshot: Option<&OutgoingBundle<'_>>,
    ) -> Result<u64, Error> {
        let mut condition = snapshot.map(|snapshot| snapshot.version);
        for _ in 0..STORE_ATTEMPTS_MAX {
            if let Some(version) = self.try_store(cluster, condition).await? {
                return Ok(version);
            }
            let Some(snapshot) = snapshot else { break };
            let Some(again) = Box::pin(snapshot.reread_if_unwritten(self.db)).await? else { break };
            condition = Some(again.version);
        }
        Err(Error::refusal(format!(
            "another client has written to database {} meanwhile: stop the programs that use it, and try again",
            numbering::number_of_stored(self.db)
        )))
    }

    /// Returns the new version, or `None` if the `condition` does not hold. That is the version which the register must
    /// have, where `Some(None)` means that it must have no value.
    async fn try_store(
        &self,
        cluster: &Cluster,
        condition: Option<Option<u64>>,
    ) -> Result<Option<u64>, Error> {
        let register = Register::from(cluster.client.driver().bundle(self.db));
        // The id is created lazily: it contains a timestamp, and an upload may take longer than servers remember ids.
        let id = LazyCell::new(|| cluster.client.operation_id());
        let write = async || -> Result<_, Error> {
            // The flags for keyspace notifications are a setting, not data, so they are preserved.
            let flags = EventFlags::of(register.driver().open().await?.slot.value.as_ref());
            if self.key_count == 0 && flags.is_empty() {
                assert!(condition.is_none(), "only an operation that may delete keys empties a bundle");
                return Ok(Some(register.delete().id(*id).await?.version));
            }
            let set = register.set_encoded(Kind::BUNDLE, self.upload(&register, flags).await?).id(*id);
            let set = match condition {
                Some(Some(version)) => set.if_version(version),
                Some(None) => set.if_absent(),
                None => set,
            };
            match set.await {
                Err(RegisterError::Conflict { .. }) => Ok(None),
                stored => Ok(Some(stored?.version)),
            }
        };
        Box::pin(cluster.retry(write)).await
    }

    pub(super) fn keys(&self) -> io::Result<IncomingKeys<'_>> {
        IncomingKeys::of(&self.keys)
    }

    /// The value for which the bytes of a collected key's record stand.
    pub(super) fn spooled(&self, tagged: &Bytes) -> io::Result<Spooled<'_>> {
        match tagged.split_first() {
            Some((&INLINE_TAG, flat)) => Ok(Spooled::Flat(tagged.slice_ref(flat))),
            Some((&LONG_FLAT_TAG, place)) => {
                let flat = self.values.reader_of_run(decode_place(place)?)?.next()?;
                Ok(Spooled::Flat(flat.ok_or_else(unreadable_spool)?.into()))
            }
            Some((&TREE_TAG, place)) => self.values.reader_of_run(decode_place(place)?).map(Spooled::Tree),
            _ => Err(unreadable_spool()),
        }
    }

    async fn upload(&self, register: &Register, flags: EventFlags) -> Result<Bytes, Error> {
        assert_eq!(self.keep, Keep::Elements, "an upload needs the values");
        let mut upload = register.driver().begin_bundle_upload().await?;
        let mut keys = self.keys()?;
        let mut progress = Progress::new(Some(self.key_count));
        let mut count = 0;
        while let Some(IncomingKey { name, mut record, .. }) = keys.next().await? {
            count += 1;
            progress.update(count, || {
                format!("storing database {}: {} keys", numbering::number_of_stored(self.db), grouped(count))
            });
            match self.spooled(&std::mem::take(&mut record.value.bytes))? {
                Spooled::Flat(flat) => record.value.bytes = flat,
                Spooled::Tree(mut elements) => {
                    while let Some(entry) = elements.next()? {
                        upload.push_element(entry).await?;
                    }
                }
            }
            upload.push_key(&name, KeyRecord { revision: rand::random(), ..record }).await?;
        }
        let mut expiries = self.expiries.reader()?;
        while let Some(entry) = expiries.next()? {
            upload.push_expiry(entry).await?;
        }
        Ok(upload.finish(flags).await?)
    }
}

impl<'a> IncomingKeys<'a> {
    fn of(keys: &'a Sorted) -> io::Result<Self> {
        Ok(Self { reader: keys.reader()?, last: None, repeated: None, pacer: Pacer::default() })
    }

    pub(super) async fn next(&mut self) -> io::Result<Option<IncomingKey>> {
        while let Some(entry) = self.reader.next()? {
            self.pacer.passed(&entry).await;
            let (name, record) = KeyRecord::decode(&entry).ok_or_else(unreadable_spool)?;
            let name = Bytes::copy_from_slice(name);
            if self.last.replace(name.clone()).is_none_or(|last| last != name) {
                return Ok(Some(IncomingKey { order: EntryOrder::Directory.key(&entry), name, record }));
            }
            self.repeated = Some(name);
        }
        Ok(None)
    }
}

/// About the length of [that value](IncomingBundle::spooled).
pub(super) fn spooled_len(tagged: &[u8]) -> usize {
    match tagged.split_first() {
        Some((&(LONG_FLAT_TAG | TREE_TAG), place)) => decode_place(place).map_or(0, Iterator::count),
        _ => tagged.len(),
    }
}

fn encode_place(tag: u8, Range { start, end }: Range<u64>) -> Vec<u8> {
    [&[tag][..], &start.to_le_bytes(), &end.to_le_bytes()].concat()
}

fn decode_place(bytes: &[u8]) -> io::Result<Range<u64>> {
    let ([start, end], []) = bytes.as_chunks() else { return Err(unreadable_spool()) };
    Ok(u64::from_le_bytes(*start)..u64::from_le_bytes(*end))
}
