//! `PUBLISH` and `PUBSUB`. Their numbers are sums over all servers that are up, for the caller's team.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkvs_commands::ParseError;
use dkvs_proto::limits::LIST_LEN_MAX;
use dkvs_proto::message::channels::{ChannelAsk, Post};
use dkvs_proto::message::front_end::{FrontEndAnswer, Published, Topic, TopicKind};
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;
use dkvs_transaction::procedure_limits::MESSAGE_LEN_MAX;

use crate::commands::spec::Running;
use crate::commands::tasks::start;
use crate::pubsub::may_be_truncated;
use crate::session::Caller;

/// `PUBLISH channel message` and `SPUBLISH channel message`: starts at once, so that a pipeline keeps its order.
pub(crate) fn publish(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    let message = message(arguments)?;
    caller.front_end.peers.check_outboxes(&message.topic)?;
    let receivers = caller.front_end.peers.publish(Post::Message(caller.team(), message));
    Ok(Box::pin(async { Ok(Reply::count(receivers.await)) }))
}

/// The message of a `PUBLISH` or `SPUBLISH`.
pub(crate) fn message(arguments: &[Bytes]) -> Result<Published, Failure> {
    if arguments[1].len() + arguments[2].len() > MESSAGE_LEN_MAX {
        return Err(Failure::limit(format_args!(
            "a message and its channel have at most {MESSAGE_LEN_MAX} bytes"
        )));
    }
    // The payload is copied, because a slice would pin the whole request buffer.
    Ok(Published { topic: topic(arguments), payload: Bytes::copy_from_slice(&arguments[2]) })
}

/// The channel of a `PUBLISH` or `SPUBLISH`, as a copy.
pub(crate) fn topic(arguments: &[Bytes]) -> Topic {
    Topic { kind: kind(&arguments[0]), name: Bytes::copy_from_slice(&arguments[1]) }
}

/// `PUBSUB NUMSUB [channel …]` and `PUBSUB SHARDNUMSUB [channel …]`
pub(crate) fn numsub(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    let caller = caller.clone();
    let kind = kind(&arguments[1]);
    let topics: Vec<_> = arguments[2..].iter().map(|name| Topic { kind, name: name.clone() }).collect();
    if topics.len() > LIST_LEN_MAX || arguments.iter().map(Bytes::len).sum::<usize>() > MESSAGE_LEN_MAX {
        return Err(Failure::limit(
            "one request may ask for 65,536 channels, with 8 MiB of names: ask for fewer at once",
        ));
    }
    start(async move {
        let here = |topic| caller.front_end.subscriptions.subscribers(caller.team(), topic);
        let mut sums: Vec<_> = topics.iter().map(here).collect();
        for answer in ask_others(&caller, ChannelAsk::Subscribers(caller.team(), topics.clone())).await {
            if let FrontEndAnswer::Counts(counts) = answer {
                for (sum, count) in sums.iter_mut().zip(counts) {
                    *sum += count as usize;
                }
            }
        }
        let pairs = topics
            .into_iter()
            .zip(sums)
            .flat_map(|(topic, sum)| [Reply::Bulk(topic.name), Reply::count(sum)]);
        Ok(Reply::Array(pairs.collect()))
    })
}

/// `PUBSUB CHANNELS [pattern]` and `PUBSUB SHARDCHANNELS [pattern]`
pub(crate) fn channels(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    if arguments.len() > 3 {
        return Err(ParseError::subcommand("PUBSUB", &arguments[1]).into());
    }
    let names = names(caller.clone(), kind(&arguments[1]), arguments.get(2).cloned());
    start(async move { Ok(Reply::Array(names.await?.into_iter().map(Reply::Bulk).collect())) })
}

/// `PUBSUB NUMPAT`
pub(crate) fn numpat(caller: &Caller, _: &[Bytes]) -> Result<Running, Failure> {
    let names = names(caller.clone(), TopicKind::Pattern, None);
    start(async { Ok(Reply::count(names.await?.len())) })
}

/// The names that have a subscriber on any server.
async fn names(caller: Caller, kind: TopicKind, pattern: Option<Bytes>) -> Result<BTreeSet<Bytes>, Failure> {
    let pattern = Topic { kind, name: pattern.unwrap_or(Bytes::from_static(b"*")) };
    let mut topics = caller.front_end.subscriptions.topics(caller.team(), &pattern);
    for answer in ask_others(&caller, ChannelAsk::Topics(caller.team(), pattern)).await {
        if let FrontEndAnswer::Topics(more) = answer {
            if may_be_truncated(&more) {
                return Err(Failure::limit(
                    "another server has more than the 65,535 channels or 8 MiB of names that it can list: use a \
                     narrower pattern",
                ));
            }
            topics.extend(more);
        }
    }
    Ok(topics.into_iter().map(|topic| topic.name).collect())
}

/// Asks the other servers, unless the caller may be a cluster client. Such a client has only database 0, asks each
/// server, and adds up the replies by itself.
async fn ask_others(caller: &Caller, ask: ChannelAsk) -> Vec<FrontEndAnswer> {
    if caller.front_end.config.is_cluster && caller.db == 0 {
        return Vec::new();
    }
    let peers = &caller.front_end.peers;
    peers.ask_each(&peers.in_protocol(ask)).await.into_iter().filter_map(|(_, answer)| answer).collect()
}

/// The names of all commands and subcommands for shard channels begin with an S, and no others do.
fn kind(command: &[u8]) -> TopicKind {
    if matches!(command, [b's' | b'S', ..]) { TopicKind::Shard } else { TopicKind::Channel }
}
