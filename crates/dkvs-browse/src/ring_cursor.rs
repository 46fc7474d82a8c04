//! The cursor at which a listing of the ring resumes. Its text is the partition's number and the last name, in base64.
//! A *name* is a key as servers store it: for a register, it begins with a byte for the database.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use dkvs_core::limits::KEY_LEN_MAX;
use dkvs_core::ring::position::Partition;
use dkvs_driver::listing::Listing;

pub(super) struct RingCursor {
    pub(super) partition: Partition,
    /// The last name that was listed in the partition. It is empty at the partition's start.
    pub(super) after: Bytes,
}

impl RingCursor {
    pub(super) fn behind(key: &Bytes, listing: Listing) -> Self {
        Self { partition: Partition::of_key(key), after: listing.last_name_of(key) }
    }

    /// Whether `listing` could have produced this cursor. A register's name is one byte longer than its key.
    pub(super) fn fits(&self, listing: Listing) -> bool {
        self.after.is_empty()
            || (self.after.len() <= KEY_LEN_MAX + 1 && listing.partition_of(&self.after) == self.partition)
    }
}

impl Default for RingCursor {
    fn default() -> Self {
        Self { partition: Partition::new(0), after: Bytes::new() }
    }
}

impl fmt::Display for RingCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = [&self.partition.number().to_be_bytes()[..], &self.after].concat();
        f.write_str(&BASE64_URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for RingCursor {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).map_err(drop)?;
        let (number, after) = bytes.split_first_chunk().ok_or(())?;
        Ok(Self {
            partition: Partition::new(u16::from_be_bytes(*number)),
            after: Bytes::copy_from_slice(after),
        })
    }
}
