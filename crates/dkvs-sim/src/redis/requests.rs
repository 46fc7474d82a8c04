//! The commands for each request in each form, and the meaning of their replies.
//!
//! A request has one *main* command. A script or `MULTI` adds a *probe*, which reads the key in the same step.

use dkvs_resp::Reply;

use super::connection::Words;
use super::{bank, stream};
use crate::history::redis::{Answer, KeyUse, Outcome, Request, Token};
use crate::history::registers::Name;
use crate::plan::{Form, Shape};

/// The digits of a token.
const TOKEN_LEN: usize = 6;

/// An append as a read-modify-write.
const APPEND: &str = "(function() local new = (redis.call('GET', KEYS[1]) or '') .. ARGV[1] \
                      redis.call('SET', KEYS[1], new) return #new end)()";

const APPEND_MEMBER: &str = "redis.call('ZADD', KEYS[1], redis.call('ZCARD', KEYS[1]), ARGV[1])";

const UNLOCK: &str = "redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0";

/// A call to be made.
#[derive(Clone, Debug)]
pub(super) struct Order {
    pub(super) name: Name,
    pub(super) kind: KeyUse,
    pub(super) request: Request,
    pub(super) form: Form,
    pub(super) shape: Shape,
    /// With [`Form::Watch`]: the journal that the client has read. Without it, the order is that read.
    pub(super) watched: Option<Vec<Token>>,
}

impl Order {
    /// The commands to send. The last one's reply tells the outcome.
    pub(super) fn commands(&self) -> Vec<Words> {
        if self.kind == KeyUse::Bank {
            return bank::commands(self.request, self.form);
        }
        if self.kind == KeyUse::Stream {
            return stream::commands(&self.name.key, self.request, self.form);
        }
        let (name, arguments) = self.main();
        let (probe, probe_arguments) = self.probe();
        let key = || self.name.key.clone();
        let on_key = |name: &str, arguments: Words| [vec![name.to_owned(), key()], arguments].concat();
        let multi =
            |inner: Vec<Words>| [vec![vec!["MULTI".into()]], inner, vec![vec!["EXEC".into()]]].concat();
        match (self.form, &self.watched) {
            (Form::Plain, _) => vec![on_key(name, arguments)],
            (Form::Blocking, _) => vec![on_key("BLPOP", vec!["0.2".into()])],
            (Form::Multi, _) => multi(vec![on_key(name, arguments), on_key(probe, probe_arguments)]),
            (Form::Watch, None) => vec![on_key("WATCH", vec![]), on_key(name, arguments)],
            (Form::Watch, Some(before)) => {
                let after = before.iter().map(|token| text(*token)).chain(arguments).collect();
                multi(vec![on_key("SET", vec![after])])
            }
            (Form::Script | Form::TimedScript, _) => {
                vec![[vec!["EVAL".into(), self.script(name), "1".into(), key()], arguments].concat()]
            }
        }
    }

    /// The main command, and its arguments after the key.
    fn main(&self) -> (&'static str, Words) {
        match self.request {
            Request::Read => self.read(),
            Request::Append(token) => match self.shape {
                Shape::String => ("APPEND", vec![text(token)]),
                Shape::List => ("RPUSH", vec![text(token)]),
                Shape::Hash => ("HSET", vec![text(token), text(token)]),
                Shape::SortedSet => ("ZADD", vec![text(token)]),
            },
            Request::Push(token) => ("RPUSH", vec![text(token)]),
            Request::Pop => ("LPOP", vec![]),
            Request::Lock(token, ttl_ms) => {
                ("SET", vec![text(token), "NX".into(), "PX".into(), ttl_ms.to_string()])
            }
            Request::Unlock(token) => ("DEL", vec![text(token)]),
            Request::Step(_) | Request::Stream(_) => {
                unreachable!("banks and streams have their own commands")
            }
        }
    }

    fn read(&self) -> (&'static str, Words) {
        let all = vec!["0".into(), "-1".into()];
        match (self.kind, self.shape) {
            (KeyUse::Queue, _) | (KeyUse::Journal, Shape::List) => ("LRANGE", all),
            (KeyUse::Lock, _) | (KeyUse::Journal, Shape::String) => ("GET", vec![]),
            (KeyUse::Journal, Shape::Hash) => ("HVALS", vec![]),
            (KeyUse::Journal, Shape::SortedSet) => ("ZRANGE", all),
            (KeyUse::Bank | KeyUse::Stream, _) => unreachable!("banks and streams have their own commands"),
        }
    }

    fn probe(&self) -> (&'static str, Words) {
        match self.kind {
            KeyUse::Journal | KeyUse::Bank | KeyUse::Stream => self.read(),
            KeyUse::Queue => ("LLEN", vec![]),
            KeyUse::Lock => ("PEXPIRETIME", vec![]),
        }
    }

    /// The random number is there for the trace, which shows whether it follows from the seed.
    fn script(&self, name: &str) -> String {
        let main = match self.request {
            Request::Append(_) if self.shape == Shape::String => APPEND.to_owned(),
            Request::Append(_) if self.shape == Shape::SortedSet => APPEND_MEMBER.to_owned(),
            Request::Unlock(_) => UNLOCK.to_owned(),
            Request::Read
            | Request::Push(_)
            | Request::Append(_)
            | Request::Pop
            | Request::Lock(..)
            | Request::Step(_)
            | Request::Stream(_) => {
                format!("redis.call('{name}', KEYS[1], unpack(ARGV))")
            }
        };
        let timed =
            if self.form == Form::TimedScript { ", redis.call('TIME'), math.random(1000)" } else { "" };
        let (probe, arguments) = self.probe();
        let arguments = arguments.iter().flat_map(|argument| [", ", argument]).collect::<String>();
        format!("return {{{main}, redis.call('{probe}', KEYS[1]{arguments}){timed}}}")
    }

