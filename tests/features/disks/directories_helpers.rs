//! A real server, and the files of its data directory.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::fs;
use std::path::Path;

use dkvs::{Client, ClientConfig};
use dkvs_tests::fleet::{Fleet, RunDirectory};
use dkvs_tests::processes::binary;
use dkvs_tests::{PATIENCE, SILENCE_MAX};

pub(crate) const MIB: u64 = 1 << 20;

pub(crate) async fn server(test: &str, settings: &str) -> (RunDirectory, Fleet, Client) {
    let directory = RunDirectory::new(test, 0);
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 1, settings);
    fleet.start(&[0]);
    let config = ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() };
    let client = fleet.client(config).await;
    (directory, fleet, client)
}

/// A directory and everything below it.
pub(crate) fn tree(path: &Path) -> Vec<fs::Metadata> {
    let below = fs::read_dir(path).into_iter().flatten().flatten().flat_map(|entry| tree(&entry.path()));
    below.chain(path.metadata()).collect()
}
