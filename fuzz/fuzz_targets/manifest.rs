//! The storage engine's manifest, in a store that opens the files that it lists.

#![no_main]

mod capped;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| dkvs_storage::fuzzing::manifest(bytes));
