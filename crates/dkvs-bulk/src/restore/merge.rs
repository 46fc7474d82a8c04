//! A merge join of the keys of a file with those of the cluster. Both are sorted by section (quorum keys, items, then
//! each database), then by partition, then by key.

use std::cmp::Ordering;
use std::vec;

use dkvs::Bytes;
use tokio::sync::mpsc;

use crate::cluster::{Cluster, ListedKeys};
use crate::error::Error;
use crate::format::{Contents, Holds, Name, Section};

/// A key that the file has, or the cluster, or both.
pub(super) struct Pair {
    pub(super) name: Name,
    /// The key's content in the file, if the file has the key.
    pub(super) saved: Option<Holds>,
    /// Whether the cluster's listing has the key.
    pub(super) is_listed: bool,
}

pub(super) struct Merge<'a> {
    contents: Contents,
    listing: ClusterKeys<'a>,
    saved: Option<(Name, Holds)>,
    listed: Option<Name>,
    is_file_read: bool,
}

/// The keys of some sections of the cluster.
struct ClusterKeys<'a> {
    cluster: &'a Cluster,
    sections: vec::IntoIter<Section>,
    section: Section,
    pages: Option<mpsc::Receiver<Result<ListedKeys, Error>>>,
    keys: vec::IntoIter<Bytes>,
}

impl<'a> Merge<'a> {
    /// Lists only `sections`, which must be sorted.
    pub(super) fn new(contents: Contents, cluster: &'a Cluster, sections: Vec<Section>) -> Self {
        let sections = sections.into_iter();
        let keys = Vec::new().into_iter();
        let listing = ClusterKeys { cluster, sections, section: Section::Keys, pages: None, keys };
        Self { contents, listing, saved: None, listed: None, is_file_read: false }
    }

    /// Returns the next key of either side, and ends before the bundles. Cancel safe: a key that was read stays in
    /// `self` until it is returned.
    pub(super) async fn next(&mut self) -> Result<Option<Pair>, Error> {
        if self.saved.is_none() && !self.is_file_read {
            self.saved = self.contents.next().await?;
            self.is_file_read = self.saved.is_none();
        }
        if self.listed.is_none() {
            self.listed = self.listing.next().await?;
        }
        let order = match (&self.saved, &self.listed) {
            (Some((saved, _)), Some(listed)) => saved.cmp(listed),
            (Some((saved, _)), None) if saved.section().is_bundle() => return Ok(None),
            (Some(_), None) => Ordering::Less,
            (None, _) => Ordering::Greater,
        };
        let saved = self.saved.take_if(|_| order.is_le());
        let listed = self.listed.take_if(|_| order.is_ge());
        Ok(match saved {
            Some((name, holds)) => Some(Pair { name, saved: Some(holds), is_listed: listed.is_some() }),
            None => listed.map(|name| Pair { name, saved: None, is_listed: true }),
        })
    }

    /// The rest of the file, once [`next`](Self::next) has ended.
    pub(super) async fn next_bundled(&mut self) -> Result<Option<(Name, Holds)>, Error> {
        match self.saved.take() {
            None if !self.is_file_read => self.contents.next().await,
            saved => Ok(saved),
        }
    }

    /// Bytes of the file that were read so far.
    pub(super) fn file_bytes(&self) -> u64 {
        self.contents.file_bytes()
    }
}

impl ClusterKeys<'_> {
    async fn next(&mut self) -> Result<Option<Name>, Error> {
        loop {
            if let Some(key) = self.keys.next() {
                return Ok(Some(Name::new(self.section, key)));
            }
            if let Some(pages) = &mut self.pages
                && let Some(page) = pages.recv().await
            {
                self.keys = page?.keys.into_iter();
                continue;
            }
            let Some(section) = self.sections.next() else { return Ok(None) };
            self.section = section;
            self.pages = Some(self.cluster.all_pages(section));
        }
    }
}
