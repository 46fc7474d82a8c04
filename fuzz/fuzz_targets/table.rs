//! A table of the storage engine, in a store that reads and merges it.

#![no_main]

mod capped;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| dkvs_storage::fuzzing::table(bytes));
