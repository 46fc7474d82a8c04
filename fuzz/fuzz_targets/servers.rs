#![no_main]

#[path = "../checks/servers.rs"]
mod servers;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| servers::check(bytes));
