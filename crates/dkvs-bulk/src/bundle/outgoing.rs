//! Reads one version of a bundle key by key, to save it or to compare it. Only a collection with pages passes through a
//! temporary file.

use std::future::ready;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::vec;

use dkvs::Bytes;
use dkvs::register::{Kind, STRING_LEN_MAX, Value, Versioned};
use dkvs_commands::EntryOrder;
use dkvs_commands::transaction::KeyRecord;
use dkvs_driver::register::pages::download::Download;
use tokio::sync::Mutex;

use crate::cluster::Cluster;
use crate::error::Error;
use crate::large::{Fetched, Outgoing};

/// The keys that a bundle had at one moment, in the order of its directory.
pub(crate) struct OutgoingBundle<'a> {
    pub(super) cluster: &'a Cluster,
    /// The version of the bundle's register. `None` if the register had no value.
    pub(crate) version: Option<u64>,
    download: Option<Mutex<Download>>,
    /// The unread entries of the last batch that was downloaded.
    entries: vec::IntoIter<Bytes>,
    /// A hash of the names and revisions of all keys so far, selected or not. Each write of a key changes its revision.
    revisions: DefaultHasher,
    /// Whether to return the key with this name.
    pub(crate) selects: &'a dyn Fn(&[u8]) -> bool,
}

pub(crate) struct OutgoingKey {
    /// The key's sort key in the directory, a 52-bit number. Keys sort by this, and then by name.
    pub(crate) order: u64,
    pub(crate) name: Bytes,
    pub(crate) value: Fetched<Outgoing>,
}

impl<'a> OutgoingBundle<'a> {
    pub(crate) async fn open(cluster: &'a Cluster, db: u8) -> Result<Self, Error> {
        let register = cluster.client.driver().bundle(db);
        let download = Download::of(Box::pin(cluster.retry(|| register.open())).await?);
        Ok(Self {
            cluster,
            version: download.as_ref().map(|download| download.stored.version),
            download: download.map(|download| Mutex::new(download.with_lasting_pins())),
            entries: vec::IntoIter::default(),
            revisions: DefaultHasher::new(),
            selects: &|_| true,
        })
    }

    /// Reads the bundle again, and returns that version if it has the same keys, of which none was written. The version
    /// alone cannot tell, because a new writer or a checkpoint changes it too. `self` must have been read to its end.
    pub(super) async fn reread_if_unwritten(&self, db: u8) -> Result<Option<Self>, Error> {
        let mut again = Self::open(self.cluster, db).await?;
        // With no key selected, one call passes over all of them.
        again.selects = &|_| false;
        again.next_selected().await?;
        Ok((again.revisions.finish() == self.revisions.finish()).then_some(again))
    }

    pub(crate) async fn next(&mut self) -> Result<Option<OutgoingKey>, Error> {
        let Some(entry) = self.next_selected().await? else { return Ok(None) };
        let (name, record) = KeyRecord::decode(&entry).ok_or_else(malformed)?;
        let element_count = Download::element_count(&record.value);
        let mut stored = Versioned::new(record.value, self.version.unwrap_or(0));
        let value = match element_count {
            None => Fetched::Flat(stored),
            Some(count) if stored.kind == Kind::PAGED_STRING => {
                let mut string = Vec::new();
                for index in 0..count {
                    let chunk = self.next_entry().await?.ok_or_else(malformed)?;
                    if index == 0 {
                        // No chunk is longer than the first, and a string that grows is copied.
                        string.reserve_exact(count.saturating_mul(chunk.len()).min(STRING_LEN_MAX));
                    }
                    string.extend_from_slice(&chunk);
                }
                stored.kind = Kind::STRING;
                stored.value = string.into();
                Fetched::Flat(stored)
            }
            Some(count) => {
                let mut sorter = Outgoing::sorter(stored.kind);
                for _ in 0..count {
                    sorter.push(&self.next_entry().await?.ok_or_else(malformed)?)?;
                }
                Fetched::Large(Outgoing::new(stored, sorter)?)
            }
        };
        let order = EntryOrder::Directory.key(&entry);
        Ok(Some(OutgoingKey { order, name: Bytes::copy_from_slice(name), value }))
    }

    /// Returns the entry of the next selected key.
    async fn next_selected(&mut self) -> Result<Option<Bytes>, Error> {
        while let Some(entry) = self.next_entry().await? {
            let (name, record) = KeyRecord::decode(&entry).ok_or_else(malformed)?;
            (name, record.revision).hash(&mut self.revisions);
            if (self.selects)(name) {
                return Ok(Some(entry));
            }
            for _ in 0..Download::element_count(&record.value).unwrap_or(0) {
                self.next_entry().await?;
            }
        }
        Ok(None)
    }

    /// Returns the next entry: a key, or an element of the preceding key.
    async fn next_entry(&mut self) -> Result<Option<Bytes>, Error> {
        let Some(download) = &self.download else { return Ok(None) };
        while self.entries.len() == 0 {
            let fetch = async || download.lock().await.next_entries().await;
            let Some(entries) = Box::pin(self.cluster.retry(fetch)).await? else { break };
            self.entries = entries.into_iter();
        }
        Ok(self.entries.next())
    }
}

/// The values that these keys of a bundle have now. A value with pages comes as its descriptor.
pub(crate) async fn look_up(cluster: &Cluster, db: u8, names: &[Bytes]) -> Result<Vec<Option<Value>>, Error> {
    let register = cluster.client.driver().bundle(db);
    let read = async || {
        let mut opened = register.open().await?;
        let snapshot = opened.snapshot();
        let attempt = |pages| {
            let mut copy = snapshot.working_copy(&pages);
            let values = names.iter().map(|name| copy.value(name)).collect::<Result<Vec<_>, _>>();
            ready(copy.discard().map(|()| values))
        };
        opened.reader.run(attempt).await?.map_err(dkvs::Error::Rejected)
    };
    Box::pin(cluster.retry(read)).await
}

/// Reads all elements of a value that was [looked up](look_up). The bundle must still have it.
pub(super) async fn download_key(
    cluster: &Cluster,
    db: u8,
    value: Value,
) -> Result<Fetched<Outgoing>, Error> {
    if Download::element_count(&value).is_none() {
        return Ok(Fetched::Flat(Versioned::new(value, 0)));
    }
    let register = cluster.client.driver().bundle(db);
    let read = async || {
        let mut opened = register.open().await?;
        opened.slot.value = Some(value.clone());
        Fetched::Large(Download::of(opened).ok_or_else(malformed)?.into()).download().await
    };
    Box::pin(cluster.retry(read)).await
}

fn malformed() -> Error {
    Error::refusal("the pages of a bundle are malformed")
}
