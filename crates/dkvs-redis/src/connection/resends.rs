//! Keeps a write from counting once for each time that its client has timed out.
//!
//! A client that gets no reply closes its connection, opens another, and sends its commands again. A busy Redis answers
//! no handshake, so there the client sends nothing until the first copy has run, and a command counts at most twice. A
//! front end has to answer handshakes, because other keys are served meanwhile. So it recognizes the resend itself:
//!
//! | a client that has timed out on | its commands |
//! |---|---|
//! | a write that no client has [abandoned](crate::peers::abandoned) of late | go on, and count as abandoned |
//! | an abandoned write, so a *resend* | are withdrawn, unless their commit has begun |
//!
//! A resend does not start before the first copy has ended. So only that copy counts, and the one that gets its reply.
//!
//! A client counts as timed out only if it is known to wait for replies, and has waited a while for this one before it
//! closed. One that writes and closes, or has turned replies off, gets all its writes in.

use bytes::Bytes;
use dkvs_lua::Script;
use tokio_util::codec::Decoder as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Connection;
use super::multi::Queue;
use crate::commands::lookup::checked;
use crate::commands::spec::{Execution, Spec};
use crate::peers::abandoned::{Abandoned, FirstCopy};
use crate::session::Replies;

/// So many commands of a transaction make its fingerprint, together with their number.
const HASHED_COMMANDS_MAX: usize = 256;

/// The search for a write behind reads covers about 1 MiB, so that it holds up no other connection.
const SEARCHED_CHUNKS_MAX: usize = 16;

/// The fingerprints of the writes with which a resend of this connection's requests would begin.
#[derive(Default)]
pub(super) struct Resends {
    /// The first write that has no reply yet. Some libraries send again from there.
    first_unanswered: Option<u64>,
    /// The first write since the client's requests last came to an end. Others send their whole pipeline again.
    first_of_pipeline: Option<u64>,
    /// Whether the present pipeline repeats an abandoned write.
    pub(super) is_resend: bool,
    /// Its writes, once its client has timed out.
    abandoned: Vec<Abandoned>,
}

impl Resends {
    pub(super) fn has_unanswered_write(&self) -> bool {
        self.first_unanswered.is_some()
    }

    /// Notes that all requests so far have their replies. `is_pipeline_over` if no further one has begun.
    pub(super) fn note_answered(&mut self, is_pipeline_over: bool) {
        self.first_unanswered = None;
        if is_pipeline_over {
            self.first_of_pipeline = None;
            self.is_resend = false;
        }
    }

    fn fingerprints(&self) -> impl Iterator<Item = u64> + use<> {
        let earlier = self.first_of_pipeline.filter(|first| Some(*first) != self.first_unanswered);
        self.first_unanswered.into_iter().chain(earlier)
    }
}

impl Connection {
    /// Looks at a command that is about to start. If it is a resend, this waits for the end of the first copy.
    pub(super) async fn hold_if_resent(&mut self, spec: &Spec, arguments: &[Bytes]) {
        if self.resends.has_unanswered_write() {
            return;
        }
        let db = self.session.caller.db;
        let Some(fingerprint) = fingerprint(db, spec, arguments, self.queue.as_ref()) else { return };
        self.resends.first_unanswered = Some(fingerprint);
        self.resends.first_of_pipeline.get_or_insert(fingerprint);
        let writes = &self.session.front_end().peers.abandoned;
        let Some(first_copy) = writes.first_copy(fingerprint).filter(|_| self.may_time_out()) else { return };
        self.resends.is_resend = true;
        if first_copy == FirstCopy::Waiting {
            let writes = writes.clone();
            Box::pin(self.attend(writes.until_ended(fingerprint))).await;
        }
    }

    /// Looks the present writes up again, because the news of their first copy may have come just after them.
    pub(super) fn recheck_resend(&mut self) {
        let writes = &self.session.front_end().peers.abandoned;
        self.resends.is_resend |=
            self.resends.fingerprints().any(|fingerprint| writes.first_copy(fingerprint).is_some());
    }

    /// Whether the client is there, and of the kind that waits for its replies.
    pub(super) fn may_time_out(&self) -> bool {
        self.presence.awaits_replies() && self.session.replies == Replies::On
    }

