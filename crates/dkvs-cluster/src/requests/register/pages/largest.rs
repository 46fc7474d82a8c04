//! Finds a server's largest collection, for its health and its metrics. A collection that is nearly full takes
//! precedence over a larger bundle that is not.

use dkvs_core::register::bundle::{BUNDLES, is_bundle};
use dkvs_proto::message::pages::CollectionSize;
use dkvs_replica::ReplicaError;

use crate::requests::register::Registers;

/// Caps the bytes of a key that are shown, so that a report of health fits a datagram.
const KEY_SHOWN_MAX: usize = 64;

#[derive(Clone, Debug, Default)]
pub(crate) struct Largest {
    pub(crate) len: u64,
    len_max: usize,
    /// The collection's name as `DB/KEY`, if it has reached three quarters of the limit.
    pub(crate) nearly_full: Option<String>,
    /// The Redis database of the collection, if it is a bundle.
    pub(crate) bundle: Option<u8>,
}

impl Registers {
    pub(super) async fn find_largest(&self) -> Result<Largest, ReplicaError> {
        let limits = self.config.page_limits;
        let bundle_len_max = limits.bundle_len_max(self.bundle_len_max());
        let judge = |size: &CollectionSize| {
            Largest::of(size, if is_bundle(&size.name) { bundle_len_max } else { limits.collection_len_max })
        };
        let sizes = self.owners.replica.largest_collections(BUNDLES.len() + 1).await?;
        let largest = sizes.iter().map(judge).max_by_key(|it| (it.nearly_full.is_some(), it.len));
        Ok(largest.unwrap_or_default())
    }
}

impl Largest {
    fn of(CollectionSize { name, len, .. }: &CollectionSize, len_max: usize) -> Self {
        let is_nearly_full = *len >= len_max as u64 / 4 * 3;
        let bundle = name.first().copied().filter(|_| is_bundle(name));
        let name = if is_nearly_full { name.split_first() } else { None };
        let nearly_full = name.map(|(db, key)| format!("{db}/{}", percent_encoded(key)));
        Self { len: *len, len_max, nearly_full, bundle }
    }

    /// The database of the collection if that is nearly full, and otherwise empty. Metrics tell no more, because the
    /// role `monitor` must not learn a key's name.
    pub(crate) fn nearly_full_db(&self) -> String {
        let name = self.nearly_full.as_ref().and_then(|name| name.split_once('/'));
        name.map(|(db, _)| db.to_owned()).unwrap_or_default()
    }

    /// The reason to show in the server's health, if the collection is nearly full.
    pub(crate) fn warning(&self) -> Option<String> {
        let name = self.nearly_full.as_ref()?;
        let size = format!("{} of {} MiB", self.len >> 20, self.len_max >> 20);
        Some(match self.bundle {
            Some(db) => format!(
                "the bundle of Redis database {db} has reached {size}. 'dkvs-client largest --db {db}' shows \
                 the keys and prefixes that fill it"
            ),
            None => format!("the register {name} has reached {size}"),
        })
    }
}

/// Encodes the start of a key so that it is safe in logs and terminals.
fn percent_encoded(key: &[u8]) -> String {
    let encode = |&byte: &u8| {
        let is_plain = byte.is_ascii_alphanumeric() || b":_-./".contains(&byte);
        if is_plain { char::from(byte).to_string() } else { format!("%{byte:02X}") }
    };
    key.iter().take(KEY_SHOWN_MAX).map(encode).collect()
}
