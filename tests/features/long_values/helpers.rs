//! Three real servers for long values.

#![allow(dead_code, reason = "each tier uses only a part")]

use dkvs::ClientConfig;
use dkvs_tests::fleet::{Fleet, RunDirectory};
use dkvs_tests::processes::binary;
use dkvs_tests::{PATIENCE, SILENCE_MAX};

pub(crate) fn config() -> ClientConfig {
    ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() }
}

pub(crate) fn servers(directory: &RunDirectory, settings: &str) -> Fleet {
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 3, settings);
    fleet.start(&fleet.all());
    fleet
}

/// The number of the first server that a client asks for a key.
pub(crate) fn first_owner(fleet: &Fleet, key: &str) -> usize {
    let ring = fleet.ring();
    let owner = &ring.servers()[ring.owners_of_key(key.as_bytes(), 1)[0]].name;
    fleet.all().into_iter().find(|&server| fleet.owner(server) == owner.ring_text()).unwrap()
}