    /// The outcome that the replies to [`commands`](Self::commands) stand for.
    pub(super) fn outcome(&self, replies: &[Reply]) -> Outcome {
        let is_error = |reply: &&Reply| matches!(reply, Reply::Error(_));
        // A read after a failed `WATCH` is of no use.
        let failed_watch = replies.first().filter(|_| self.form == Form::Watch).filter(is_error);
        let Some(reply) = failed_watch.or(replies.last()) else { unreachable!("an order has a command") };
        if self.kind == KeyUse::Bank {
            return bank::outcome(self.request, self.form, reply);
        }
        if self.kind == KeyUse::Stream {
            return stream::outcome(self.request, self.form, reply);
        }
        if let Reply::Error(text) = reply {
            return Outcome::of_error(text);
        }
        if *reply == Reply::NullArray && (self.watched.is_some() || self.form == Form::Blocking) {
            return Outcome::Aborted;
        }
        let answer = self.answer(reply).filter(|_| !replies.iter().any(|reply| is_error(&reply)));
        answer.map_or_else(|| Outcome::Malformed(format!("{replies:?}")), Outcome::Done)
    }

    fn answer(&self, reply: &Reply) -> Option<Answer> {
        let parts = if let Reply::Array(parts) = reply { &parts[..] } else { &[] };
        match (self.form, &self.watched, parts) {
            (Form::Plain, ..) | (Form::Watch, None, _) => self.main_answer(reply),
            (Form::Blocking, _, [Reply::Bulk(key), popped]) if *key == self.name.key => {
                self.main_answer(popped)
            }
            (Form::Watch, Some(before), [set]) => {
                let Request::Append(token) = self.request else { return None };
                let after = [&before[..], &[token]].concat();
                (*set == Reply::OK).then(|| Answer {
                    len: Some(after.len()),
                    tokens: Some(after),
                    ..Answer::default()
                })
            }
            (Form::Multi | Form::Script, _, [main, probe]) => self.probed(self.main_answer(main)?, probe),
            (Form::TimedScript, _, [main, probe, Reply::Array(time), Reply::Integer(_)]) => {
                let [Reply::Bulk(seconds), Reply::Bulk(micros)] = &time[..] else { return None };
                let time_ms = Some(number(seconds)? * 1_000 + number(micros)? / 1_000);
                Some(Answer { time_ms, ..self.probed(self.main_answer(main)?, probe)? })
            }
            _ => None,
        }
    }

    fn main_answer(&self, reply: &Reply) -> Option<Answer> {
        let mut answer = Answer::default();
        match (self.request, reply) {
            (Request::Read | Request::Pop, _) => answer.tokens = Some(tokens(reply)?),
            (Request::Append(_), Reply::Integer(len)) => {
                let len = usize::try_from(*len).ok()?;
                answer.len = match self.shape {
                    Shape::String => Some(len / TOKEN_LEN),
                    Shape::List => Some(len),
                    Shape::Hash | Shape::SortedSet if len == 1 => None,
                    Shape::Hash | Shape::SortedSet => return None,
                };
            }
            (Request::Push(_), Reply::Integer(1..))
            | (Request::Lock(..), Reply::Null)
            | (Request::Unlock(_), Reply::Integer(0)) => {}
            (Request::Lock(..), Reply::Status(_)) | (Request::Unlock(_), Reply::Integer(1)) => {
                answer.is_granted = true;
            }
            _ => return None,
        }
        Some(answer)
    }

    /// Adds the reply to the probe. `None` if it contradicts that to the main command.
    fn probed(&self, answer: Answer, probe: &Reply) -> Option<Answer> {
        let found = answer.tokens.as_ref().map(Vec::len).filter(|_| self.request == Request::Read);
        match (self.kind, probe) {
            (KeyUse::Journal, _) => {
                let after = tokens(probe)?;
                let is_consistent = found.or(answer.len).is_none_or(|len| len == after.len());
                let len = found.is_none().then_some(after.len());
                is_consistent.then_some(Answer { tokens: Some(after), len, ..answer })
            }
            (KeyUse::Queue, Reply::Integer(len)) => {
                found.is_none_or(|found| usize::try_from(*len) == Ok(found)).then_some(answer)
            }
            (KeyUse::Lock, Reply::Integer(expires)) => {
                let is_taken = matches!(self.request, Request::Lock(..)) && answer.is_granted;
                let has_holder = is_taken || found == Some(1);
                let expires = if has_holder { Some(u64::try_from(*expires).ok()?) } else { None };
                Some(Answer { expires, ..answer })
            }
            _ => None,
        }
    }
}

fn text(token: Token) -> String {
    format!("{token:0TOKEN_LEN$}")
}

fn number(digits: &[u8]) -> Option<u64> {
    str::from_utf8(digits).ok()?.parse().ok()
}

/// The tokens in a string, a list or nothing.
fn tokens(reply: &Reply) -> Option<Vec<Token>> {
    if let Reply::Array(items) = reply {
        return Some(items.iter().map(tokens).collect::<Option<Vec<_>>>()?.concat());
    }
    let Reply::Bulk(bytes) = reply else { return (*reply == Reply::Null).then(Vec::new) };
    bytes.chunks(TOKEN_LEN).map(number).collect()
}
