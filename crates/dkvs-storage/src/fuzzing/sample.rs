//! A small store on a simulated file system, whose files a fuzz target replaces.
//!
//! The store has four tables in one tree, which makes a merge due, and a blob file for each. Its WAL has one commit.
//! The fuzzer's corpus names these files by their numbers and lengths.

use std::sync::LazyLock;

use bytes::Bytes;

use crate::engine::BLOBS_DIR;
use crate::engine::manifest::{self, Manifest};
use crate::engine::tree::trees_of;
use crate::engine::value::BLOB_LEN_MIN;
use crate::engine::{Engine, tables};
use crate::file_system::simulated::{Disk, SimulatedFileSystem};
use crate::files::{self, Dir};
use crate::memtable::Memtable;
use crate::wal::mark::SyncMark;
use crate::wal::{self, Segment, frame};
use crate::workers::Workers;
use crate::{Batch, DiskConfig, Keyspace, StoreError, disk_store};

pub(super) const KEYSPACE: Keyspace = Keyspace::Meta;

/// The newest table and blob file.
pub(super) const TABLE_ID: u64 = FLUSHES;
const BLOB_ID: u64 = FLUSHES;

const FLUSHES: u64 = 4;

/// The number of the commit in the WAL. Each earlier commit was flushed by itself.
const LAST_COMMIT: u64 = FLUSHES + 1;

const STORE: &str = "/store";

static DISK: LazyLock<Disk> = LazyLock::new(|| {
    let fs = SimulatedFileSystem::new(Disk::empty());
    build(&fs.dir(STORE)).expect("a simulated disk does not fail by itself");
    fs.disk()
});

pub(super) struct Sample {
    pub(super) dir: Dir,
}

impl Sample {
    pub(super) fn new() -> Self {
        Self { dir: SimulatedFileSystem::new(DISK.clone()).dir(STORE) }
    }

    pub(super) fn recover(&self) -> Result<Workers, StoreError> {
        Workers::recover(&self.dir, &*disk_store::claim(&self.dir)?, &DiskConfig::default())
    }

    pub(super) fn replace_table(&self, bytes: &[u8]) {
        self.replace(&format!("{}/{TABLE_ID}.{}", tables::DIR, KEYSPACE.name()), bytes);
        let tree = trees_of(KEYSPACE).start;
        self.edit_manifest(|manifest| manifest.trees[tree].tables[0].len = bytes.len() as u64);
    }

    pub(super) fn replace_blob_file(&self, bytes: &[u8]) {
        self.replace(&format!("{BLOBS_DIR}/{BLOB_ID}.blob"), bytes);
        self.edit_manifest(|manifest| manifest.blobs.entry(BLOB_ID).or_default().len = bytes.len() as u64);
    }

    pub(super) fn replace_manifest(&self, bytes: &[u8]) {
        self.replace(manifest::NAME, bytes);
    }

    pub(super) fn replace_wal(&self, synced_commits: u64, segment: &[u8]) {
        self.replace(&format!("{}/{LAST_COMMIT}.log", wal::DIR), segment);
        let mark = SyncMark::create(&self.dir.subdir(wal::DIR), LAST_COMMIT + synced_commits);
        mark.expect("the sample has a WAL");
    }

    fn edit_manifest(&self, edit: impl FnOnce(&mut Manifest)) {
        let mut manifest = Manifest::read(&self.dir).expect("the sample has a manifest");
        edit(&mut manifest);
        manifest.write(&self.dir).expect("the sample has a directory");
    }

    fn replace(&self, name: &str, bytes: &[u8]) {
        files::replace(&*self.dir.fs, &self.dir.join(name), bytes)
            .expect("the sample has the file's directory");
    }
}

pub(super) fn keys() -> impl Iterator<Item = Bytes> {
    (b'a'..=b'f').map(|letter| vec![letter].into())
}

/// The value that every write of a key has. The values of `a`, `c` and `e` are long.
pub(super) fn value_of(key: &[u8]) -> Bytes {
    let is_long = key.first().is_some_and(|letter| letter % 2 == 1);
    key.repeat(if is_long { BLOB_LEN_MIN } else { 3 }).into()
}

fn build(dir: &Dir) -> Result<(), Box<dyn std::error::Error>> {
    disk_store::claim(dir)?;
    let engine = Engine::open(dir, Manifest::read(dir)?, 0)?;
    for commit in 1..LAST_COMMIT {
        engine.flush(&Memtable::from_iter([batch(commit)]), commit + 1)?;
    }
    let segment = Segment::create(&dir.subdir(wal::DIR), LAST_COMMIT)?;
    Ok(segment.append(&mut frame::encode(&batch(LAST_COMMIT), &mut Vec::new())?)?)
}

/// The batch of a commit: three keys, of which two are also in the batch before. The last batch begins again at `a`.
fn batch(commit: u64) -> Batch {
    let mut batch = Batch::new();
    let first = (commit - 1) % FLUSHES;
    for (_, key) in (0..).zip(keys()).filter(|(number, _)| (first..first + 3).contains(number)) {
        batch.put(KEYSPACE, key.clone(), value_of(&key));
    }
    batch
}
