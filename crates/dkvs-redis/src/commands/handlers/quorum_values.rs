//! Commands that read and write the values of quorum keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkvs_commands::{Command, Lifetime, ParseError, Presence, Reply as OperationReply, StringCommand};
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;
use dkvs_transaction::reply_budget::ReplyValues;
use futures::{StreamExt, stream};

use super::quorum_expiry::expiry;
use super::values::pairs;
use crate::commands::plan::Distinct;
use crate::commands::spec::Running;
use crate::commands::tasks::{all_written, check_keys, each, start, start_holding};
use crate::keyspace::quorum::{Returns, UpdateAction, plain, shown};
use crate::requests::Change;
use crate::session::Caller;

/// The forms of `SET` that have to read the key first, so that plain quorum keys refuse them. The metrics use these
/// names.
pub(crate) const READING_SETS: [&str; 4] = ["SET NX", "SET XX", "SET GET", "SET KEEPTTL"];

/// `GET key`
pub(crate) fn get(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    let got = caller.get(&arguments[1]);
    Ok(Box::pin(async move {
        Ok(shown(plain(&*got.await?)?).map_or(Reply::Null, |(value, _)| Reply::Bulk(value.clone())))
    }))
}

/// `MGET key [key …]`
pub(crate) fn mget(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    let caller = caller.clone();
    let Distinct { names, counts, indices } = Distinct::of(&arguments[1..]);
    start_holding(async move {
        let mut reply_values = ReplyValues::new(&caller.front_end.budget);
        let mut values = Vec::with_capacity(names.len());
        let mut reads = stream::iter(names)
            .map(|name| caller.get(&name))
            .buffered(crate::commands::tasks::CONCURRENT_KEYS_MAX);
        while let Some(got) = reads.next().await {
            let value = plain(&*got?).ok().and_then(shown).map(|(value, _)| value.clone());
            reply_values.add(value.as_ref().map_or(0, Bytes::len), counts[values.len()]).await?;
            values.push(value.map_or(Reply::Null, Reply::Bulk));
        }
        Ok((Reply::Array(indices.into_iter().map(|index| values[index].clone()).collect()), reply_values))
    })
}

/// `DEL key [key …]` and `UNLINK key [key …]`: reads first, because the reply counts the keys that existed. A missing
/// key gets a tombstone only if a write of it may still be in flight from another datacenter.
pub(crate) fn del(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    let caller = caller.clone();
    let names: BTreeSet<Bytes> = arguments[1..].iter().cloned().collect();
    check_keys(&names)?;
    start(async move {
        let caller = &caller;
        let delete = |name: Bytes| async move {
            if caller.front_end.merges(&name) {
                Ok(caller.edit(name, vec![Command::DELETE]).await? == [OperationReply::Integer(1)])
            } else {
                Ok(caller.update(name, Returns::Count, |_| UpdateAction::Delete).await?.existed)
            }
        };
        let deleted = all_written(each(names, delete).await)?;
        Ok(Reply::count(deleted.into_iter().filter(|existed| *existed).count()))
    })
}

/// `SET key value [EX seconds | PX milliseconds | EXAT time | PXAT time]`, `SETEX` and `PSETEX`
pub(crate) fn set(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    let change = match arguments {
        // The most frequent write has nothing to parse.
        [_, key, value] => Change::set(key.clone(), value.clone()),
        _ => change(caller, &arguments[0], &arguments[1], &arguments[2..])?
            .map_err(|form| caller.front_end.refuse(form))?,
    };
    let written = caller.put(change);
    Ok(Box::pin(async move { written.await.map(|_| Reply::OK) }))
}

/// Parses `SET` or one of its variants. The inner error is one of [`READING_SETS`].
pub(crate) fn change(
    caller: &Caller,
    name: &[u8],
    key: &Bytes,
    arguments: &[Bytes],
) -> Result<Result<Change, &'static str>, ParseError> {
    let Command::String(StringCommand::Set { value, only_if, lifetime, get }) =
        Command::parse(name, arguments)?
    else {
        unreachable!("only SET and its kin come here");
    };
    let set = Change::set(key.clone(), value);
    let change = match lifetime {
        Lifetime::Keep | Lifetime::Forever => set,
        Lifetime::Until(time) => match expiry(time, caller.passed())? {
            // The value would be expired on arrival.
            None => Change::delete(set.key),
            expires => Change { expires, ..set },
        },
    };
    let reads = [
        only_if == Some(Presence::Absent),
        only_if == Some(Presence::Present),
        get,
        lifetime == Lifetime::Keep,
    ];
    Ok(reads
        .into_iter()
        .zip(READING_SETS)
        .find(|(reads, _)| *reads)
        .map_or(Ok(change), |(_, form)| Err(form)))
}

/// `MSET key value [key value …]`: not atomic. The keys are written concurrently, and readers may see only some.
pub(crate) fn mset(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    let pairs = pairs(arguments)?;
    check_keys(pairs.keys())?;
    // No key is written if one value is too long.
    let len_max = caller.front_end.cluster.value_len_max();
    if let Some((key, value)) = pairs.iter().find(|(_, value)| value.len() > len_max) {
        let len = value.len();
        return Err(Failure::limit(format_args!("the value has {len} bytes; at most {len_max} are allowed"))
            .of_key(key));
    }
    let caller = caller.clone();
    start(async move {
        let caller = &caller;
        let write = |(key, value): (Bytes, Bytes)| async move {
            let written = if caller.front_end.merges(&key) {
                caller.edit(key.clone(), vec![Command::parse(b"set", &[value])?]).await.map(drop)
            } else {
                caller.put(Change::set(key.clone(), value)).await.map(drop)
            };
            written.map_err(|failure| failure.of_key(&key))
        };
        all_written(each(pairs, write).await)?;
        Ok(Reply::OK)
    })
}
