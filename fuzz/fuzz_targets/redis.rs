#![no_main]

#[path = "../checks/redis.rs"]
mod redis;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| redis::check(bytes));
