use super::*;

#[test]
fn the_sample_has_all_its_values_before_and_after_the_workers_run() {
    let found = exercise(&Sample::new());
    assert_eq!(found.len(), 2 * sample::keys().count());
    assert!(found.iter().all(|((_, key), value)| *value == sample::value_of(key)));
}
