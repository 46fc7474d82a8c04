//! Keeps a write from being applied again each time that its client times out and resends it.
//!
//! A client that gets no reply closes its connection, opens another, and sends its commands again. The original
//! commands are the *first copy*. A Redis that is busy with a script answers no handshake for five seconds, so the
//! client cannot resend until the first copy has run. A front end gets the same effect by delaying the `SELECT` of a
//! bundle in which a first copy waits. But other handshakes do not reveal which key the client wants, so the front end
//! also recognizes the resend itself, by hashes of its writes (*fingerprints*):
//!
//! | a client that has timed out on | its commands |
//! |---|---|
//! | writes that no client has [abandoned](crate::peers::abandoned) recently | continue, and are recorded as abandoned |
//! | abandoned writes, so a *resend* | are withdrawn, unless their commit has begun |
//!
//! A resend does not start before the first copy has ended. So only two copies take effect: the first, and the one that
//! gets its reply.
//!
//! A client is considered timed out only if it is known to wait for replies, and waited a while for this reply before
//! it closed. So if a client writes and closes at once, or has turned replies off, all its writes take effect.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout_at;

use super::Connection;
use super::fingerprint::Fingerprints;
use super::io::READ_LEN_LONG;
use super::multi::Queue;
use crate::commands::spec::Spec;
use crate::keyspace::databases;
use crate::peers::abandoned::{Abandoned, FirstCopy};
use crate::session::Replies;

/// `SELECT` waits only behind writes that were abandoned within this time, so that an operator can still connect to
/// send `SCRIPT KILL`.
const SELECT_HELD_MAX: Duration = Duration::from_secs(5);

/// What a connection knows of the requests that have no reply yet.
#[derive(Default)]
pub(super) struct Resends {
    /// The fingerprints of the writes that have begun.
    fingerprints: Fingerprints,
    /// The fingerprint of the abandoned writes that these requests repeat.
    repeated: Option<u64>,
    /// Whether these requests continue a pipeline that has had replies. Such a client is being served, so nothing is
    /// withdrawn.
    is_partly_answered: bool,
    /// Set once the client has timed out.
    abandoned: Option<Box<Abandoned>>,
}

impl Resends {
    pub(super) fn has_unanswered_write(&self) -> bool {
        !self.fingerprints.all().is_empty()
    }

    pub(super) fn is_resend(&self) -> bool {
        self.repeated.is_some()
    }

    /// Records that all requests so far have their replies. `is_pipeline_over` means that no further request has begun.
    pub(super) fn note_answered(&mut self, is_pipeline_over: bool) {
        self.is_partly_answered =
            !is_pipeline_over && (self.is_partly_answered || self.has_unanswered_write());
        self.fingerprints = Fingerprints::default();
        self.repeated = None;
    }

    pub(super) fn note_outage(&mut self) {
        if let Some(abandoned) = &mut self.abandoned {
            abandoned.has_failed = true;
        }
    }
}

impl Connection {
    /// Delays a command that is about to start, if it may lead to a second copy of a write that is still waiting.
    pub(super) async fn hold_if_resent(&mut self, spec: &Spec, arguments: &[Bytes]) {
        let had_write = self.resends.has_unanswered_write();
        self.resends.fingerprints.add(self.session.caller.db, spec, arguments, self.queue.as_ref());
        if self.session.front_end().peers.abandoned.is_empty() {
            return;
        }
        // Boxed, so that these rare paths do not enlarge every command's future.
        if spec.name == "select" && self.queue.is_none() {
            Box::pin(self.hold_select(&arguments[1])).await;
        } else if !had_write && self.resends.has_unanswered_write() {
            Box::pin(self.hold_resend()).await;
        }
    }

    /// Whether the client is connected and known to wait for its replies, so that it can time out.
    pub(super) fn may_time_out(&self) -> bool {
        self.presence.awaits_replies() && self.session.replies == Replies::On
    }

    /// Checks again whether the waiting requests are a resend. News of their first copy, or more of the requests, may
    /// have arrived meanwhile.
    pub(super) fn recheck_resend(&mut self) {
        if !self.session.front_end().peers.abandoned.is_empty() {
            self.find_first_copy(self.queue.is_some());
        }
    }

