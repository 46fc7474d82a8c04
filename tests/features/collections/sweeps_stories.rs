//! Sweeps of a large collection that changes all the time.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dkvs::register::Collection;
use dkvs_cluster::ServerConfig;
use dkvs_commands::Command;
use dkvs_commands::tree::PageLimits;
use dkvs_metrics::{Source, Value};
use dkvs_proto::page::Page;
use dkvs_storage::Keyspace;
use tokio::time::sleep;

use crate::helpers::redis_stage::Redis;
use crate::helpers::register_stage::play;
use crate::helpers::stage::{LONG, Stage, layout, play_with};

/// Such pages give a sweep four marks for each level.
const TINY: PageLimits = PageLimits {
    flat_len_max: 0,
    entries_max: 2,
    collection_len_max: 1 << 30,
    sweeps_always: true,
    lap_len: 0,
};

/// Counts the stored pages, each of which must have all its children.
pub(crate) fn count_whole_pages(stage: &Stage, server: char) -> usize {
    let entries = stage.disk(server).entries(Keyspace::Pages);
    let pages = Vec::from_iter(entries.into_iter().map(|(_, bytes)| Page::read(bytes).unwrap()));
    let ids: BTreeSet<_> = pages.iter().map(Page::id).collect();
    assert!(pages.iter().flat_map(Page::children).all(|child| ids.contains(&child.id)));
    pages.len()
}

#[test]
fn sweeps_that_follow_each_other_overlook_no_page() {
    play(layout(3, "ABC"), async |stage, client| {
        let register = client.register(1, "k");
        let element = |number: usize| Bytes::from(format!("{number:0900}"));
        register.set_collection(&Collection::List((0..20).map(element).collect())).await.unwrap();
        for number in 0..400 {
            let words = [(number % 20).to_string().into(), element(20 + number)];
            register.driver().run(&Command::parse(b"LSET", &words).unwrap()).await.unwrap();
            sleep(Duration::from_millis(50)).await;
            if number % 20 == 0 {
                // Each change replaces two pages, which may stay for two sweeps of up to three seconds.
                let count = count_whole_pages(stage, 'A');
                assert!(count <= 21 + 2 * 120, "{count} pages after {number} changes");
            }
        }
    });
}

#[test]
#[ignore = "second tier"]
fn a_sweep_with_few_marks_keeps_exactly_the_tree_of_a_bundle_that_changes_meanwhile() {
    let tiny_pages = |config: &mut ServerConfig| config.page_limits = TINY;
    play_with(layout(3, "ABC"), tiny_pages, async |stage| {
        let mut redis = Redis::with_page_limits(&stage.register_client(), TINY).await;
        assert_eq!(redis.ask("SELECT 16").await, "+OK");
        for number in 0..240 {
            let pushed = redis.ask(&format!("RPUSH list:{} a b c", number * 7 % 40)).await;
            assert_eq!(pushed, format!(":{}", number / 40 * 3 + 3));
            sleep(Duration::from_millis(50)).await;
            if number % 20 == 0 {
                count_whole_pages(stage, 'A');
            }
        }
        sleep(LONG).await;
        for server in "ABC".chars() {
            let pages = stage.disk(server).entries(Keyspace::Pages);
            let links: usize =
                pages.into_iter().map(|(_, page)| Page::read(page).unwrap().children().count()).sum();
            assert!(links > 40 * 9);
            assert_eq!(count_whole_pages(stage, server), links + 1, "one tree has one page more than links");
        }
        // A page that was deleted by mistake would have been pulled again.
        let metrics = stage.server('A').metrics().metrics();
        let pulled = metrics.iter().find(|metric| metric.name == "collection_pulled_bytes").unwrap();
        assert!(matches!(pulled.value, Value::Counter(0.0)), "{pulled:?}");
    });
}

/// The pages of a list, and the reads of the disk with which the sweeps follow one change of it.
async fn pages_and_reads(stage: &Stage, limits: PageLimits, len: usize) -> (usize, usize) {
    let mut redis = Redis::with_page_limits(&stage.register_client(), limits).await;
    assert_eq!(redis.ask("SELECT 16").await, "+OK");
    assert_eq!(redis.ask(&format!("RPUSH list{}", " a".repeat(len))).await, format!(":{len}"));
    sleep(LONG).await;
    let pages = count_whole_pages(stage, 'A');
    let reads_before = stage.disk('A').page_reads();
    assert_eq!(redis.ask("LSET list 0 b").await, "+OK");
    sleep(LONG).await;
    assert_eq!(count_whole_pages(stage, 'A'), pages, "the replaced pages are swept");
    (pages, stage.disk('A').page_reads() - reads_before)
}

/// The simulator's deadline for sweeps rests on the bound for tiny pages.
#[test]
fn a_sweep_reads_the_disk_seldom() {
    const ENOUGH_MARKS: PageLimits = PageLimits { entries_max: 16, ..TINY };
    let few_marks = |config: &mut ServerConfig| config.page_limits = TINY;
    play_with(layout(3, "ABC"), few_marks, async |stage| {
        let (pages, reads) = pages_and_reads(stage, TINY, 200).await;
        assert!((1..=2 * pages).contains(&reads), "{reads} reads for {pages} pages");
    });
    let enough_marks = |config: &mut ServerConfig| config.page_limits = ENOUGH_MARKS;
    play_with(layout(3, "ABC"), enough_marks, async |stage| {
        let (pages, reads) = pages_and_reads(stage, ENOUGH_MARKS, 3_000).await;
        assert!((1..=pages / 5).contains(&reads), "{reads} reads for {pages} pages");
    });
}
