//! Changes to the engine, by flushes and by blob GC. An *edit* adds blob files, and a table to each tree that it
//! writes, and counts what becomes garbage.
//!
//! A failed edit may be retried.
//!
//! A long value is *separated*: its tree keeps the first bytes, and a blob file the rest. Trees count their garbage in
//! *weight*, an estimate of an entry's bytes on disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::Engine;
use super::blob::{self, BlobWriter};
use super::tree::{TREES, tree_of};
use super::value::{BLOB_LEN_MIN, Value};
use crate::memtable::Memtable;
use crate::table::Table;
use crate::table::block::{BlockEntry, EntryKind};
use crate::table::file::Wait;
use crate::table::filter::KeyHash;
use crate::{HEAD_LEN, Keyspace, StoreError};

/// A flush looks up about this many of the short values that it replaces.
const SAMPLES: usize = 1_024;

pub(crate) struct EngineEdit<'a> {
    engine: &'a Engine,
    pub(super) blobs: BlobWriter<'a>,
    trees: [TreeEdit; TREES],
    /// The bytes that become garbage in each blob file.
    replaced_blobs: BTreeMap<u64, u64>,
    /// Blob files that nothing points to afterwards.
    pub(super) collected: Vec<u64>,
}

#[derive(Default)]
struct TreeEdit {
    writes: Vec<(Bytes, Option<Value>)>,
    /// The weights of the new values, and of those that become garbage.
    added: u64,
    replaced: u64,
}

impl Engine {
    /// Adds a memtable that has the commits before `next_commit`.
    pub(crate) fn flush(&self, memtable: &Memtable, next_commit: u64) -> Result<(), StoreError> {
        if self.next_commit.load(Ordering::Relaxed) == next_commit {
            // An earlier attempt has installed the tables, and failed only to save the manifest.
            return self.save();
        }
        let mut edit = EngineEdit::new(self);
        let has_blobs = self.catalog.lock().blobs.values().any(|file| file.live > 0);
        let stride = (memtable.len() / SAMPLES).max(1) as u64;
        // The sample begins at a pseudo-random offset, so that successive flushes sample different keys.
        let mut numbers = xxh3_64(&next_commit.to_le_bytes()) % stride..;
        for keyspace in Keyspace::ALL {
            for ((key, value), number) in memtable.after(keyspace, None).zip(&mut numbers) {
                let tree = tree_of(keyspace, key);
                let may_have = |hash| self.trees[tree].version().may_have(key, hash);
                if value.is_none() && !may_have(KeyHash::of(key)) {
                    // No table has a value for this removal to hide.
                    continue;
                }
                // Compactions recount the garbage in trees, so for that a sample is enough: one write in `stride`.
                // Nothing corrects the count for blob files, so a write is always looked up if it may replace a
                // separated value.
                if has_blobs && may_have(KeyHash::of_separated(key)) {
                    edit.count_garbage(tree, key, 1)?;
                } else if number % stride == 0 {
                    edit.count_garbage(tree, key, stride)?;
                }
                let value = value.as_ref().map(|value| edit.separate(tree, key, value)).transpose()?;
                edit.write(tree, key.clone(), value);
            }
        }
        edit.apply(Some(next_commit))
    }
}

impl<'a> EngineEdit<'a> {
    pub(super) fn new(engine: &'a Engine) -> Self {
        Self {
            engine,
            blobs: BlobWriter::new(&engine.blobs),
            trees: Default::default(),
            replaced_blobs: BTreeMap::new(),
            collected: Vec::new(),
        }
    }

    /// Looks up the value that a write replaces, and counts it as garbage `count` times, since it may be a sample.
    fn count_garbage(&mut self, tree: usize, key: &[u8], count: u64) -> Result<(), StoreError> {
        let engine = self.engine;
        match engine.read_with_retry(|| engine.trees[tree].get(key, Wait::ForDisk)) {
            Ok(Some(old)) => self.add_garbage(tree, key, &old, count),
            // Corruption is ignored, because this may be the write that repairs the entry.
            Ok(None) | Err(StoreError::Corrupt { .. }) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    pub(super) fn add_garbage(&mut self, tree: usize, key: &[u8], old: &Value, count: u64) {
        self.trees[tree].replaced += count * old.weight(key);
        if let Value::Separated { rest, .. } = old {
            *self.replaced_blobs.entry(rest.file).or_default() += blob::stored_len(key, *rest);
        }
    }

    fn separate(&mut self, tree: usize, key: &[u8], value: &Bytes) -> Result<Value, StoreError> {
        if value.len() < BLOB_LEN_MIN {
            return Ok(Value::Inline(value.clone()));
        }
        let rest = &value[HEAD_LEN..];
        let rest = self.blobs.append(tree, key, rest, xxh3_64(rest))?;
        Ok(Value::Separated { head: value.slice(..HEAD_LEN), rest })
    }

    /// Adds a write to the edit; `None` removes the key. An edit may write each key only once.
    pub(super) fn write(&mut self, tree: usize, key: Bytes, value: Option<Value>) {
        self.trees[tree].added += value.as_ref().map_or(0, |value| value.weight(&key));
        self.trees[tree].writes.push((key, value));
    }

    /// Writes the tables and blob files, installs them, and saves the manifest, which makes the change durable. A flush
    /// passes `next_commit`, the first commit that is still only in the WAL.
    pub(super) fn apply(self, next_commit: Option<u64>) -> Result<(), StoreError> {
        let Self { engine, blobs, mut trees, replaced_blobs, collected } = self;
        let tables = trees.iter_mut().enumerate().map(|(tree, edit)| edit.write_table(engine, tree));
        let tables: Vec<_> = tables.collect::<Result<_, _>>()?;
        let written = blobs.finish()?;

        let mut catalog = engine.catalog.lock();
        for ((tree, edit), table) in engine.trees.iter().zip(trees).zip(tables) {
            if next_commit.is_some() {
                tree.is_growing.store(table.is_some(), Ordering::Relaxed);
            }
            let Some(table) = table else { continue };
            table.file.keep(true);
            engine.debt.add(table.len);
            tree.push(table, edit.added, edit.replaced);
        }
        if let Some(next_commit) = next_commit {
            engine.next_commit.store(next_commit, Ordering::Release);
        }
        for (id, len) in replaced_blobs {
            catalog.blobs.entry(id).and_modify(|file| file.live = file.live.saturating_sub(len));
        }
        catalog.blobs.extend(written);
        catalog.blobs.retain(|id, _| !collected.contains(id));
        catalog.replaced_blobs.extend(collected);
        catalog.has_changed = true;
        drop(catalog);
        engine.save()
    }
}

impl TreeEdit {
    fn write_table(&mut self, engine: &Engine, tree: usize) -> Result<Option<Arc<Table>>, StoreError> {
        if self.writes.is_empty() {
            return Ok(None);
        }
        self.writes.sort_by(|(a, _), (b, _)| a.cmp(b));
        let mut table = engine.tables.create(tree)?;
        for (key, value) in std::mem::take(&mut self.writes) {
            let (kind, value) = value.as_ref().map_or((EntryKind::Removal, [][..].into()), Value::encode);
            table.add(BlockEntry { key: &key, kind, value: &value })?;
        }
        table.finish()
    }
}
