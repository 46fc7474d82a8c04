//! Ranges of 50 items of 100 bytes, at random places of a small and a large partition, and puts of items.
//!
//! In Redis a partition is a sorted set whose members are a key and its value, read with `ZRANGEBYLEX`.

use std::net::SocketAddrV4;
use std::ops::Range;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Result, ensure};
use dkvs::Client;
use memchr::memmem;
use rand::distr::{Alphanumeric, SampleString};
use serde_json::json;

use crate::generator::{self, Keys, Store};
use crate::http_client::HttpClient;
use crate::load::{self, Data, ITEMS_IN_FLIGHT, Op, RANGE_LEN, Sample};
use crate::resp::command;
use crate::{callers, signals};

/// The items in each of the two partitions.
pub(crate) const LENS: [u32; 2] = [1_000, 1_000_000];

/// Items in one write of the fill. A transaction of etcd takes 128.
const BATCH_LEN: u32 = 100;

/// Batches in one run of the generator, which has a time limit.
const BATCHES_AT_ONCE: u32 = 1_000;
const FILL_IN_FLIGHT: usize = 8;

/// The puts of items spread over so many partition keys.
const PUT_PARTITIONS: u32 = 100;

/// The value of all items.
pub(crate) static VALUE: LazyLock<String> =
    LazyLock::new(|| Alphanumeric.sample_string(&mut rand::rng(), Data::SHORT.value_len));

/// A connected client of a system with ranges.
pub(crate) trait Sorted: 'static {
    async fn put_many(&self, partition: &str, numbers: Range<u32>) -> Result<()>;

    /// Reads a range, and counts the items that have the right value.
    async fn count_right(&self, partition: &str, numbers: Range<u32>) -> Result<usize>;
}

/// For the generator, a get is a range, and a put a batch.
struct Partition<S> {
    client: S,
    name: String,
}

/// Single puts through the library, of items or of plain keys.
pub(crate) struct Puts {
    pub(crate) client: Client,
    pub(crate) are_items: bool,
}

/// Writes the partitions that the loads of this kind of client read.
pub(crate) fn fill<S: Sorted, F: Future<Output = Result<S>>>(
    client: load::Client,
    connect: impl Fn() -> F,
) -> Result<()> {
    let lens = if let load::Client::HttpRange { len } = client { vec![len] } else { LENS.to_vec() };
    for len in lens {
        let batches = len / BATCH_LEN;
        for first in (0..batches).step_by(BATCHES_AT_ONCE as usize) {
            signals::check()?;
            let keys = Keys::Each(first..batches.min(first + BATCHES_AT_ONCE));
            generator::run(Partition::open(connect(), len), Op::Put, FILL_IN_FLIGHT, keys)?;
        }
    }
    Ok(())
}

pub(crate) fn run(
    connect: impl Future<Output = Result<impl Sorted>>,
    len: u32,
    time: Duration,
) -> Result<Sample> {
    generator::run(
        Partition::open(connect, len),
        Op::Get,
        ITEMS_IN_FLIGHT,
        Keys::Random { count: len - RANGE_LEN, time },
    )
}

pub(crate) fn fill_redis(server: SocketAddrV4) -> Result<()> {
    let mut connection = callers::open(server)?;
    for len in LENS {
        for first in (0..len).step_by(LENS[0] as usize) {
            signals::check()?;
            let members =
                (first..first + LENS[0]).flat_map(|number| ["0".into(), Data::key(number) + &VALUE]);
            let words: Vec<String> = ["ZADD".into(), name(len)].into_iter().chain(members).collect();
            connection.integer(&words.iter().map(String::as_bytes).collect::<Vec<_>>())?;
        }
    }
    Ok(())
}

pub(crate) fn run_redis(server: SocketAddrV4, len: u32, time: Duration) -> Result<Sample> {
    let request = move |_, _| {
        let first = rand::random_range(0..len - RANGE_LEN);
        let [min, below] = [format!("[{}", Data::key(first)), format!("({}", Data::key(first + RANGE_LEN))];
        command(&[b"ZRANGEBYLEX", name(len).as_bytes(), min.as_bytes(), below.as_bytes()])
    };
    callers::run(&[server], ITEMS_IN_FLIGHT, time, request).map(|tally| tally.sample())
}

fn name(len: u32) -> String {
    format!("partition:{len}")
}

impl<S: Sorted> Partition<S> {
    async fn open(connect: impl Future<Output = Result<S>>, len: u32) -> Result<Self> {
        Ok(Self { client: connect.await?, name: name(len) })
    }
}

impl<S: Sorted> Store for Partition<S> {
    async fn get(&self, first: u32) -> Result<()> {
        let found = self.client.count_right(&self.name, first..first + RANGE_LEN).await?;
        ensure!(found == RANGE_LEN as usize, "a range has {found} right items");
        Ok(())
    }

    async fn put(&self, batch: u32) -> Result<()> {
        self.client.put_many(&self.name, batch * BATCH_LEN..(batch + 1) * BATCH_LEN).await
    }
}

impl Sorted for Client {
    async fn put_many(&self, partition: &str, numbers: Range<u32>) -> Result<()> {
        let items = numbers.map(|number| (Data::key(number), VALUE.as_str()));
        let written = self.items(partition.to_owned()).put_many(items).await;
        Ok(written.into_iter().try_for_each(|written| written.map(drop))?)
    }

    async fn count_right(&self, partition: &str, numbers: Range<u32>) -> Result<usize> {
        let range = self.items(partition.to_owned()).range();
        let page = range.min(Data::key(numbers.start)).below(Data::key(numbers.end)).page().await?;
        Ok(page.items.iter().filter(|item| item.got.latest().is_some_and(|value| value == &*VALUE)).count())
    }
}

/// The HTTP front end of DKVS.
impl Sorted for HttpClient {
    async fn put_many(&self, partition: &str, numbers: Range<u32>) -> Result<()> {
        let items: Vec<_> =
            numbers.map(|number| json!({ "sort": Data::key(number), "value": *VALUE })).collect();
        let request = format!("POST /v2/items/{partition}?overwrite");
        self.ask(&request, "", &json!({ "items": items }).to_string()).await.map(drop)
    }

    async fn count_right(&self, partition: &str, numbers: Range<u32>) -> Result<usize> {
        let request =
            format!("GET /v2/items/{partition}?min={}&limit={}", Data::key(numbers.start), numbers.len());
        Ok(memmem::find_iter(&self.ask(&request, "", "").await?, &*VALUE).count())
    }
}

impl Store for Puts {
    async fn get(&self, _: u32) -> Result<()> {
        anyhow::bail!("this load has only puts")
    }

    async fn put(&self, number: u32) -> Result<()> {
        let put = if self.are_items {
            self.client.items(name(number % PUT_PARTITIONS)).put(Data::key(number), VALUE.as_str())
        } else {
            self.client.put(Data::key(number), VALUE.as_str())
        };
        Ok(put.await.map(drop)?)
    }
}
