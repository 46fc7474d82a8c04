#![no_main]

#[path = "../checks/checked.rs"]
mod checked;
#[path = "../checks/command.rs"]
mod command;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| command::check(bytes));
