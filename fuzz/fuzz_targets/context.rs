#![no_main]

#[path = "../checks/context.rs"]
mod context;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| context::check(bytes));
