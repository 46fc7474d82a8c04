#![no_main]

#[path = "../checks/checked.rs"]
mod checked;
#[path = "../checks/collections.rs"]
mod collections;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| collections::check(bytes));
