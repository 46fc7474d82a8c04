//! The commands for the requests on a [stream](crate::history::stream), and the meaning of their replies.
//!
//! The names of groups and consumers are their numbers.

use std::str::FromStr;

use dkvs_resp::Reply;

use super::connection::{Words, text, words};
use crate::history::bank::AWAIT_TIMEOUT;
use crate::history::redis::{Answer, Outcome, Request};
use crate::history::stream::{Consumer, EntryId, GroupState, GroupStep, StreamEntry, StreamStep};
use crate::plan::Form;

const RUN: &str = "return redis.call(unpack(ARGV))";

const AWAIT_MS: u64 = AWAIT_TIMEOUT / 1_000;

/// The commands for a step, or else for a snapshot.
pub(super) fn commands(key: &str, request: Request, form: Form) -> Vec<Words> {
    let command = words(&match request.stream_step() {
        None => format!("XINFO STREAM {key} FULL COUNT 0"),
        Some(StreamStep::Add(token)) => format!("XADD {key} * token {token}"),
        Some(StreamStep::Tail(after)) => format!("XREAD BLOCK {AWAIT_MS} STREAMS {key} {after}"),
        Some(StreamStep::InGroup(consumer, step)) => group_line(key, consumer, step, form),
    });
    match form {
        Form::Script | Form::TimedScript => {
            vec![[vec!["EVAL".into(), RUN.into(), "1".into(), key.into()], command].concat()]
        }
        Form::Multi => vec![words("MULTI"), command, words("EXEC")],
        Form::Plain | Form::Blocking | Form::Watch => vec![command],
    }
}

/// The outcome that the reply to the last of these commands stands for.
pub(super) fn outcome(request: Request, form: Form, reply: &Reply) -> Outcome {
    let reply = match items(reply) {
        Some([inner]) if form == Form::Multi => inner,
        _ => reply,
    };
    let answer = match (request.stream_step(), reply) {
        (None, Reply::Error(text)) if text.starts_with("ERR no such key") => Some(Answer::default()),
        (Some(StreamStep::InGroup(_, GroupStep::Create)), Reply::Error(text))
            if text.starts_with("BUSYGROUP") =>
        {
            Some(Answer::default())
        }
        (Some(StreamStep::InGroup(..)), Reply::Error(text)) if text.starts_with("NOGROUP") => {
            return Outcome::Aborted;
        }
        (_, Reply::Error(text)) => return Outcome::of_error(text),
        (None, _) => snapshot_answer(reply),
        (Some(StreamStep::Add(token)), _) => id(reply).map(|id| showing(vec![StreamEntry { id, token }])),
        (Some(StreamStep::Tail(_)), _) => read_answer(reply),
        (Some(StreamStep::InGroup(_, step)), _) => group_answer(step, reply),
    };
    answer.map_or_else(|| Outcome::Malformed(format!("{reply:?}")), Outcome::Done)
}

fn group_line(key: &str, Consumer { group, number }: Consumer, step: GroupStep, form: Form) -> String {
    let read =
        |options: &str, id: &str| format!("XREADGROUP GROUP {group} {number} {options} STREAMS {key} {id}");
    match step {
        GroupStep::Create => format!("XGROUP CREATE {key} {group} 0 MKSTREAM"),
        GroupStep::Deliver if form == Form::Blocking => read("COUNT 2 BLOCK 200", ">"),
        GroupStep::Deliver => read("COUNT 3", ">"),
        GroupStep::Await => read(&format!("BLOCK {AWAIT_MS}"), ">"),
        GroupStep::DeliverAgain => read("COUNT 2", "0"),
        GroupStep::Ack(id) => format!("XACK {key} {group} {id}"),
        GroupStep::Claim(id) => format!("XCLAIM {key} {group} {number} 0 {id}"),
        GroupStep::AutoClaim => format!("XAUTOCLAIM {key} {group} {number} 100 0 COUNT 2"),
    }
}

fn group_answer(step: GroupStep, reply: &Reply) -> Option<Answer> {
    match step {
        GroupStep::Create => (*reply == Reply::OK).then(Answer::default),
        GroupStep::Deliver | GroupStep::Await | GroupStep::DeliverAgain => read_answer(reply),
        GroupStep::Ack(_) => {
            let Reply::Integer(count @ (0 | 1)) = reply else { return None };
            Some(Answer { is_granted: *count == 1, ..Answer::default() })
        }
        GroupStep::Claim(_) => list(reply, entry).map(showing),
        GroupStep::AutoClaim => match items(reply)? {
            [_cursor, claimed, deleted] if items(deleted)?.is_empty() => list(claimed, entry).map(showing),
            _ => None,
        },
    }
}

/// For `XREAD` and `XREADGROUP`.
fn read_answer(reply: &Reply) -> Option<Answer> {
    if matches!(reply, Reply::Null | Reply::NullArray) {
        return Some(Answer::default());
    }
    let [stream] = items(reply)? else { return None };
    let [_key, entries] = items(stream)? else { return None };
    list(entries, entry).map(showing)
}

fn snapshot_answer(reply: &Reply) -> Option<Answer> {
    let groups = list(field(reply, "groups")?, group)?.into_iter().collect();
    Some(Answer { groups, ..showing(list(field(reply, "entries")?, entry)?) })
}

fn group(reply: &Reply) -> Option<(usize, GroupState)> {
    let state = GroupState {
        last_delivered: id(field(reply, "last-delivered-id")?)?,
        pending: list(field(reply, "pending")?, pending_in_group)?,
        held: list(field(reply, "consumers")?, held_by_consumer)?.concat(),
    };
    Some((number(field(reply, "name")?)?, state))
}

fn pending_in_group(reply: &Reply) -> Option<(EntryId, usize)> {
    let [entry, consumer, _delivered, _deliveries] = items(reply)? else { return None };
    Some((id(entry)?, number(consumer)?))
}

fn held_by_consumer(reply: &Reply) -> Option<Vec<(EntryId, usize)>> {
    let consumer = number(field(reply, "name")?)?;
    list(field(reply, "pending")?, |pending| Some((id(items(pending)?.first()?)?, consumer)))
}

fn showing(entries: Vec<StreamEntry>) -> Answer {
    Answer { entries, ..Answer::default() }
}

fn entry(reply: &Reply) -> Option<StreamEntry> {
    let [entry_id, fields] = items(reply)? else { return None };
    Some(StreamEntry { id: id(entry_id)?, token: number(field(fields, "token")?)? })
}

fn id(reply: &Reply) -> Option<EntryId> {
    let (ms, sequence) = text(reply)?.split_once('-')?;
    Some(EntryId(ms.parse().ok()?, sequence.parse().ok()?))
}

fn number<T: FromStr>(reply: &Reply) -> Option<T> {
    text(reply)?.parse().ok()
}

fn field<'a>(map: &'a Reply, name: &str) -> Option<&'a Reply> {
    items(map)?.chunks(2).find(|pair| text(&pair[0]) == Some(name))?.get(1)
}

fn list<T>(reply: &Reply, parse: impl Fn(&Reply) -> Option<T>) -> Option<Vec<T>> {
    items(reply)?.iter().map(parse).collect()
}

fn items(reply: &Reply) -> Option<&[Reply]> {
    if let Reply::Array(items) = reply { Some(items) } else { None }
}
