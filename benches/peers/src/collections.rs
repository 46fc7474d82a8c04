//! Commands on collections, and on a string to compare them with. Each connection has a key of its own, so no two
//! changes share a proposal.
//!
//! Fields, values and elements have 8 bytes. Collections keep their size: `HSET` and `ZADD` give a random element a new
//! value, and an `LTRIM` takes the place of one `LPUSH` in [`TRIM_INTERVAL`].

use std::net::SocketAddrV4;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::load::{Op, REDIS_CLIENTS, Sample, Value};
use crate::rate_limit::Script;
use crate::resp::command;
use crate::{callers, signals};

const TRIM_INTERVAL: u32 = 50;

/// Writes the keys, unless an earlier phase has done so.
pub(crate) fn fill(server: SocketAddrV4, value: Value) -> Result<()> {
    let (name, arguments, expected): (_, Vec<String>, _) = match value {
        Value::String => ("SETNX", vec![word(0)], 1),
        Value::Hash(len) => ("HSET", (0..len).flat_map(|number| [word(number), word(number)]).collect(), len),
        Value::SortedSet(len) => {
            ("ZADD", (0..len).flat_map(|number| [word(number), word(number)]).collect(), len)
        }
        Value::List(len) => ("LPUSH", (0..len).map(word).collect(), len),
        Value::RateLimit => return Ok(()),
    };
    let mut connection = callers::open(server)?;
    for key in keys(value) {
        signals::check()?;
        if connection.integer(&[b"EXISTS", &key])? == 0 {
            let words = [name.as_bytes(), &key].into_iter().chain(arguments.iter().map(String::as_bytes));
            let added = connection.integer(&words.collect::<Vec<_>>())?;
            ensure!(added == u64::from(expected), "{name} adds {added} of {expected} elements");
        }
    }
    Ok(())
}

pub(crate) fn run(server: SocketAddrV4, op: Op, value: Value, time: Duration) -> Result<Sample> {
    let script = matches!(value, Value::RateLimit).then(|| Script::load(&[server])).transpose()?;
    let keys = keys(value);
    let request = move |connection: usize, call: u32| {
        let key = &keys[connection];
        let any = |len: u32| word(rand::random_range(0..len)).into_bytes();
        // A write of the same value would change nothing, which costs less.
        let fresh = || any(100_000_000);
        match (value, op) {
            (Value::String, Op::Get) => command(&[b"GET", key]),
            (Value::String, Op::Put) => command(&[b"SET", key, &fresh()]),
            (Value::Hash(len), Op::Get) => command(&[b"HGET", key, &any(len)]),
            (Value::Hash(len), Op::Put) => command(&[b"HSET", key, &any(len), &fresh()]),
            (Value::SortedSet(len), _) => command(&[b"ZADD", key, &fresh(), &any(len)]),
            (Value::List(len), _) if call % TRIM_INTERVAL == 1 => {
                command(&[b"LTRIM", key, b"0", (len - TRIM_INTERVAL / 2).to_string().as_bytes()])
            }
            (Value::List(_), _) => command(&[b"LPUSH", key, &fresh()]),
            (Value::RateLimit, _) => script.as_ref().expect("it is loaded above").request(key),
        }
    };
    callers::run(&[server], REDIS_CLIENTS, time, request).map(|tally| tally.sample())
}

fn keys(value: Value) -> Vec<Vec<u8>> {
    (0..REDIS_CLIENTS).map(|connection| format!("{value:?}:{connection}").into_bytes()).collect()
}

fn word(number: u32) -> String {
    format!("{number:08}")
}
