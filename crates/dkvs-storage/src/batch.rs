//! A set of writes that commit atomically.
//!
//! A batch is a list. If it writes a key twice, the later write wins.

use bytes::Bytes;

use crate::{Keyspace, StoreError};

/// The longest key that a store accepts. The engine keeps a key's length in 16 bits.
pub const KEY_LEN_MAX: usize = 65_535;

/// The longest value that a store accepts: far above any record, and far below the limit of the engine's 32-bit
/// lengths.
pub const VALUE_LEN_MAX: usize = 256 * 1024 * 1024;

/// Writes to commit together; see [`Store::commit`](crate::Store::commit).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    writes: Vec<(Keyspace, Bytes, Option<Bytes>)>,
    /// The bytes of all keys and values.
    byte_len: usize,
}

impl Batch {
    /// A batch without writes.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Writes `value` under `key`.
    pub fn put(&mut self, keyspace: Keyspace, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.write(keyspace, key.into(), Some(value.into()));
    }

    /// Removes `key`. It need not exist.
    pub fn delete(&mut self, keyspace: Keyspace, key: impl Into<Bytes>) {
        self.write(keyspace, key.into(), None);
    }

    /// Appends all writes of `later` to this batch.
    pub fn append(&mut self, mut later: Self) {
        self.writes.append(&mut later.writes);
        self.byte_len += later.byte_len;
    }

    /// Whether the batch writes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// The number of writes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.writes.len()
    }

    /// The bytes of all keys and values together.
    #[must_use]
    pub fn byte_len(&self) -> usize {
        self.byte_len
    }

    /// The writes in their order. `None` removes the key.
    pub fn writes(&self) -> impl Iterator<Item = (Keyspace, &Bytes, Option<&Bytes>)> {
        self.writes.iter().map(|(keyspace, key, value)| (*keyspace, key, value.as_ref()))
    }

    /// Checks the limits that all stores share.
    ///
    /// # Errors
    /// [`StoreError::Refused`], with the entry at fault.
    pub fn check(&self) -> Result<(), StoreError> {
        for (keyspace, key, value) in self.writes() {
            let name = keyspace.name();
            let key_len = key.len();
            let value_len = value.map_or(0, Bytes::len);
            if key.is_empty() {
                return Err(StoreError::Refused { reason: format!("an empty key in {name}") });
            }
            if key_len > KEY_LEN_MAX {
                let reason = format!("a key of {key_len} bytes in {name}, at most {KEY_LEN_MAX} are stored");
                return Err(StoreError::Refused { reason });
            }
            if value_len > VALUE_LEN_MAX {
                let reason =
                    format!("a value of {value_len} bytes in {name}, at most {VALUE_LEN_MAX} are stored");
                return Err(StoreError::Refused { reason });
            }
        }
        Ok(())
    }

    fn write(&mut self, keyspace: Keyspace, key: Bytes, value: Option<Bytes>) {
        self.byte_len += key.len() + value.as_ref().map_or(0, Bytes::len);
        self.writes.push((keyspace, key, value));
    }
}

impl IntoIterator for Batch {
    type Item = (Keyspace, Bytes, Option<Bytes>);
    type IntoIter = std::vec::IntoIter<Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        self.writes.into_iter()
    }
}
