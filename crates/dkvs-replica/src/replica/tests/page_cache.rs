//! Cache misses that need no wait.

use super::*;

/// A replica that has [`KEY`] on its disk, and not in its cache.
async fn restarted(disk: &Disk, table_bytes_max: usize) -> Life {
    open(disk).await.has_put(1, Body::Value("stored".into())).await;
    open_with(disk, |config| config.table_bytes_max = table_bytes_max).await
}

#[test]
fn a_miss_is_answered_at_once_only_from_the_page_cache() {
    play(async {
        let disk = Disk::new(1);
        let life = restarted(&disk, 1 << 20).await;
        assert!(life.committed_now(&KEY).is_none() && !life.load_now([&KEY]));
        disk.lock().page_cache_hits = 1.0;
        assert!(life.committed_now(&KEY).unwrap().is_live());
        assert!(life.load_now([&KEY, &"absent".into()]) && life.committed(b"absent").is_nothing());
    });
}

#[test]
fn keys_that_evict_each_other_do_not_count_as_loaded() {
    play(async {
        let disk = Disk::new(1);
        let life = restarted(&disk, 400).await;
        disk.lock().page_cache_hits = 1.0;
        assert!(!life.load_now([&KEY, &"other".into()]));
        assert!(life.load_now([&KEY]));
    });
}

#[test]
fn a_corrupt_record_and_one_that_is_being_read_take_the_slow_path() {
    play(async {
        let disk = Disk::new(1);
        let life = restarted(&disk, 1 << 20).await;
        disk.lock().script.held_reads = Some(Keyspace::Records);
        let other = Bytes::from("other");
        tokio::time::timeout(A_WHILE, life.load(&other)).await.unwrap_err();
        disk.lock().script.held_reads = None;
        disk.lock().page_cache_hits = 1.0;
        assert!(!life.load_now([&other]));

        assert!(flip_record(&disk, &KEY) && life.committed_now(&KEY).is_none());
        assert!(life.fetch(&KEY).await.unwrap().is_incomplete());
    });
}
