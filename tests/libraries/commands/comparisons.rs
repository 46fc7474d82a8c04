//! A comparison of two versions of a bundle finds the wanted keys that differ, and reads little else.

use std::collections::BTreeSet;
use std::sync::Arc;

use dkvs_commands::transaction::{AttemptPages, BundleComparer, FetchedPages, key_order};
use dkvs_commands::tree::PageLimits;
use dkvs_core::register::Value;
use dkvs_proto::page::PageIds;
use proptest::prelude::*;
use proptest::sample::select;

use super::bundles::{Database, run};

fn job(number: usize) -> String {
    format!("job:{number}")
}

fn orders(numbers: impl IntoIterator<Item = usize>) -> BTreeSet<u64> {
    numbers.into_iter().map(|number| key_order(job(number).as_bytes())).collect()
}

/// What has changed since `before`, and how many pages that has taken.
fn compare(
    comparer: &mut BundleComparer,
    before: Option<&Value>,
    database: &Database,
    wanted: &BTreeSet<u64>,
) -> (Option<BTreeSet<u64>>, usize) {
    let is_wanted = |orders| wanted.range(orders).next().is_some();
    let mut fetched = FetchedPages::default();
    loop {
        let pages = AttemptPages::new(fetched.clone(), None, PageIds::default(), PageLimits::default())
            .with_logs(database.logs.clone(), 0);
        match comparer.changed_keys(before, database.owner.value.as_ref(), is_wanted, &pages) {
            Ok(changed) => return (changed, fetched.pages.len()),
            Err(miss) => Arc::make_mut(&mut fetched.pages)
                .extend(miss.ids.into_iter().map(|id| (id, database.owner.pages[&id].clone()))),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_comparison_finds_the_wanted_keys_that_were_written_or_deleted_and_without_a_log_no_others(
        batches in prop::collection::vec(prop::collection::btree_map(0..40_usize, any::<bool>(), 0..20), 20),
        wanted in prop::collection::btree_set(0..40_usize, 1..30),
        entries_max in 2..6_usize,
        lap_len in select(vec![0, 2_000, 20_000]),
    ) {
        let mut database = Database::default();
        database.owner.limits = PageLimits { entries_max, lap_len, ..PageLimits::default() };
        let mut comparer = BundleComparer::default();
        let mut present = BTreeSet::new();
        let wanted = orders(wanted);
        for batch in batches {
            let before = database.owner.value.clone();
            let is_flushed = batch.len() < 3;
            database.batch(|bundle| {
                if is_flushed {
                    bundle.flush();
                }
                for (number, is_set) in &batch {
                    run(bundle, &job(*number), if *is_set { "SET v EX 9" } else { "DEL" });
                }
            });
            let mut written = Vec::new();
            if is_flushed {
                written.extend(std::mem::take(&mut present));
            }
            for (number, is_set) in batch {
                if present.remove(&number) || is_set {
                    written.push(number);
                }
                present.extend(is_set.then_some(number));
            }
            let (changed, _) = compare(&mut comparer, before.as_ref(), &database, &wanted);
            let (changed, written) = (changed.unwrap(), &orders(written) & &wanted);
            prop_assert!(changed.is_superset(&written) && changed.is_subset(&wanted));
            prop_assert!(lap_len > 0 || changed == written);
        }
    }
}

#[test]
fn a_comparison_reads_the_paths_of_the_changes_and_gives_up_on_too_many() {
    let mut database = Database::default();
    let mut comparer = BundleComparer::default();
    let long_value = format!("SET {:0900}", 0);
    database.fill(2_500, &long_value);
    let all = orders(0..2_500);
    assert_eq!(compare(&mut comparer, None, &database, &all).0, None);

    let mut reads_after_change = |wanted: &BTreeSet<u64>| {
        let before = database.owner.value.clone();
        database.batch(|bundle| run(bundle, "job:7", &long_value));
        let (changed, reads) = compare(&mut comparer, before.as_ref(), &database, wanted);
        assert_eq!(changed, Some(&orders([7]) & wanted));
        reads
    };
    // The tree has four levels. The first comparison keeps the pages that the second needs as its old ones.
    assert_eq!([reads_after_change(&all), reads_after_change(&all)], [8, 4]);
    assert!(reads_after_change(&orders([1_500])) < 4);
}
