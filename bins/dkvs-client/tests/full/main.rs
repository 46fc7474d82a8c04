//! The second tier of the real client: the details and failures of the features whose stories are in `../cli`, and
//! tests with a real Redis or a terminal.

#[path = "../common/mod.rs"]
mod common;

mod redis;

mod redis_check;

mod redis_settings;

mod backup;
mod bulk;
mod bundles;
mod changes;
mod endings;
mod inspection;
mod kinds;
mod large_collections;
mod long_values;
mod operations;
mod registers;
mod restore;
mod streams;
#[cfg(target_os = "linux")]
mod terminal;
mod waiting;
