//! A connection's part in [tracking](crate::tracking), which tells clients when keys that they cache have changed. The
//! connection numbers its commands, tracks the keys that it reads outside bundles, and writes its invalidations between
//! the replies. Keys outside bundles are called *unfollowed*, because the front end does not see what other front ends
//! write to them.

use std::time::Duration;

use bytes::Bytes;
use dkvs::Operation;
use dkvs_commands::is;
use dkvs_core::keyspace::Keyspace;
use dkvs_proto::message::refused::USE_BUNDLE;
use dkvs_transaction::failure::Failure;
use tokio::time::timeout;

use super::Connection;
use super::io::WRITE_LEN;
use crate::commands::handlers::tracking::follow_bundles;
use crate::commands::spec::{Answer, Execution, Spec};
use crate::session::{Session, TrackingMode};
use crate::tracking::TrackedCommand;

/// A command number that sorts after all real ones.
pub(super) const NO_COMMAND: u64 = u64::MAX;

/// A client with broadcasts gets its `OK` after this time, even if some writers have not answered yet.
const CONFIRMATION_MAX: Duration = Duration::from_millis(500);

/// What a command may have done with its keys.
#[derive(Clone, Copy)]
pub(super) struct KeyUse {
    pub(super) may_read: bool,
    pub(super) may_write: bool,
}

impl Connection {
    /// Decides whether the command that is about to begin is tracked.
    pub(super) fn choose_tracking(&mut self, spec: &Spec) -> Result<(), Failure> {
        let Some(tracker) = &mut self.session.tracker else { return Ok(()) };
        // A transaction is one step, so a `CLIENT CACHING YES` anywhere in it holds for all of it.
        tracker.has_exception |=
            spec.name == "client|caching" && self.queue.is_some() && tracker.mode == TrackingMode::OptIn;
        let tracked = tracker.next_command();
        let goes_on = self.queue.is_some() && !matches!(spec.run, Execution::Exec | Execution::Discard);
        let is_in_multi = goes_on || matches!(spec.run, Execution::Multi);
        tracker.has_exception &= is_in_multi || spec.name.starts_with("client|");

        let has_broadcasts = tracker.mode == TrackingMode::Broadcast;
        if has_broadcasts && (spec.is_read() || matches!(spec.run, Execution::Exec | Execution::Script)) {
            tracker.reader.note_read(tracker.command);
        }

        let is_redirected =
            tracked.as_ref().is_some_and(|tracked| tracked.is_cached && tracked.reader.redirect().is_some());
        self.session.caller.tracked = tracked;
        if (is_redirected || has_broadcasts) && spec.is_read() && !self.is_followed(self.command_db()) {
            // Clients with a redirect treat each invalidation as a change. But unfollowed keys are also invalidated by
            // a timer, which would report changes that never happened.
            return Err(Failure::unsupported(format_args!(
                "with REDIRECT or BCAST, only the keys of a bundle are tracked: {USE_BUNDLE}"
            )));
        }
        Ok(())
    }

    /// Runs `CLIENT TRACKING`. Broadcasts need the numbering before it, and their writers before its reply.
    pub(super) async fn switch_tracking(
        &mut self,
        run: fn(&mut Session, &[Bytes]) -> Answer,
        arguments: &[Bytes],
    ) -> Answer {
        let front_end = self.session.caller.front_end.clone();
        if arguments.iter().any(|word| is(word, "BCAST")) {
            front_end.databases.await_numbering().await?;
        }
        let answer = run(&mut self.session, arguments);
        if let Some(tracker) = &self.session.tracker {
            let _ = timeout(CONFIRMATION_MAX, follow_bundles(&self.session)).await;
            front_end.tracking.broadcasts.confirm(&tracker.reader);
        }
        answer
    }

    /// The number of the present command, for [`deliver_invalidations`](Self::deliver_invalidations).
    pub(super) fn command_number(&self) -> u64 {
        self.session.tracker.as_ref().map_or(NO_COMMAND, |tracker| tracker.command)
    }

    /// Whether [`track`](Self::track) may have anything to do.
    pub(super) fn may_track(&self) -> bool {
        self.session.tracker.is_some() || self.session.front_end().tracking.has_unfollowed()
    }

    /// Notes the keys of a command in database `db` that has ended, whatever its outcome.
    pub(super) fn track(&self, spec: &Spec, arguments: &[Bytes], db: u8, tracked: Option<&TrackedCommand>) {
        if spec.operation() == Some(Operation::Delete) && spec.keys.first == 0 {
            return self.session.front_end().tracking.invalidate_all_unfollowed();
        }
        let is_script = matches!(spec.run, Execution::Script);
        let may_write =
            if is_script { spec.operation() != Some(Operation::Get) } else { spec.may_write(arguments) };
        self.track_keys(
            spec.all_keys(arguments),
            KeyUse { may_read: is_script || !may_write, may_write },
            db,
            tracked,
        );
    }

    /// Like [`track`](Self::track), for keys that are known.
    pub(super) fn track_keys<'k>(
        &self,
        keys: impl Iterator<Item = &'k Bytes>,
        KeyUse { may_read, may_write }: KeyUse,
        db: u8,
        tracked: Option<&TrackedCommand>,
    ) {
        if self.is_followed(db) {
            return;
        }
        let tracking = &self.session.front_end().tracking;
        for key in keys {
            if may_write {
                tracking.invalidate_unfollowed(key, tracked.filter(|tracked| tracked.has_no_loop));
            }
            if let Some(tracked) = tracked.filter(|tracked| may_read && tracked.is_cached) {
                tracking.add_unfollowed(key, tracked);
            }
        }
    }

    pub(super) fn has_invalidations(&self) -> bool {
        self.session.client.invalidations.has_any()
    }

    /// Appends the invalidations that may come before the reply to the command with this number.
    pub(super) async fn deliver_invalidations(&mut self, command: u64) -> std::io::Result<()> {
        // No invalidation may appear inside the reply to `EXEC`.
        if self.session.caller.is_in_exec {
            return Ok(());
        }
        let version = self.session.version;
        for queued in self.session.client.invalidations.take_before(command) {
            if let Some(message) = queued.into_message(version, self.session.subscriber.is_some()) {
                self.output.push(&message, version);
            }
            if self.output.len() >= WRITE_LEN {
                self.write().await?;
            }
        }
        Ok(())
    }

    fn is_followed(&self, db: u8) -> bool {
        self.session.front_end().databases.keyspace(db).is_some_and(Keyspace::is_followed)
    }
}
