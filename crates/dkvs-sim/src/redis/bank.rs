//! The commands for the requests on the [bank](crate::history::bank), and the meaning of their replies.
//!
//! No script declares a key.

use dkvs_resp::Reply;

use super::connection::{Words, text, words};
use crate::history::bank::{AWAIT_TIMEOUT, BankKey, INBOX, OUTBOX, Route, Snapshot, Step, Token, WIDTH};
use crate::history::redis::{Answer, Outcome, Request};
use crate::plan::Form;

/// Runs each argument as a command, and replies as `EXEC` does.
const RUN_ALL: &str = "local replies = {} \
    for i, line in ipairs(ARGV) do \
        local words = {} \
        for word in line:gmatch('%S+') do words[#words + 1] = word end \
        replies[i] = redis.call(unpack(words)) \
    end \
    return replies";

const MOVE: &str = "local element = redis.call('LPOP', ARGV[1]) \
    if element then redis.call('RPUSH', ARGV[2], element) end \
    return element";

const SWAP: &str = "if redis.call('EXISTS', ARGV[1]) == 0 then return 0 end \
    redis.call('RENAME', ARGV[1], 'spare') \
    if redis.call('EXISTS', ARGV[2]) == 1 then redis.call('RENAME', ARGV[2], ARGV[1]) end \
    redis.call('RENAME', 'spare', ARGV[2]) \
    return 1";

/// The commands for a step, or else for a snapshot.
pub(super) fn commands(request: Request, form: Form) -> Vec<Words> {
    let Request::Step(step) = request else { return in_one_step(snapshot_lines(), form) };
    let plain = |line: String| vec![words(&line)];
    let with_receipt = |token: Token, first: String, second: String| {
        in_one_step(vec![first, second, format!("RPUSH receipts {token}"), "LINDEX receipts 0".into()], form)
    };
    match step {
        Step::Transfer(token, Route { from, to }) => with_receipt(
            token,
            format!("DECRBY account:{from} {token}"),
            format!("INCRBY account:{to} {token}"),
        ),
        Step::Add(token, to) => {
            with_receipt(token, format!("RPUSH list:{to} {token}"), format!("SADD set:{to} {token}"))
        }
        // A list, so that a tree expires with the key.
        Step::Lease(token, ttl_ms) => with_receipt(
            token,
            format!("RPUSH lease:{token} a b c d"),
            format!("PEXPIRE lease:{token} {ttl_ms}"),
        ),
        Step::Probe(token) => plain(format!("EXISTS lease:{token}")),
        Step::Fill(token, len, ttl_ms) => plain(format!("SET fill:{token} {} PX {ttl_ms}", "x".repeat(len))),
        Step::Flush if form == Form::Plain => plain("FLUSHDB".into()),
        Step::Flush => in_one_step(vec!["FLUSHDB".into()], form),
        Step::MoveElement(Route { from, to }) => match form {
            Form::Script | Form::TimedScript => eval(MOVE, words(&format!("list:{from} list:{to}"))),
            Form::Blocking => plain(format!("BLMOVE list:{from} list:{to} LEFT RIGHT 0.2")),
            Form::Plain | Form::Multi | Form::Watch => {
                plain(format!("LMOVE list:{from} list:{to} LEFT RIGHT"))
            }
        },
        Step::Await => {
            plain(format!("BLMOVE list:{INBOX} list:{OUTBOX} LEFT RIGHT {}", AWAIT_TIMEOUT / 1_000_000))
        }
        Step::MoveMember(member, Route { from, to }) => plain(format!("SMOVE set:{from} set:{to} {member}")),
        Step::Rename(Route { from, to }) => plain(format!("RENAMENX set:{from} set:{to}")),
        Step::Swap(Route { from, to }) => eval(SWAP, words(&format!("set:{from} set:{to}"))),
        Step::Watch(BankKey::Account(number)) => plain(format!("WATCH account:{number}")),
        Step::Watch(BankKey::List(number)) => plain(format!("WATCH list:{number}")),
        Step::Watch(BankKey::Set(number)) => plain(format!("WATCH set:{number}")),
        Step::Watch(BankKey::Spare) => plain("WATCH spare".into()),
        Step::Watch(BankKey::Unused) => plain("WATCH unused".into()),
    }
}

