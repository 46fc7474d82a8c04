//! A segment of the WAL, in a store that recovers and flushes it.

#![no_main]

mod capped;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| dkvs_storage::fuzzing::wal(bytes));