    /// Decides about the commands of a client that has timed out. Returns whether they are to be withdrawn.
    pub(super) fn note_timeout(&mut self) -> bool {
        if !self.resends.has_unanswered_write() {
            let Some(fingerprint) = self.first_write_ahead() else { return false };
            self.resends.first_unanswered = Some(fingerprint);
            self.recheck_resend();
        }
        let writes = &self.session.front_end().peers.abandoned;
        let fingerprints = || self.resends.fingerprints();
        // A batch must not stop halfway.
        if self.resends.is_resend && !self.session.caller.is_in_exec {
            fingerprints().for_each(|fingerprint| writes.note_resend(fingerprint));
            return true;
        }
        self.resends.abandoned = fingerprints().map(|fingerprint| writes.add(fingerprint)).collect();
        false
    }

    /// The fingerprint of the first write that has arrived behind a waiting read, and so has not been looked at yet.
    fn first_write_ahead(&self) -> Option<u64> {
        let mut requests = self.input.clone();
        self.backlog.chunks().take(SEARCHED_CHUNKS_MAX).for_each(|chunk| requests.extend_from_slice(chunk));
        let mut decoder = self.decoder.clone();
        let db = self.session.caller.db;
        // The reply to `MULTI` waits for the read too, so a queue is still empty.
        let mut queue = self.queue.as_ref().map(|_| Queue::new(db));
        loop {
            let arguments = decoder.decode(&mut requests).ok()??;
            let Some(spec) = checked(&arguments).ok().filter(|spec| spec.check(&self.session).is_ok()) else {
                continue;
            };
            if let Some(fingerprint) = fingerprint(db, spec, &arguments, queue.as_ref()) {
                return Some(fingerprint);
            }
            if matches!(spec.run, Execution::Multi) {
                queue = Some(Queue::new(db));
            } else if !spec.is_queued {
                queue = None;
            } else if let Some(queue) = &mut queue {
                queue.push(spec, arguments);
            }
        }
    }
}

/// A hash that all servers agree on. `None` unless the command may write. For `EXEC`, `queue` has the commands.
fn fingerprint(db: u8, spec: &Spec, arguments: &[Bytes], queue: Option<&Queue>) -> Option<u64> {
    let Some(Queue { commands, .. }) = queue else {
        return spec.may_write(arguments).then(|| hash_command(db.into(), spec, arguments));
    };
    if !matches!(spec.run, Execution::Exec)
        || !commands.iter().any(|queued| queued.spec.may_write(&queued.arguments))
    {
        return None;
    }
    let mut hash = xxh3_64_with_seed(&[db], commands.len() as u64);
    for queued in commands.iter().take(HASHED_COMMANDS_MAX) {
        hash = hash_command(hash, queued.spec, &queued.arguments);
    }
    Some(hash)
}

fn hash_command(seed: u64, spec: &Spec, arguments: &[Bytes]) -> u64 {
    // On a new connection, ioredis sends `EVAL` where it has sent `EVALSHA` before.
    let (mut hash, rest) = match spec.name {
        "eval" => (xxh3_64_with_seed(Script::new(arguments[1].clone()).sha().as_bytes(), seed), 2),
        "evalsha" => (xxh3_64_with_seed(&arguments[1], seed), 2),
        name => (xxh3_64_with_seed(name.as_bytes(), seed), 1),
    };
    for argument in &arguments[rest..] {
        hash = xxh3_64_with_seed(argument, hash);
    }
    hash
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(db: u8, command: &str) -> Option<u64> {
        let words: Vec<Bytes> = command.split(' ').map(|word| word.to_owned().into()).collect();
        fingerprint(db, checked(&words).ok().unwrap(), &words, None)
    }

    #[test]
    fn only_the_same_write_has_the_same_fingerprint() {
        let sha = Script::new("return(1)".into()).sha().to_owned();
        assert_eq!(of(16, "EVAL return(1) 1 k"), of(16, &format!("EVALSHA {sha} 1 k")));
        assert_eq!(of(16, "INCR a"), of(16, "incr a"));
        assert_eq!(of(16, "GET a"), None);
        let mut all =
            ["INCR a", "DECR a", "INCR b", "SET a bc", "SET ab c", "EVAL return(1) 0", "EVAL return(2) 0"]
                .map(|command| of(16, command).unwrap())
                .to_vec();
        all.extend(of(17, "INCR a"));
        assert_eq!(std::collections::BTreeSet::from_iter(&all).len(), all.len());
    }
}
