//! What was synced is there after a start, or the store does not open. What was not synced may be torn in any way, and
//! the store opens with the whole batches before the tear.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use bytes::Bytes;
use dkvs_storage::{Batch, Durability, Keyspace, Store, StoreError};
use tempfile::TempDir;

use crate::storage::kit::{Content, content, copy, temporary, try_open};

const LOG: &str = "log/1.log";
const MARK: &str = "log/SYNCED";
const PAGE_LEN: usize = 4_096;

/// A store with all its batches in the log. Each batch writes to two keyspaces.
struct Written {
    dir: TempDir,
    log: Vec<u8>,
    /// The state after each batch. The first step is the empty store.
    steps: Vec<Step>,
}

struct Step {
    end: usize,
    mark: Vec<u8>,
    content: Content,
}

impl Step {
    fn of(dir: &Path, content: &Content) -> Self {
        let (end, mark) = (without_zeros(dir).len(), fs::read(dir.join(MARK)).unwrap());
        Self { end, mark, content: content.clone() }
    }
}

/// The log, without the zeros that are written ahead of commits.
fn without_zeros(dir: &Path) -> Vec<u8> {
    let mut log = fs::read(dir.join(LOG)).unwrap();
    log.truncate(log.iter().rposition(|&byte| byte != 0).unwrap() + 1);
    log
}

impl Written {
    async fn new(value_lens: &[usize]) -> Self {
        let dir = temporary();
        let (store, mut content) = (try_open(dir.path()).unwrap(), Content::new());
        let mut steps = vec![Step::of(dir.path(), &content)];
        for (i, &len) in value_lens.iter().enumerate() {
            let mut batch = Batch::new();
            for keyspace in [Keyspace::Records, Keyspace::Meta] {
                let (key, value) = (Bytes::from(format!("key {i}")), Bytes::from(vec![b'v'; len]));
                batch.put(keyspace, key.clone(), value.clone());
                content.insert((keyspace, key), value);
            }
            store.commit(batch, Durability::Fsync).await.unwrap();
            steps.push(Step::of(dir.path(), &content));
        }
        store.close().await.unwrap();
        Self { log: without_zeros(dir.path()), dir, steps }
    }

    /// Copies the store, but with this log, of which so many batches were synced.
    fn with_log(&self, log: &[u8], synced: usize) -> TempDir {
        let copied = copy(self.dir.path());
        fs::write(copied.path().join(LOG), log).unwrap();
        fs::write(copied.path().join(MARK), &self.steps[synced].mark).unwrap();
        copied
    }

    /// Checks a log that differs from the written one, once for each number of batches that may have been synced.
    async fn check(&self, log: &[u8], what: &str) {
        let same = log.iter().zip(&self.log).take_while(|(a, b)| a == b).count();
        let whole = self.steps.iter().rposition(|step| step.end <= same).unwrap_or(0);
        for synced in 0..self.steps.len() {
            let (copied, what) = (self.with_log(log, synced), format!("{what}, {synced} batches synced"));
            if synced <= whole {
                expect(copied.path(), self.steps[whole].content.clone(), &what).await;
                continue;
            }
            match try_open(copied.path()) {
                Err(StoreError::Corrupt { path, .. }) => assert!(path.ends_with(LOG), "{what}: {path:?}"),
                other => panic!("{what}: {other:?}"),
            }
            assert!(
                fs::read(copied.path().join(LOG)).unwrap() == log,
                "{what}: a refused log is not changed"
            );
        }
    }
}

/// Checks that the store opens with this content. It must also take another batch, and keep it.
async fn expect(dir: &Path, mut expected: Content, what: &str) {
    let store = try_open(dir).unwrap_or_else(|error| panic!("{what}: {error}"));
    assert!(content(&store) == expected, "{what}: not what the whole batches wrote");
    let mut batch = Batch::new();
    batch.put(Keyspace::Records, "more", "value");
    store.commit(batch, Durability::Fsync).await.unwrap();
    store.close().await.unwrap();

    expected.insert((Keyspace::Records, "more".into()), "value".into());
    let store = try_open(dir).unwrap_or_else(|error| panic!("{what}, again: {error}"));
    assert!(content(&store) == expected, "{what}: not what was written after it");
}

