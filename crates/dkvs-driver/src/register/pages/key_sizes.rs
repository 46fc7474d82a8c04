//! Reads how much of a bundle each key takes. It reads only the log and the directory, a few pages at a time.

use bytes::Bytes;
use dkvs_commands::transaction::KeyRecord;
use dkvs_core::register::Kind;
use dkvs_proto::page::Descriptor;

use super::Opened;
use super::download::Download;
use crate::error::Error;

/// The keys of one version of a bundle, in no useful order.
pub struct KeySizes {
    /// The bytes that count against the bundle's limit. Some may belong to expired keys, which are not listed.
    pub bundle_len: u64,
    /// `None` for an empty bundle.
    download: Option<Download>,
}

/// A key of a bundle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySize {
    /// The key's name.
    pub key: Bytes,
    /// The type of the key's value.
    pub kind: Kind,
    /// The key's share of the bundle's bytes: its name, its expiry, and its value as that is stored.
    pub len: u64,
    /// The bytes of its value, as users see them.
    pub value_len: u64,
}

impl KeySizes {
    /// Begins to list the keys of a bundle. `opened` must be the bundle's register.
    #[must_use]
    pub fn of(opened: Opened) -> Self {
        let download = Download::of(opened).map(Download::without_elements);
        Self { bundle_len: download.as_ref().map_or(0, |download| download.flat_len as u64), download }
    }

    /// Some more keys, or `None` after the last.
    ///
    /// # Errors
    /// Fails if no owner can supply a page.
    pub async fn next_keys(&mut self) -> Result<Option<Vec<KeySize>>, Error> {
        let Some(download) = &mut self.download else { return Ok(None) };
        let entries = download.next_entries().await?;
        Ok(entries.map(|entries| entries.iter().filter_map(size_in).collect()))
    }
}

fn size_in(entry: &Bytes) -> Option<KeySize> {
    let (name, record) = KeyRecord::decode(entry)?;
    Some(KeySize {
        // The name is copied, because a slice would keep the whole page in memory.
        key: Bytes::copy_from_slice(name),
        kind: record.value.kind,
        len: record.stored_len(name) as u64,
        value_len: Descriptor::flat_len_of(&record.value) as u64,
    })
}
