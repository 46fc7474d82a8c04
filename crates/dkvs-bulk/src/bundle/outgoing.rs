//! Downloads one version of a bundle, to save it or to compare it.

use std::io;

use dkvs::Bytes;
use dkvs::register::{Download, Kind};
use dkvs_commands::EntryOrder;
use dkvs_commands::transaction::KeyRecord;

use super::unreadable_spool;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::large::{Fetched, Outgoing, Pacer, Sorted, SortedReader, Sorter};

/// The keys that a bundle had at one moment.
pub(crate) struct OutgoingBundle {
    /// `None` if its register had no value.
    pub(super) version: Option<u64>,
    /// As a [`Download`] gives them.
    entries: Sorted,
}

/// Reads keys in the order of the directory.
pub(crate) struct OutgoingKeys<'a> {
    version: u64,
    reader: SortedReader<'a>,
    pacer: Pacer,
}

pub(crate) struct OutgoingKey {
    /// Keys sort by this, and then by name.
    pub(super) order: u64,
    pub(crate) name: Bytes,
    pub(crate) value: Fetched<Outgoing>,
}

impl OutgoingBundle {
    pub(crate) async fn download(cluster: &Cluster, db: u8) -> Result<Self, Error> {
        let register = cluster.client.bundle(db);
        let download = async || -> Result<_, Error> {
            let mut spool = Sorter::new(None);
            let mut version = None;
            if let Some(mut download) = Download::of(register.open().await?) {
                version = Some(download.stored.version);
                while let Some(entries) = download.next_entries().await? {
                    entries.iter().try_for_each(|entry| spool.push(entry))?;
                }
            }
            Ok(Self { version, entries: spool.finish()? })
        };
        Box::pin(cluster.retry(download)).await
    }

    pub(crate) fn keys(&self) -> io::Result<OutgoingKeys<'_>> {
        let reader = self.entries.reader()?;
        Ok(OutgoingKeys { version: self.version.unwrap_or(0), reader, pacer: Pacer::default() })
    }
}

impl OutgoingKeys<'_> {
    pub(crate) async fn next(&mut self) -> io::Result<Option<OutgoingKey>> {
        let Some(entry) = self.reader.next()? else { return Ok(None) };
        self.pacer.passed(&entry).await;
        let (name, record) = KeyRecord::decode(&entry).ok_or_else(unreadable_spool)?;
        let element_count = Download::element_count(&record.value);
        let mut stored = Download::versioned(record.value, self.version);
        let value = match element_count {
            None => Fetched::Flat(stored),
            Some(count) if stored.kind == Kind::PAGED_STRING => {
                let mut string = Vec::new();
                for _ in 0..count {
                    string.extend(self.next_element().await?);
                }
                stored.kind = Kind::STRING;
                stored.value = string.into();
                Fetched::Flat(stored)
            }
            Some(count) => {
                let mut sorter = Outgoing::sorter(stored.kind);
                for _ in 0..count {
                    sorter.push(&self.next_element().await?)?;
                }
                Fetched::Large(Outgoing::new(stored, sorter)?)
            }
        };
        let order = EntryOrder::Directory.key(&entry);
        Ok(Some(OutgoingKey { order, name: Bytes::copy_from_slice(name), value }))
    }

    /// The next entry in the tree of the present key.
    async fn next_element(&mut self) -> io::Result<Vec<u8>> {
        let element = self.reader.next()?.ok_or_else(unreadable_spool)?;
        self.pacer.passed(&element).await;
        Ok(element)
    }
}
