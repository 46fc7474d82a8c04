use std::fs;
use std::panic::catch_unwind;
use std::path::Path;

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

#[test]
fn the_corpora_of_the_stores_files_pass() {
    let replay = |target: &str, check: fn(&[u8])| {
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus").join(target);
        let inputs: Vec<_> = fs::read_dir(corpus).unwrap().map(|entry| entry.unwrap().path()).collect();
        assert!(!inputs.is_empty(), "{target} has no corpus");
        for input in inputs {
            let bytes = fs::read(&input).unwrap();
            assert!(catch_unwind(|| check(&bytes)).is_ok(), "{} fails", input.display());
        }
    };
    replay("table", table);
    replay("blob_file", blob_file);
    replay("manifest", manifest);
    replay("wal", wal);
}
