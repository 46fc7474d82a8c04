//! Lists the largest collections, from an index by size.

use std::cmp::Reverse;
use std::rc::Rc;

use bytes::Bytes;
use dkvs_proto::message::pages::CollectionSize;
use dkvs_proto::register::Accepted;
use dkvs_storage::{KeyRange, Keyspace, ScanLimit};

use crate::disk::collection::{SIZED, size_class, sized_row};
use crate::replica::{Replica, ReplicaError};

impl Replica {
    /// Up to `count` collections with pages, the largest first. One that is left out may exceed the last by an eighth.
    pub async fn largest_collections(
        self: &Rc<Self>,
        count: usize,
    ) -> Result<Vec<CollectionSize>, ReplicaError> {
        self.pages_committed().await?;
        let range = KeyRange { start: vec![SIZED, 0].into(), end: vec![SIZED + 1].into(), is_reverse: false };
        let limit = ScanLimit { entries_max: count, bytes_max: 256 << 10 };
        let mut sizes = Vec::new();
        for (row, _) in
            self.read(move |contents| contents.scan_range(Keyspace::RegistersDue, &range, limit)).await?
        {
            let name = Bytes::copy_from_slice(&row[2..]);
            self.load_register(&name).await?;
            let held = Accepted::trusted(self.state.borrow_mut().registers.common.cache.newest(&name));
            let head = held.as_ref().map(Accepted::head);
            let descriptor = held.and_then(|held| held.descriptor());
            let is_current =
                descriptor.is_some_and(|descriptor| sized_row(&name, size_class(descriptor)) == row);
            // Delete a stale row. One is left when a state replaces a corrupt state, whose row is unknown.
            if !is_current && head.is_none_or(|head| !head.is_damaged) && self.admit_reclaim().is_ok() {
                self.page_batch(&mut self.state.borrow_mut()).delete(Keyspace::RegistersDue, row);
                self.state.borrow_mut().registers.pages.has_news = true;
            }
            if let Some((descriptor, kind)) = descriptor.zip(head.and_then(|head| head.kind)) {
                sizes.push(CollectionSize { name, kind: kind.shown(), len: descriptor.flat_len as u64 });
            }
        }
        sizes.sort_by_key(|size| Reverse(size.len));
        Ok(sizes)
    }
}
