//! A blob file of the storage engine, in a store that reads it and collects its garbage.

#![no_main]

mod capped;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| dkvs_storage::fuzzing::blob_file(bytes));
