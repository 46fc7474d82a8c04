//! Counters, sets and hashes on quorum keys. Their writes are [edits](edit), and their reads are gets.

mod edit;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::{Collection, Command, CommandError, Reply};
use dkvs_core::quorum::scope::Scope;
use dkvs_core::register::{Kind, VALUE_LEN_MAX, Value};
use dkvs_driver::Driver;
use dkvs_driver::error::Error;
use dkvs_driver::into_bytes::IntoBytes;
use dkvs_proto::message::Durability;

pub use self::edit::Edited;
use crate::client::Client;
use crate::quorum_keys::put::TTL_MAX;

/// A quorum key used as a counter, a set or a hash. Concurrent changes merge, even across a network partition between
/// datacenters.
///
/// ```no_run
/// # async fn example(client: dkvs::Client) -> Result<(), dkvs::Error> {
/// let visits = client.merging("visits").add(1).await?;
///
/// let cart = client.merging("cart:7");
/// cart.add_members(["milk", "tea"]).await?;
/// cart.remove_members(["tea"]).await?;
/// assert_eq!(cart.members().await?, ["milk"]);
/// # Ok(()) }
/// ```
///
/// The first change decides the type. A result reflects only the changes that its server has seen, so two clients may
/// get the same number. For unique numbers, use a [register](crate::register).
///
/// # Errors
/// A change takes effect at most once, and is not repeated after [`Error::Unknown`]. [`Error::Usage`] means that the
/// key has another type. [`Error::Rejected`] means that a sum would exceed 64 bits, or that a set or hash would exceed
/// 1,024 elements or 1 MiB.
#[must_use]
#[derive(Clone, Debug)]
pub struct MergingKey {
    driver: Driver,
    key: Bytes,
    n: Option<usize>,
    r: Option<usize>,
    w: Option<usize>,
    ttl: Option<Duration>,
    durability: Durability,
    timeout: Duration,
}

impl Client {
    /// A quorum key as a counter, a set or a hash that merges.
    pub fn merging<K>(&self, key: impl IntoBytes<K>) -> MergingKey {
        let driver = self.driver.clone();
        MergingKey {
            timeout: driver.timeout(),
            driver,
            key: key.into_bytes(),
            n: None,
            r: None,
            w: None,
            ttl: None,
            durability: Durability::default(),
        }
    }
}

/// Settings.
impl MergingKey {
    /// Sets N, the number of copies.
    pub fn n(self, n: impl Into<Option<usize>>) -> Self {
        Self { n: n.into(), ..self }
    }

    /// Sets R, the number of copies that are read. A change reads too.
    pub fn r(self, r: impl Into<Option<usize>>) -> Self {
        Self { r: r.into(), ..self }
    }

    /// Sets W, the number of copies that a change waits for.
    pub fn w(self, w: impl Into<Option<usize>>) -> Self {
        Self { w: w.into(), ..self }
    }

    /// Sets the datacenters in which N, R and W count.
    pub fn scope(mut self, scope: Scope) -> Self {
        self.driver.set_scope(scope);
        self
    }

    /// Sets how durable a change must be before a server acknowledges it. The server's own setting is the minimum.
    pub fn durability(self, durability: Durability) -> Self {
        Self { durability, ..self }
    }

    /// Makes each change set this time to live, unless the key already has an expiry.
    pub fn ttl(self, ttl: impl Into<Option<Duration>>) -> Self {
        Self { ttl: ttl.into(), ..self }
    }

    /// Sets the timeout of each request.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }
}

/// Counter operations. A put of decimal digits sets the counter, and a get returns it as digits.
impl MergingKey {
    /// Adds to the counter, and returns its sum.
    pub async fn add(&self, by: i64) -> Result<i64, Error> {
        self.change("incrby", vec![digits(by)]).await
    }

    /// The sum. An absent counter is 0.
    pub async fn count(&self) -> Result<i64, Error> {
        let sum = self.wide_count().await?;
        i64::try_from(sum).map_err(|_| {
            Error::Usage(format!(
                "the sum {sum} does not fit 64 bits: read it with `wide_count`, or lower it"
            ))
        })
    }

    /// The sum, even if concurrent increments have taken it beyond 64 bits.
    pub async fn wide_count(&self) -> Result<i128, Error> {
        let Some(digits) = self.read(Kind::STRING).await? else { return Ok(0) };
        let sum: Option<i128> = std::str::from_utf8(&digits).ok().and_then(|text| text.parse().ok());
        // As in Redis, only the shortest form is a number.
        sum.filter(|sum| sum.to_string() == digits).ok_or_else(|| unsuitable(CommandError::NotInteger))
    }
}

/// Set operations.
impl MergingKey {
    /// Adds members, and counts the new ones. An addition beats a concurrent removal.
    pub async fn add_members<M>(&self, members: impl IntoIterator<Item: IntoBytes<M>>) -> Result<u64, Error> {
        self.change_some("sadd", words(members)).await
    }

    /// Removes members, and counts those that were there.
    pub async fn remove_members<M>(
        &self,
        members: impl IntoIterator<Item: IntoBytes<M>>,
    ) -> Result<u64, Error> {
        self.change_some("srem", words(members)).await
    }

    /// All members, sorted. Integers come first.
    pub async fn members(&self) -> Result<Vec<Bytes>, Error> {
        let Some(Collection::Set(members)) = self.collection(Kind::SET).await? else { return Ok(Vec::new()) };
        Ok(members)
    }
}

