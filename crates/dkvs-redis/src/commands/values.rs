//! Commands that read and write values.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use dkvs::check_key;
use futures::{StreamExt, stream};

use super::options::{End, Options, Unit, end, is};
use super::{all_written, each, start, start_holding};
use crate::buffers::COPY_LEN_MAX;
use crate::coalesce::Edit;
use crate::failure::Failure;
use crate::protocol::{BULK_LEN_MAX, Reply, integer};
use crate::session::{Keys, shown};
use crate::spec::{Answer, Running};
use crate::store::Change;

/// Limit on the bytes of values in an `MGET` reply, which is held in memory as a whole.
const VALUES_LEN_MAX: usize = 4 * BULK_LEN_MAX;

/// `MGET` charges its values to the budget in steps of this many bytes.
const CHARGE_LEN: usize = 64 * 1024;

/// Reads of short values bypass the budget, so an `MGET` waits for it itself after this many bytes of them.
const SHORT_VALUES_LEN: usize = 1024 * 1024;

/// `GET key`
pub(super) fn get(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    read(keys, arguments, |value| value.cloned().map_or(Reply::Null, Reply::Bulk))
}

/// `STRLEN key`
pub(super) fn strlen(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    read(keys, arguments, |value| Reply::count(value.map_or(0, Bytes::len)))
}

/// `TYPE key`: all values are strings.
pub(super) fn type_of(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    read(keys, arguments, |value| Reply::Status(if value.is_some() { "string" } else { "none" }.into()))
}

/// `GETRANGE key start end`
pub(super) fn getrange(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    let start = integer(&arguments[2]).ok_or(Failure::NO_INTEGER)?;
    let end = integer(&arguments[3]).ok_or(Failure::NO_INTEGER)?;
    read(keys, arguments, move |value| {
        Reply::Bulk(value.map(|value| part(value, start, end)).unwrap_or_default())
    })
}

/// The bytes from `start` to `end`, inclusive. Negative offsets count from the end.
fn part(value: &Bytes, start: i64, end: i64) -> Bytes {
    let len = i64::try_from(value.len()).unwrap_or(i64::MAX);
    let place = |place: i64| if place < 0 { place.saturating_add(len).max(0) } else { place };
    let is_reversed = start < 0 && end < 0 && start > end;
    let (from, to) = (place(start), place(end).min(len - 1));
    match (usize::try_from(from), usize::try_from(to)) {
        (Ok(from), Ok(to)) if from <= to && !is_reversed => value.slice(from..=to),
        _ => Bytes::new(),
    }
}

/// `OBJECT ENCODING key`: values are kept as they come.
pub(super) fn encoding(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    read_if_any(keys, &arguments[2], |_| Ok(Reply::text("raw")))
}

/// `OBJECT REFCOUNT key`: no two keys share a value.
pub(super) fn refcount(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    read_if_any(keys, &arguments[2], |_| Ok(Reply::Integer(1)))
}

/// `OBJECT IDLETIME key`
pub(super) fn idletime(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    read_if_any(keys, &arguments[2], |_| {
        Err(Failure::fixed("ERR DKVS does not remember when a key was read"))
    })
}

/// `OBJECT FREQ key`
pub(super) fn freq(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    read_if_any(keys, &arguments[2], |_| {
        Err(Failure::fixed("ERR DKVS does not count how often a key is read"))
    })
}

/// `MEMORY USAGE key [SAMPLES count]`: the bytes of the key and its value. Strings have no parts to sample.
pub(super) fn memory_usage(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    let key = &arguments[2];
    for option in arguments[3..].chunks(2) {
        match option {
            [name, count] if is(name, "SAMPLES") => {
                if integer(count).ok_or(Failure::NO_INTEGER)? < 0 {
                    return Err(Failure::SYNTAX);
                }
            }
            _ => return Err(Failure::SYNTAX),
        }
    }
    let key_len = key.len();
    read_if_any(keys, key, move |value| Ok(Reply::count(key_len + value.len())))
}

/// Replies with `reply(value)`, or nil if the key has no value.
fn read_if_any(
    keys: &Keys,
    key: &Bytes,
    reply: impl FnOnce(&Bytes) -> Answer + Send + 'static,
) -> Result<Running, Failure> {
    let got = keys.get(key);
    Ok(Box::pin(async move { shown(&*got.await?).map_or(Ok(Reply::Null), |(value, _)| reply(value)) }))
}

fn read(
    keys: &Keys,
    arguments: &[Bytes],
    reply: impl FnOnce(Option<&Bytes>) -> Reply + Send + 'static,
) -> Result<Running, Failure> {
    let got = keys.get(&arguments[1]);
    Ok(Box::pin(async move { Ok(reply(shown(&*got.await?).map(|(value, _)| value))) }))
}

/// `MGET key [key …]`
pub(super) fn mget(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    let (keys, names) = (keys.clone(), arguments[1..].to_vec());
    start_holding(async move {
        let (mut charges, mut charged, mut short_len) = (Vec::new(), 0, 0);
        let Distinct { names, counts, places } = Distinct::of(names);
        let (mut values, mut len) = (Vec::with_capacity(names.len()), 0);
        let mut reads = stream::iter(names).map(|name| keys.get(&name)).buffered(super::BESIDE_MAX);
        while let Some(got) = reads.next().await {
            let value = shown(&*got?).map(|(value, _)| value.clone());
            let (value_len, count) = (value.as_ref().map_or(0, Bytes::len), counts[values.len()]);
            len += value_len * count;
            short_len += if value_len <= COPY_LEN_MAX { value_len * count } else { 0 };
            values.push(value.map_or(Reply::Null, Reply::Bulk));
            if len > VALUES_LEN_MAX {
                let max = VALUES_LEN_MAX;
                return Err(Failure::other(format_args!(
                    "the values have more than {max} bytes: ask for fewer keys"
                )));
            }
            if len - charged >= CHARGE_LEN {
                if short_len >= SHORT_VALUES_LEN {
                    crate::reply_memory::admit(&keys.front_end.budget).await?;
                }
                charges.push(keys.front_end.budget.charge(len - charged));
                charged = len;
            }
        }
        Ok((Reply::Array(places.into_iter().map(|place| values[place].clone()).collect()), charges))
    })
}

