use super::*;

#[test]
fn the_sample_has_all_its_values_before_and_after_the_workers_run() {
    let found = exercise(&Sample::new());
    assert_eq!(found.len(), 2 * sample::keys().count());
    assert!(found.iter().all(|((_, key), value)| *value == sample::value_of(key)));
}

#[test]
fn a_manifest_with_any_number_at_its_maximum_gives_no_wrong_value() {
    let dir = Sample::new().dir;
    let written = dir.fs.read(&dir.join(crate::engine::manifest::NAME)).unwrap();
    for at in (0..written.len()).step_by(8) {
        let mut bytes = written.clone();
        bytes[at..at + 8].fill(0xff);
        manifest(&bytes);
    }
}
