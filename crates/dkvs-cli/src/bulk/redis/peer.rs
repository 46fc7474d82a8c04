//! Puts the errors of one Redis server into words.

use std::cell::Cell;
use std::io;

use redis::{FromRedisValue, Value as Reply};

use crate::args::redis_url::RedisUrl;
use crate::failure::Failure;
use crate::printable::{escaped, one_line};

pub(super) const MOVING: &str =
    "slots of this Redis Cluster are moving, so keys could be missed: import when resharding is over";

/// The other end of a connection.
pub(super) struct Peer {
    pub(super) url: RedisUrl,
    has_answered: Cell<bool>,
}

impl Peer {
    pub(super) fn new(url: RedisUrl) -> Self {
        Self { url, has_answered: Cell::new(false) }
    }

    /// From now on, the end of the connection does not suggest a wrong URL or certificate.
    pub(super) fn note_answer(&self) {
        self.has_answered.set(true);
    }

    /// The result of a command on a key. `None` if the key has another type than the command needs.
    pub(super) fn of_key<A: FromRedisValue>(&self, key: &[u8], reply: Reply) -> Result<Option<A>, Failure> {
        match error_in(&reply) {
            None => self.parse(reply).map(Some),
            Some(reason) if reason.starts_with("WRONGTYPE") => Ok(None),
            Some(_) => Err(self.unreadable(key, &[reply])),
        }
    }

    pub(super) fn parse<A: FromRedisValue>(&self, reply: Reply) -> Result<A, Failure> {
        A::from_redis_value(reply).map_err(|_| self.nonsense())
    }

    /// The failure for the first error among the replies about a key.
    pub(super) fn unreadable(&self, key: &[u8], replies: &[Reply]) -> Failure {
        match replies.iter().find_map(error_in) {
            Some(reason) if reason.starts_with("MOVED ") || reason.starts_with("ASK ") => self.failed(MOVING),
            Some(reason) => self.failed(&format!("cannot read the key {}: {reason}", escaped(key))),
            None => self.nonsense(),
        }
    }

    /// The failure for a connection that has ended.
    pub(super) fn ended(&self, error: &io::Error) -> Failure {
        if self.has_answered.get() {
            self.failed(&format!("the connection has ended: {error}"))
        } else if self.url.is_tls {
            self.failed(
                "it closed the connection; if it asks for a client certificate, give one that it trusts with \
                 --cert and --key",
            )
        } else {
            self.failed("it closed the connection; is it a Redis server? For TLS, use rediss://")
        }
    }

    pub(super) fn nonsense(&self) -> Failure {
        self.failed("it sent another reply than Redis would; is it a Redis server?")
    }

    pub(super) fn failed(&self, reason: &str) -> Failure {
        failed(&self.url, reason)
    }
}

/// The text of an error reply, as Redis sent it.
pub(super) fn error_in(reply: &Reply) -> Option<String> {
    let Reply::ServerError(error) = reply else { return None };
    Some(format!("{} {}", error.code(), error.details().unwrap_or_default()))
}

pub(super) fn failed(url: &RedisUrl, reason: &str) -> Failure {
    Failure::Redis { url: one_line(&url.to_string()), reason: one_line(reason) }
}