#[tokio::test]
#[ignore = "second tier"]
async fn a_short_log_is_torn_only_beyond_its_last_sync() {
    let written = Written::new(&[9, 3]).await;
    for len in 0..=written.log.len() {
        let mut log = written.log[..len].to_vec();
        written.check(&log, &format!("{len} bytes")).await;
        // A power cut may leave zeros at the end.
        log.resize(PAGE_LEN, 0);
        written.check(&log, &format!("{len} bytes and zeros")).await;
    }
}

#[tokio::test]
async fn a_page_of_zeros_is_torn_only_beyond_the_last_sync() {
    let written = Written::new(&[30, 3 * PAGE_LEN, 200, PAGE_LEN, 30]).await;
    for page in (0..written.log.len()).step_by(PAGE_LEN) {
        let mut log = written.log.clone();
        log[page..].iter_mut().take(PAGE_LEN).for_each(|byte| *byte = 0);
        written.check(&log, &format!("without the page at {page}")).await;
    }
}

#[tokio::test]
async fn a_flipped_bit_is_torn_only_beyond_the_last_sync() {
    let written = Written::new(&[9, 3]).await;
    for at in 0..written.log.len() {
        let mut log = written.log.clone();
        log[at] ^= 0x80;
        written.check(&log, &format!("byte {at}")).await;
    }
}

/// A power cut may also lose the end of a full segment, and keep the next one.
#[tokio::test]
async fn a_segment_behind_a_torn_one_is_dropped_unless_it_was_synced() {
    let written = Written::new(&[30, 30, 30]).await;
    let (header, middle) = (written.steps[0].end, written.steps[2].end);
    let with_both = |first_len: usize, synced| {
        let copied = written.with_log(&written.log[..first_len], synced);
        fs::write(copied.path().join("log/3.log"), [&written.log[..header], &written.log[middle..]].concat())
            .unwrap();
        copied
    };
    for synced in [1, 3] {
        expect(with_both(middle, synced).path(), written.steps[3].content.clone(), "nothing is torn").await;
    }
    expect(with_both(middle - 1, 1).path(), written.steps[1].content.clone(), "the first is torn").await;
    let error = try_open(with_both(middle - 1, 3).path()).unwrap_err().to_string();
    assert!(error.contains(LOG) && error.contains("commits 2 to 3 were synced"), "{error}");
}

/// After a failed sync these commits are in the page cache only, and no further sync of their file would write them.
#[tokio::test]
async fn commits_that_no_sync_has_confirmed_are_written_to_a_new_file() {
    let written = Written::new(&[30, 30]).await;
    for (synced, is_new) in [(1, true), (2, false)] {
        let copied = written.with_log(&written.log, synced);
        let before = fs::File::open(copied.path().join(LOG)).unwrap();
        expect(copied.path(), written.steps[2].content.clone(), "all is there").await;
        assert_eq!(before.metadata().unwrap().nlink() == 0, is_new, "{synced} batches synced");
    }
}

#[tokio::test]
async fn short_synced_commits_overwrite_zeros_and_a_start_goes_on_behind_the_last_one() {
    let written = Written::new(&[30, 3 * PAGE_LEN, 30]).await;
    let len = |dir: &Path| fs::metadata(dir.join(LOG)).unwrap().len();
    let first_only = Written::new(&[30]).await;
    assert_eq!(len(written.dir.path()), len(first_only.dir.path()), "later syncs change no length");
    assert!(len(written.dir.path()) > written.log.len() as u64);
    expect(written.dir.path(), written.steps[3].content.clone(), "with its zeros").await;
}