/// Hash operations.
impl MergingKey {
    /// Sets fields atomically, and returns how many were new. If a field is set concurrently, the latest value wins.
    pub async fn set_fields<F, V>(
        &self,
        fields: impl IntoIterator<Item = (impl IntoBytes<F>, impl IntoBytes<V>)>,
    ) -> Result<u64, Error> {
        let pairs =
            fields.into_iter().flat_map(|(field, value)| [field.into_bytes(), value.into_bytes()]).collect();
        self.change_some("hset", pairs).await
    }

    /// Adds to the counter in a field, and returns its sum.
    pub async fn add_to_field<F>(&self, field: impl IntoBytes<F>, by: i64) -> Result<i64, Error> {
        self.change("hincrby", vec![field.into_bytes(), digits(by)]).await
    }

    /// Removes fields, and counts those that were there.
    pub async fn remove_fields<F>(
        &self,
        fields: impl IntoIterator<Item: IntoBytes<F>>,
    ) -> Result<u64, Error> {
        self.change_some("hdel", words(fields)).await
    }

    /// All fields with their values.
    pub async fn fields(&self) -> Result<BTreeMap<Bytes, Bytes>, Error> {
        let Some(Collection::Hash(fields)) = self.collection(Kind::HASH).await? else {
            return Ok(BTreeMap::new());
        };
        Ok(fields.into_iter().collect())
    }
}

/// Operations for any type.
impl MergingKey {
    /// Lets the key expire after `ttl`. Returns whether it exists.
    pub async fn expire(&self, ttl: Duration) -> Result<bool, Error> {
        Ok(self.change("pexpire", vec![milliseconds(ttl)?]).await? == 1)
    }

    /// Removes the key's expiry. Returns whether it had one.
    pub async fn persist(&self) -> Result<bool, Error> {
        Ok(self.clone().ttl(None).change("persist", Vec::new()).await? == 1)
    }

    /// Removes everything that was acknowledged before, and returns whether the key existed. Members that are added
    /// concurrently stay. Concurrent increments may be lost: to drain a counter, subtract what you have read.
    pub async fn delete(&self) -> Result<bool, Error> {
        Ok(self.change("del", Vec::new()).await? == 1)
    }

    async fn change_some(&self, name: &str, arguments: Vec<Bytes>) -> Result<u64, Error> {
        if arguments.is_empty() {
            // Redis has no empty change. A read takes its place, so that wrong settings still fail.
            self.ttl.map(milliseconds).transpose()?;
            return self.clone().ttl(None).change("pttl", arguments).await.map(|_| 0);
        }
        self.change(name, arguments).await.map(i64::unsigned_abs)
    }

    /// Runs a Redis command that replies with a number.
    async fn change(&self, name: &str, arguments: Vec<Bytes>) -> Result<i64, Error> {
        let command = parse(name, &arguments)?;
        if command.carried_len() > VALUE_LEN_MAX {
            return Err(unsuitable(CommandError::MergingFull));
        }
        let mut commands = vec![command];
        if let Some(ttl) = self.ttl {
            commands.push(parse("pexpire", &[milliseconds(ttl)?, "NX".into()])?);
        }
        match self.send(&commands, true).await?.replies[..] {
            [Reply::Integer(number), ..] => Ok(number),
            [Reply::Error(error), ..] => Err(unsuitable(error)),
            _ => Err(unsuitable(CommandError::Malformed)),
        }
    }

    async fn collection(&self, kind: Kind) -> Result<Option<Collection>, Error> {
        let decode =
            |bytes| Collection::decode(kind, &bytes).ok_or_else(|| unsuitable(CommandError::Malformed));
        self.read(kind).await?.map(decode).transpose()
    }

    async fn read(&self, wanted: Kind) -> Result<Option<Bytes>, Error> {
        let chosen = self.driver.chosen(self.n, self.r, None);
        let got = self.driver.get_within(self.key.clone(), chosen, Some(false), self.timeout).await?;
        let Some(Value { kind, bytes, .. }) = got.last_write() else { return Ok(None) };
        if kind == wanted { Ok(Some(bytes)) } else { Err(unsuitable(CommandError::WrongType)) }
    }
}

fn words<M>(all: impl IntoIterator<Item: IntoBytes<M>>) -> Vec<Bytes> {
    all.into_iter().map(IntoBytes::into_bytes).collect()
}

fn digits(number: impl ToString) -> Bytes {
    number.to_string().into()
}

fn milliseconds(ttl: Duration) -> Result<Bytes, Error> {
    if (Duration::from_millis(1)..=TTL_MAX).contains(&ttl) {
        return Ok(digits(ttl.as_millis()));
    }
    Err(Error::Usage(format!("a key expires after 1 ms to 100 years, not {ttl:?}")))
}

fn unsuitable(error: CommandError) -> Error {
    if error == CommandError::WrongType {
        return Error::Usage(
            "the key holds a value of another type: use another key, or delete this one".into(),
        );
    }
    Error::Rejected(error)
}

fn parse(name: &str, arguments: &[Bytes]) -> Result<Command, Error> {
    Command::parse(name.as_bytes(), arguments)
        .map_err(|error| Error::Usage(error.to_string().trim_start_matches("ERR ").into()))
}
