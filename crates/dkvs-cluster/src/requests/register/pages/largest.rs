//! Finds a server's largest collection, for its health and its metrics. A collection that is nearly full takes
//! precedence over a larger bundle that is not, and may lie in that bundle.

use bytes::Bytes;
use dkvs_commands::transaction::largest_key;
use dkvs_commands::tree::PageSource;
use dkvs_core::numbering;
use dkvs_core::register::bundle::{BUNDLES, is_bundle};
use dkvs_proto::message::pages::CollectionSize;
use dkvs_proto::page::Descriptor;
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
        let bundle_len_max = limits.bundle_len_max();
        let mut found = Vec::new();
        for CollectionSize { name, len, .. } in
            self.owners.replica.largest_collections(BUNDLES.len() + 1).await?
        {
            let (db, key) = numbering::shown(&name);
            if !is_bundle(&name) {
                found.push(Largest::of(db, key, len, limits.collection_len_max));
                continue;
            }
            if let Some((key, len)) = self.largest_in_bundle(&name, len).await? {
                found.push(Largest::of(db, &key, len as u64, limits.collection_len_max));
            }
            found.push(Largest { bundle: Some(db), ..Largest::of(db, key, len, bundle_len_max) });
        }
        // A nearly full bundle comes first, then a nearly full collection.
        let urgency = |it: &Largest| (it.nearly_full.as_ref().map(|_| it.bundle.is_some()), it.len);
        Ok(found.into_iter().max_by_key(urgency).unwrap_or_default())
    }

    /// Whether so many bytes may hold a collection that is nearly full, or soon will be.
    pub(super) fn is_worth_watching(&self, len: u64) -> bool {
        len >= self.config.page_limits.collection_len_max as u64 / 2
    }

    async fn largest_in_bundle(
        &self,
        name: &Bytes,
        len: u64,
    ) -> Result<Option<(Bytes, usize)>, ReplicaError> {
        let replica = &self.owners.replica;
        if !self.is_worth_watching(len) {
            return Ok(None);
        }
        let Some(Descriptor { root, .. }) = replica.bundle_descriptor(name).await else { return Ok(None) };
        let len_min = self.config.page_limits.collection_len_max / 2;
        let search = || move |source: &dyn PageSource| largest_key(root, len_min, source);
        Ok(replica.with_pages_and_permit(name, usize::MAX, search).await?.0.result)
    }
}

impl Largest {
    fn of(db: u8, key: &[u8], len: u64, len_max: usize) -> Self {
        let is_nearly_full = len >= len_max as u64 / 4 * 3;
        let nearly_full = is_nearly_full.then(|| format!("{db}/{}", percent_encoded(key)));
        Self { len, len_max, nearly_full, bundle: None }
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
            None => format!("the key {name} has reached {size}"),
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