/// The outcome that the reply to the last of these commands stands for.
pub(super) fn outcome(request: Request, form: Form, reply: &Reply) -> Outcome {
    let answer = match (request, reply) {
        (Request::Step(Step::Rename(_)), Reply::Error(text)) if text == "ERR no such key" => {
            Some(Answer::default())
        }
        (_, Reply::Error(text)) => return Outcome::of_error(text),
        (_, Reply::NullArray) if form == Form::Watch => return Outcome::Aborted,
        (Request::Step(step), _) => step_answer(step, reply),
        _ => snapshot_answer(reply),
    };
    answer.map_or_else(|| Outcome::Malformed(format!("{reply:?}")), Outcome::Done)
}

fn snapshot_lines() -> Vec<String> {
    let mut lines = vec!["LRANGE receipts 0 -1".to_owned(), "KEYS lease:*".to_owned()];
    for number in 0..WIDTH {
        lines.push(format!("GET account:{number}"));
        lines.push(format!("LRANGE list:{number} 0 -1"));
        lines.push(format!("SMEMBERS set:{number}"));
    }
    lines
}

fn in_one_step(lines: Vec<String>, form: Form) -> Vec<Words> {
    if form == Form::Script {
        return eval(RUN_ALL, lines);
    }
    ["MULTI"].into_iter().chain(lines.iter().map(String::as_str)).chain(["EXEC"]).map(words).collect()
}

fn eval(script: &str, arguments: Words) -> Vec<Words> {
    vec![[vec!["EVAL".into(), script.into(), "0".into()], arguments].concat()]
}

fn step_answer(step: Step, reply: &Reply) -> Option<Answer> {
    let changed = Answer { is_granted: true, ..Answer::default() };
    match (step, reply) {
        (Step::Transfer(..) | Step::Add(..) | Step::Lease(..), Reply::Array(replies)) => {
            let [Reply::Integer(_), Reply::Integer(_), Reply::Integer(len), first] = &replies[..] else {
                return None;
            };
            Some(Answer {
                len: Some(usize::try_from(*len).ok()?),
                first_receipt: Some(token(first)?),
                ..changed
            })
        }
        (Step::Probe(lease), Reply::Integer(count @ (0 | 1))) => {
            let found = if *count == 1 { vec![lease] } else { Vec::new() };
            Some(Answer { tokens: Some(found), ..Answer::default() })
        }
        (Step::Fill(..) | Step::Flush, Reply::Status(_)) => Some(changed),
        (Step::Flush, Reply::Array(replies)) if replies[..] == [Reply::OK] => Some(changed),
        (Step::MoveElement(_) | Step::Await, Reply::Null | Reply::NullArray)
        | (Step::MoveMember(..) | Step::Rename(_) | Step::Swap(_), Reply::Integer(0))
        | (Step::Watch(_), Reply::Status(_)) => Some(Answer::default()),
        (Step::MoveElement(_) | Step::Await, _) => {
            Some(Answer { tokens: Some(vec![token(reply)?]), ..changed })
        }
        (Step::MoveMember(..) | Step::Rename(_) | Step::Swap(_), Reply::Integer(1)) => Some(changed),
        _ => None,
    }
}

fn snapshot_answer(reply: &Reply) -> Option<Answer> {
    let Reply::Array(replies) = reply else { return None };
    let mut replies = replies.iter();
    let receipts = tokens(replies.next()?)?;
    let mut snapshot = Snapshot { leases: tokens(replies.next()?)?, ..Snapshot::default() };
    for number in 0..WIDTH {
        let balance = replies.next()?;
        snapshot.accounts[number] = if *balance == Reply::Null { 0 } else { text(balance)?.parse().ok()? };
        snapshot.lists[number] = tokens(replies.next()?)?;
        snapshot.sets[number] = tokens(replies.next()?)?;
    }
    Some(Answer { tokens: Some(receipts), snapshot: Some(Box::new(snapshot)), ..Answer::default() })
}

fn tokens(reply: &Reply) -> Option<Vec<Token>> {
    if let Reply::Array(items) = reply { items.iter().map(token).collect() } else { None }
}

fn token(reply: &Reply) -> Option<Token> {
    text(reply)?.trim_start_matches("lease:").parse().ok()
}
