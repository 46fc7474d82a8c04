//! The names of bundles. A *bundle* is one register that holds all keys of a Redis database, so that one step can
//! change several of them.

use std::ops::Range;

use crate::limits::DATABASES;

/// The numbers under which bundles are stored. Users know them by [others](crate::numbering).
pub const BUNDLES: Range<u8> = DATABASES..3 * DATABASES;

/// Largest bundle, in bytes.
pub const BUNDLE_LEN_MAX: u64 = 32 << 30;

/// The key of the register that holds the bundle stored as `db`. Keys differ, so that bundles spread over the ring.
#[must_use]
pub fn bundle_key(db: u8) -> [u8; 2] {
    [b'0' + db / 10, b'0' + db % 10]
}

/// Whether this is the [name](super::name_of) of a bundle's register.
#[must_use]
#[inline]
pub fn is_bundle(name: &[u8]) -> bool {
    name.split_first().is_some_and(|(db, key)| BUNDLES.contains(db) && key == bundle_key(*db))
}