    /// Records that the client has timed out. Returns whether its commands are a resend, which must be withdrawn.
    pub(super) fn note_timeout(&mut self) -> bool {
        let mut last = self.resends.fingerprints.all().last().copied();
        if last.is_none() {
            // The client timed out on a read, but writes may be waiting behind it.
            self.recheck_resend();
            last = self.arrived_writes(self.queue.is_some()).all().last().copied();
        }
        let writes = &self.session.front_end().peers.abandoned;
        if let Some(repeated) = self.resends.repeated
            && !self.must_go_on()
        {
            writes.note_timeout(repeated);
            return true;
        }
        let bundle = self.bundle_of(self.session.caller.db);
        self.resends.abandoned = last.map(|last| Box::new(writes.add(last, bundle)));
        false
    }

    /// Whether the commands run even if their client has timed out. An `EXEC` that runs its commands one by one must
    /// not stop halfway. A pipeline that is very long, or has had replies, may be a bulk load whose client has only
    /// closed its sending side.
    pub(super) fn must_go_on(&self) -> bool {
        self.session.caller.is_in_exec
            || self.resends.is_partly_answered
            || self.backlog.len() >= READ_LEN_LONG
    }

    /// Delays the `SELECT` of a bundle that has an abandoned write. All commands there would wait behind that write
    /// anyway.
    async fn hold_select(&mut self, db: &[u8]) {
        let writes = self.session.front_end().peers.abandoned.clone();
        let bundle = databases::parse(db).ok().and_then(|db| self.bundle_of(db));
        if let Some((fingerprint, since)) = bundle.and_then(|bundle| writes.oldest_in(bundle))
            && !self.presence.has_left()
        {
            let _ = self.attend(timeout_at(since + SELECT_HELD_MAX, writes.until_ended(fingerprint))).await;
            if self.presence.has_left() {
                // The client may have connected to resend that write, and will try again.
                writes.note_timeout(fingerprint);
            }
        }
    }

    /// Delays the first write of a pipeline while its first copy still waits.
    async fn hold_resend(&mut self) {
        // The first write is a single command or `EXEC`, so the requests behind it are outside any transaction.
        if self.find_first_copy(false) == Some(FirstCopy::Waiting)
            && let Some(fingerprint) = self.resends.repeated
        {
            let writes = self.session.front_end().peers.abandoned.clone();
            self.attend(writes.until_ended(fingerprint)).await;
        }
    }

    /// Checks whether the requests that have arrived begin with abandoned writes, and records the match.
    fn find_first_copy(&mut self, is_in_multi: bool) -> Option<FirstCopy> {
        if !self.may_time_out() || self.resends.is_partly_answered {
            return None;
        }
        let writes = &self.session.front_end().peers.abandoned;
        let arrived = self.arrived_writes(is_in_multi);
        let with_first_copy = |fingerprint: &u64| Some((*fingerprint, writes.first_copy(*fingerprint)?));
        let (fingerprint, first_copy) = arrived.all().iter().rev().find_map(with_first_copy)?;
        self.resends.repeated = Some(fingerprint);
        Some(first_copy)
    }

    /// The fingerprints of the writes that have begun, and of those that have arrived behind them.
    fn arrived_writes(&self, is_in_multi: bool) -> Fingerprints {
        let db = self.session.caller.db;
        let mut requests = self.input.clone();
        self.backlog.chunks().for_each(|chunk| requests.extend_from_slice(chunk));
        // The reply to `MULTI` waits for all earlier commands, so the queue is empty while any of them waits.
        let queue = is_in_multi.then(|| Queue::new(db));
        let mut fingerprints = self.resends.fingerprints.clone();
        fingerprints.add_undecoded(db, requests, self.decoder.clone(), queue);
        fingerprints
    }

    fn bundle_of(&self, db: u8) -> Option<u8> {
        Some(self.session.front_end().databases.keyspace(db)?.shared_register()?.db)
    }
}
