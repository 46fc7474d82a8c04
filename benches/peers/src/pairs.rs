//! Pipelines in which every second command has to wait for the one before it, because both have the same key.

use std::net::SocketAddrV4;
use std::time::Duration;

use anyhow::Result;

use crate::callers::{self, Pipeline};
use crate::load::{ATOMIC_DB, Data, PAIRS_PIPELINE, REDIS_CLIENTS, Sample};
use crate::resp::{command, get, set};

/// `INCR` and `EXPIRE` in [`ATOMIC_DB`], and else `SET` and `GET`. Each command counts as an operation.
pub(crate) fn run(db: u8, server: SocketAddrV4, data: Data, time: Duration) -> Result<Sample> {
    let value = vec![b'v'; data.value_len];
    let pair = move || {
        let key = rand::random_range(0..data.keys);
        if db == ATOMIC_DB {
            let counter = format!("pair:{key}").into_bytes();
            [command(&[b"INCR", &counter]), command(&[b"EXPIRE", &counter, b"3600"])]
        } else {
            [set(key, &value), get(key)]
        }
    };
    let request = move |_, _| Vec::from_iter((0..PAIRS_PIPELINE / 2).flat_map(|_| pair())).concat();
    callers::run_pipelines(db, &[server], REDIS_CLIENTS, Pipeline::of(PAIRS_PIPELINE), time, request)
        .map(|tally| tally.sample())
}
