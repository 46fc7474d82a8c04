//! Each part of a run has a seed of its own.

use std::collections::BTreeSet;

use dkvs_sim::seed::derive;

#[test]
fn parts_of_one_run_and_runs_of_one_part_differ() {
    let seeds: BTreeSet<u64> = (0..100)
        .flat_map(|seed| ["disk", "clock"].map(|name| (seed, name)))
        .flat_map(|(seed, name)| (0..10).map(move |number| derive(seed, name, number)))
        .collect();
    assert_eq!(seeds.len(), 2_000);
}
