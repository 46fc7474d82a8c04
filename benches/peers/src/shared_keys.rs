//! `GET`, `SET`, `HGET` and `HSET` on keys that all connections share. A missing key fails the phase.

use std::net::SocketAddrV4;
use std::time::Duration;

use anyhow::Result;

use crate::callers::{self, Pipeline};
use crate::large::{value, zipfian};
use crate::load::{DATABASES, Data, HASHES, Mix, REDIS_CLIENTS, Sample, SharedKeys};
use crate::resp::{Connection, command};
use crate::signals;

/// Keys in one `MSET` of the fill, or fields in one `HSET`. Kvrocks syncs once for each command.
const FILL_LEN: usize = 500;

/// The end of a word in a [`Template`] that takes a number. It is as long as the number in [`Data::key`].
const BLANK: &str = "############";

/// A command with blanks. Filling them costs little, which leaves the most CPU time to the servers.
struct Template {
    bytes: Vec<u8>,
    blanks: Vec<usize>,
}

/// Writes the hashes, or the strings of the first `load`'s database and of those whose rows follow.
pub(crate) fn fill(server: SocketAddrV4, data: Data, load: SharedKeys) -> Result<()> {
    let value = value(data);
    let names: Vec<String> = (0..data.keys).map(Data::key).collect();
    let pairs: Vec<&[u8]> = names.iter().flat_map(|name| [name.as_bytes(), &value]).collect();
    let batches = pairs.chunks(2 * FILL_LEN);
    if load.mix.has_hashes() {
        let mut connection = callers::open(server)?;
        for hash in (0..HASHES).map(|number| format!("hash:{number:012}")) {
            signals::check()?;
            for batch in batches.clone() {
                connection.integer(&[&[b"HSET", hash.as_bytes()], batch].concat())?;
            }
        }
    } else {
        for db in DATABASES.into_iter().skip_while(|db| *db != load.db) {
            let mut connection = Connection::open_in(db, server)?;
            for batch in batches.clone() {
                signals::check()?;
                connection.ok(&[&[&b"MSET"[..]], batch].concat())?;
            }
        }
    }
    Ok(())
}

pub(crate) fn run(server: SocketAddrV4, data: Data, load: SharedKeys, time: Duration) -> Result<Sample> {
    let key = format!("key:{BLANK}").into_bytes();
    let get = Template::new(&[b"GET", &key]);
    let hash = format!("hash:{BLANK}").into_bytes();
    let hash_get = Template::new(&[b"HGET", &hash, &key]);
    // A write of the same value would change nothing, which costs less.
    let fresh = [&value(data)[BLANK.len()..], BLANK.as_bytes()].concat();
    let set = Template::new(&[b"SET", &key, &fresh]);
    let hash_set = Template::new(&[b"HSET", &hash, &key, &fresh]);
    let request = move |_, _| {
        let any = || rand::random_range(0..data.keys);
        let popular = || zipfian(rand::random(), data.keys);
        let mut request = Vec::with_capacity(load.pipeline * set.bytes.len());
        for _ in 0..load.pipeline {
            match load.mix {
                Mix::Gets => get.append(&[any()], &mut request),
                Mix::HashGets => hash_get.append(&[rand::random_range(0..HASHES), any()], &mut request),
                Mix::HashSets => {
                    hash_set.append(&[rand::random_range(0..HASHES), any(), rand::random()], &mut request);
                }
                Mix::Sets | Mix::SetsOnTwoDisks => set.append(&[any(), rand::random()], &mut request),
                Mix::Zipfian if rand::random_ratio(1, 10) => {
                    set.append(&[popular(), rand::random()], &mut request);
                }
                Mix::Zipfian => get.append(&[popular()], &mut request),
            }
        }
        request
    };
    let pipeline = Pipeline { len: load.pipeline, ends_with_waitaof: load.mix == Mix::SetsOnTwoDisks };
    callers::run_pipelines(load.db, &[server], REDIS_CLIENTS, pipeline, time, request)
        .map(|tally| tally.sample())
}

impl Template {
    fn new(words: &[&[u8]]) -> Self {
        let bytes = command(words);
        Self { blanks: memchr::memmem::find_iter(&bytes, BLANK).collect(), bytes }
    }

    fn append(&self, numbers: &[u32], request: &mut Vec<u8>) {
        let start = request.len();
        request.extend_from_slice(&self.bytes);
        for (blank, mut number) in self.blanks.iter().zip(numbers.iter().copied()) {
            for digit in request[start + blank..][..BLANK.len()].iter_mut().rev() {
                *digit = b'0' + (number % 10) as u8;
                number /= 10;
            }
        }
    }
}
