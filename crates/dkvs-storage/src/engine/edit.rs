//! Changes what the engine holds, so that a crash at any point loses nothing and leaks nothing.
//!
//! An edit spans blob files, several trees and the manifest, and only each of these is written atomically:
//!
//! 1. Write the new blob files. After a crash they are not listed, and are removed.
//! 2. Write the manifest. It lists them as garbage, and the replaced entries too.
//! 3. Add a table to each tree. After a crash some trees have it. The WAL, or the old blob file, still has it all.
//! 4. Write the manifest. The new files are live, the WAL begins later, and collected files are not listed.
//! 5. Delete the collected files.
//!
//! So a crash can only overstate garbage. An edit that has failed may be made again.

use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::Engine;
use super::blob::{self, BlobWriter};
use super::manifest::{BlobFile, Manifest};
use super::tree::{self, TREES, tree_of};
use super::value::{BLOB_LEN_MIN, Value};
use crate::memtable::Memtable;
use crate::{HEAD_LEN, Keyspace, StoreError};

/// A flush looks up about this many of the entries that its short values replace, if no blob file is in use.
const SAMPLES: usize = 2_048;

pub(crate) struct Edit<'a> {
    engine: &'a Engine,
    pub(super) blobs: BlobWriter<'a>,
    writes: [Vec<(Bytes, Option<Value>)>; TREES],
    /// The bytes that become garbage, in each tree and in blob files.
    replaced: [u64; TREES],
    replaced_blobs: BTreeMap<u64, u64>,
    /// Blob files that nothing points to afterwards.
    pub(super) collected: Vec<u64>,
}

impl Engine {
    /// Adds a memtable that has the commits before `next_commit`.
    pub(crate) fn flush(
        &self,
        manifest: &mut Manifest,
        memtable: &Memtable,
        next_commit: u64,
    ) -> Result<(), StoreError> {
        let mut edit = Edit::new(self);
        // Compactions count the garbage in trees anew, so an estimate will do. Nothing corrects that of blob files.
        let has_blobs = manifest.blobs.values().any(|file| file.live > 0);
        let stride = if has_blobs { 1 } else { (memtable.len() / SAMPLES).max(1) as u64 };
        for keyspace in Keyspace::ALL {
            for (number, (key, value)) in
                (xxh3_64(&next_commit.to_le_bytes()) % stride..).zip(memtable.after(keyspace, None))
            {
                let tree = tree_of(keyspace, key);
                match value {
                    Some(value) if stride > 1 && value.len() < BLOB_LEN_MIN => {
                        let weight = if number % stride == 0 { stride } else { 0 };
                        edit.write_sampled(tree, key, value, weight)?;
                    }
                    value => edit.write(tree, key, value.as_ref())?,
                }
            }
        }
        edit.apply(manifest, next_commit)
    }

    /// Writes the manifest if a major compaction has counted live bytes anew.
    pub(crate) fn save_sizes(&self, manifest: &mut Manifest) -> Result<(), StoreError> {
        let trees = self.live_bytes();
        if trees == manifest.trees {
            return Ok(());
        }
        manifest.trees = trees;
        manifest.write(&self.dir)
    }

    fn live_bytes(&self) -> [Option<u64>; TREES] {
        std::array::from_fn(|tree| self.trees[tree].live_bytes())
    }
}

impl<'a> Edit<'a> {
    pub(super) fn new(engine: &'a Engine) -> Self {
        Self {
            engine,
            blobs: BlobWriter::new(&engine.blobs),
            writes: Default::default(),
            replaced: [0; TREES],
            replaced_blobs: BTreeMap::new(),
            collected: Vec::new(),
        }
    }

    fn write(&mut self, tree: usize, key: &Bytes, value: Option<&Bytes>) -> Result<(), StoreError> {
        let old = match self.engine.trees[tree].get(key) {
            Ok(None) if value.is_none() => return Ok(()),
            Ok(old) => old,
            // This may be the write that repairs the entry.
            Err(StoreError::Corrupt { .. }) => None,
            Err(error) => return Err(error),
        };
        let new = value.map(|value| self.separate(tree, key, value)).transpose()?;
        self.replace(tree, key.clone(), old.as_ref(), new);
        Ok(())
    }

    /// Writes a short value. The entry that it replaces stands for `weight` entries, and is not looked up for 0.
    fn write_sampled(
        &mut self,
        tree: usize,
        key: &Bytes,
        value: &Bytes,
        weight: u64,
    ) -> Result<(), StoreError> {
        if weight > 0 {
            match self.engine.trees[tree].get(key) {
                Ok(Some(old)) => self.replaced[tree] += weight * tree::share(key, Some(&old)),
                Ok(None) | Err(StoreError::Corrupt { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        self.replace(tree, key.clone(), None, Some(Value::inline(value.clone())));
        Ok(())
    }

    fn separate(&mut self, tree: usize, key: &[u8], value: &Bytes) -> Result<Value, StoreError> {
        if value.len() < BLOB_LEN_MIN {
            return Ok(Value::inline(value.clone()));
        }
        let rest = &value[HEAD_LEN..];
        Ok(Value {
            head: value.slice(..HEAD_LEN),
            rest: Some(self.blobs.append(tree, key, rest, xxh3_64(rest))?),
        })
    }

    /// Puts `new` in the place of `old`. An edit has each key once.
    pub(super) fn replace(&mut self, tree: usize, key: Bytes, old: Option<&Value>, new: Option<Value>) {
        if let Some(old) = old {
            self.replaced[tree] += tree::share(&key, Some(old));
            if let Some(pointer) = old.rest {
                *self.replaced_blobs.entry(pointer.file).or_default() += blob::share(&key, pointer);
            }
        }
        self.writes[tree].push((key, new));
    }

    pub(super) fn apply(self, manifest: &mut Manifest, next_commit: u64) -> Result<(), StoreError> {
        let Self { engine, blobs, mut writes, replaced, replaced_blobs, collected } = self;
        let touched: Vec<usize> = (0..TREES).filter(|&tree| !writes[tree].is_empty()).collect();
        touched.iter().try_for_each(|&tree| engine.trees[tree].create())?;
        let written = blobs.finish()?;

        if !touched.is_empty() {
            manifest.blobs.extend(written.iter().map(|(&id, &file)| (id, BlobFile { live: 0, ..file })));
            for (id, len) in replaced_blobs {
                manifest.blobs.entry(id).and_modify(|file| file.live = file.live.saturating_sub(len));
            }
            let live = engine.live_bytes();
            manifest.trees = std::array::from_fn(|tree| Some(live[tree]?.saturating_sub(replaced[tree])));
            manifest.write(&engine.dir)?;
        }
        for tree in touched {
            writes[tree].sort_by(|(a, _), (b, _)| a.cmp(b));
            engine.trees[tree].ingest(&writes[tree], replaced[tree])?;
        }

        let mut done = Manifest { next_commit, trees: engine.live_bytes(), blobs: manifest.blobs.clone() };
        done.blobs.extend(written);
        done.blobs.retain(|id, _| !collected.contains(id));
        done.write(&engine.dir)?;
        *manifest = done;
        engine.blob_bytes.store(manifest.blobs.values().map(|file| file.len).sum(), Ordering::Relaxed);

        // Readers that begin after this find no pointer into these files.
        if !collected.is_empty() {
            drop(engine.pointers.write().unwrap_or_else(PoisonError::into_inner));
        }
        collected.into_iter().try_for_each(|id| engine.blobs.remove(id))
    }
}