/// A command's keys without duplicates, because two reads of one key could see different values.
struct Distinct {
    names: Vec<Bytes>,
    /// How often each name occurs in the command.
    counts: Vec<usize>,
    /// For each key of the command, its index in `names`.
    places: Vec<usize>,
}

impl Distinct {
    fn of(keys: Vec<Bytes>) -> Self {
        let (mut names, mut counts, mut known) = (Vec::new(), Vec::new(), HashMap::with_capacity(keys.len()));
        let place = |key| {
            let place = *known.entry(key).or_insert_with(|| {
                names.push(Bytes::clone(key));
                counts.push(0);
                names.len() - 1
            });
            counts[place] += 1;
            place
        };
        let places = keys.iter().map(place).collect();
        Self { names, counts, places }
    }
}

/// `EXISTS key [key …]` and `TOUCH key [key …]`: a key counts each time that it is named.
pub(super) fn exists(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    let (keys, names) = (keys.clone(), arguments[1..].to_vec());
    start(async move {
        let Distinct { names, counts, .. } = Distinct::of(names);
        let found = each(names.into_iter().zip(counts), |(name, count)| {
            let got = keys.get(&name);
            async move { Ok(shown(&*got.await?).map_or(0, |_| count)) }
        });
        found.await.into_iter().sum::<Result<_, _>>().map(Reply::count)
    })
}

/// `DEL key [key …]` and `UNLINK key [key …]`: reads first, because the reply counts the keys that existed. A missing
/// key gets no tombstone.
pub(super) fn del(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    let keys = keys.clone();
    let names: HashSet<Bytes> = arguments[1..].iter().cloned().collect();
    check_keys(&names)?;
    start(async move {
        let delete = |name: Bytes| {
            let updated = keys.update(name, |_| Edit::Delete);
            async move { Ok(updated.await?.acked.is_some()) }
        };
        let deleted = all_written(each(names, delete).await)?;
        Ok(Reply::count(deleted.into_iter().filter(|existed| *existed).count()))
    })
}

/// `SET key value [EX seconds | PX milliseconds | EXAT time | PXAT time]`
pub(super) fn set(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    let options = Options::of_set(&arguments[3..])?;
    let end = options.end("set")?;
    if let Some(option) = options.reading {
        return Err(Failure::needs_register(&format!("SET with {option}")));
    }
    write(keys, &arguments[1], &arguments[2], end)
}

/// `SETEX key seconds value`
pub(super) fn setex(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    write(keys, &arguments[1], &arguments[3], Some(end(Unit::Seconds, &arguments[2], "setex")?))
}

/// `PSETEX key milliseconds value`
pub(super) fn psetex(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    write(keys, &arguments[1], &arguments[3], Some(end(Unit::Milliseconds, &arguments[2], "psetex")?))
}

fn write(keys: &Keys, key: &Bytes, value: &Bytes, end: Option<End>) -> Result<Running, Failure> {
    let change = match end {
        None => Change::set(key.clone(), value.clone()),
        Some(End::Later(expiry)) => {
            Change { expires: Some(expiry), ..Change::set(key.clone(), value.clone()) }
        }
        // The value would be expired on arrival.
        Some(End::Passed) => Change::delete(key.clone()),
    };
    let written = keys.put(change);
    Ok(Box::pin(async move { written.await.map(|_| Reply::OK) }))
}

/// `MSET key value [key value …]`: not atomic. The keys are written concurrently, and readers may see only some.
pub(super) fn mset(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    let pairs = arguments[1..].chunks_exact(2);
    if !pairs.remainder().is_empty() {
        return Err(Failure::arity("mset"));
    }
    // The last value of a key wins.
    let pairs: HashMap<Bytes, Bytes> = pairs.map(|pair| (pair[0].clone(), pair[1].clone())).collect();
    check_keys(pairs.keys())?;
    let keys = keys.clone();
    start(async move {
        let write = |(key, value): (Bytes, Bytes)| {
            let written = keys.put(Change::set(key.clone(), value));
            async move { written.await.map_err(|failure| failure.of_key(&key)) }
        };
        all_written(each(pairs, write).await)?;
        Ok(Reply::OK)
    })
}

/// Validates all keys up front, so that a bad key cannot fail a command halfway.
fn check_keys<'a>(keys: impl IntoIterator<Item = &'a Bytes>) -> Result<(), Failure> {
    keys.into_iter().try_for_each(|key| check_key(key).map_err(|error| Failure::from(error).of_key(key)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_cut_as_in_redis() {
        let value = Bytes::from("Hello World");
        let table = [
            (0, 3, "Hell"),
            (0, -1, "Hello World"),
            (-4, -1, "orld"),
            (5, 3, ""),
            (5, 5_000, " World"),
            (-5_000, 10_000, "Hello World"),
            (-1, -5, ""),
            (0, -5_000, "H"),
            (11, 12, ""),
            (i64::MIN, i64::MAX, "Hello World"),
        ];
        for (start, end, expected) in table {
            assert_eq!(part(&value, start, end), expected, "{start} {end}");
        }
        assert_eq!(part(&Bytes::new(), 0, -1), "");
    }
}
