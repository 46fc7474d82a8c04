//! Inspects and corrupts the stores of a cluster's servers.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkvs::ServerIndex;
use dkvs_core::causal::record::Record;
use dkvs_replica::{Kept, Target, decode_entry, decode_kept};
use dkvs_storage::{Batch, Durability, Keyspace, Store};
use futures::future::join_all;

use super::Cluster;
use super::host::Host;

impl<H: Host> Cluster<H> {
    /// Corrupts the stored record of a key while the server is stopped. A running server would keep using the record in
    /// its cache.
    pub async fn damage_stopped(&mut self, server: ServerIndex, key: &str) {
        self.stop(server).await;
        self.damage(server, key).await;
        self.restart_stopped(server).await;
    }

    /// Flips a bit in the middle of a key's record on a server's disk.
    ///
    /// # Panics
    /// When the server has no such record.
    pub async fn damage(&self, server: ServerIndex, key: &str) {
        let store = &self.members[server.as_usize()].store;
        let entries = store.entries(Keyspace::Records);
        let (place, value) =
            entries.into_iter().find(|(place, _)| place.ends_with(key.as_bytes())).expect("it is there");
        let mut damaged = value.to_vec();
        damaged[value.len() / 2] ^= 1;
        let mut batch = Batch::new();
        batch.put(Keyspace::Records, place, damaged);
        store.commit(batch, Durability::Memory).await.expect("a store in memory");
    }

    /// Sets the number of free bytes on a server's disk.
    pub fn set_free_bytes(&self, server: ServerIndex, free_bytes: u64) {
        self.members[server.as_usize()].store.set_free_bytes(free_bytes);
    }

    /// Makes the next commit of a server's store fail, and all later ones until the server's next start.
    pub fn fail_disk(&self, server: ServerIndex, reason: &str) {
        self.members[server.as_usize()].store.fail(reason);
    }

    /// Lets this many more commits of a server's store complete. The next commit hangs forever.
    pub fn hang_disk_after(&self, server: ServerIndex, commits: usize) {
        self.members[server.as_usize()].store.hang_after(commits);
    }

    /// Makes the next read by key fail in this keyspace of a server's store.
    pub fn fail_read(&self, server: ServerIndex, keyspace: Keyspace) {
        self.members[server.as_usize()].store.fail_read(keyspace);
    }

    /// The record that a running server has stored for a key; empty if there is none.
    pub async fn stored(&self, server: ServerIndex, key: &str) -> Record {
        self.readable(server, key).await.expect("a readable record")
    }

    /// The records that these running servers have stored for a key, in the same order.
    pub async fn stored_by(&self, servers: &[ServerIndex], key: &str) -> Vec<Record> {
        join_all(servers.iter().map(|&server| self.stored(server, key))).await
    }

    /// Like [`Cluster::stored`], but `None` while the record is corrupt.
    pub async fn readable(&self, server: ServerIndex, key: &str) -> Option<Record> {
        let running = self.members[server.as_usize()].running.as_ref().expect("the server runs");
        let key = Bytes::copy_from_slice(key.as_bytes());
        let read = H::with(running, move |server| async move { server.fetch(&key).await });
        read.await.ok()
    }

    /// All records of a server that are not corrupt, by key. The server need not run.
    #[must_use]
    pub fn records(&self, server: ServerIndex) -> BTreeMap<Bytes, Record> {
        let entry = |(place, value)| decode_entry(&place, &value);
        let entries = self.entries(server, Keyspace::Records).into_iter().filter_map(entry);
        entries.map(|entry| (entry.key, entry.record)).collect()
    }

    /// Whether all servers hold identical records for exactly `keys` keys.
    #[must_use]
    pub fn is_converged(&self, keys: usize) -> bool {
        let mut held = self.servers().into_iter().map(|server| self.records(server));
        let Some(first) = held.next().filter(|first| first.len() == keys) else { return false };
        held.all(|records| records == first)
    }

    /// The hints that a server keeps for another one, as keys and records. The server need not run.
    ///
    /// # Panics
    /// When a hint is corrupt.
    #[must_use]
    pub fn hints(&self, holder: ServerIndex, target: ServerIndex) -> Vec<(Bytes, Record)> {
        let target = Target::of(&self.ring.servers()[target].name);
        let entries = self.entries(holder, Keyspace::Hints);
        let hint = |(place, value)| {
            let Kept { target: of, key, record, .. } = decode_kept(&place, &value)?;
            if of != target {
                return None;
            }
            Some((key, record.expect("a whole hint")))
        };
        entries.into_iter().filter_map(hint).collect()
    }

    /// All entries in one keyspace of a server's store.
    #[must_use]
    pub fn entries(&self, server: ServerIndex, keyspace: Keyspace) -> Vec<(Bytes, Bytes)> {
        self.members[server.as_usize()].store.entries(keyspace)
    }

    /// Puts entries into a killed server's store.
    pub async fn put_back(&self, server: ServerIndex, keyspace: Keyspace, entries: Vec<(Bytes, Bytes)>) {
        let mut batch = Batch::new();
        entries.into_iter().for_each(|(place, value)| batch.put(keyspace, place, value));
        let store = &self.members[server.as_usize()].store;
        store.commit(batch, Durability::Memory).await.expect("a store in memory");
    }

    /// Empties one keyspace of a killed server's store.
    pub async fn clear(&self, server: ServerIndex, keyspace: Keyspace) {
        let mut batch = Batch::new();
        self.entries(server, keyspace).into_iter().for_each(|(place, _)| batch.delete(keyspace, place));
        let store = &self.members[server.as_usize()].store;
        store.commit(batch, Durability::Memory).await.expect("a store in memory");
    }
}
