//! Watchers of registers. Versions order a register's states, and a read always returns the current one. All watchers
//! of one register and command share a *feed*, the task that follows its state.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::{Command, Reply, Slot};
use dkvs_proto::message::watch::Interest;
use tokio::time::Instant;

use super::{Decided, RegisterDriver, Versioned, nonsense};
use crate::error::Error;
use crate::routing::snapshot::Chosen;
use crate::watch::shared::Topic;
use crate::watch::state::{RegisterState, State};
use crate::watch::subscription::Subscription;
use crate::watch::{Watch, Watcher};

/// Builds an item of the watch from a version and a reply.
type Decode<T> = fn(u64, Reply) -> Result<T, Error>;

struct RegisterWatcher<T> {
    register: RegisterDriver,
    topic: Topic,
    decode: Decode<T>,
    /// The command's reply when the register has no value.
    absent: Bytes,
    /// The last state that the caller has seen. Its reply is empty if the caller has only named its version.
    shown: Option<RegisterState>,
}

impl RegisterDriver {
    /// Watches the values that follow the version `after`, or all from the current one on.
    pub fn watch_values(&self, after: Option<u64>) -> Watch<Option<Versioned>> {
        self.watch_as(&Command::Fetch, false, after, Versioned::of)
    }

    /// Watches the reply of a read-only command: yields it now, and again for each later version of the register.
    pub fn watch_reply(&self, command: &Command) -> Watch<Reply> {
        self.watch_as(command, false, None, |_, reply| Ok(reply))
    }

    /// Watches the reply of `command`. With `is_reply_only`, a new version with the same reply yields no item.
    pub fn watch_as<T: Send + 'static>(
        &self,
        command: &Command,
        is_reply_only: bool,
        after: Option<u64>,
        decode: Decode<T>,
    ) -> Watch<T> {
        let absent = command.run(&mut Slot::new(None, 0)).encode();
        let shown = after.map(|version| RegisterState {
            version,
            reply: if version == 0 { absent.clone() } else { Bytes::new() },
        });
        let topic = self.topic(command, is_reply_only);
        Watch::of(RegisterWatcher { register: self.clone(), topic, decode, absent, shown })
    }

    /// The topic of a watch on the reply to `command`.
    pub fn topic(&self, command: &Command, is_reply_only: bool) -> Topic {
        let interest =
            Interest::Register { name: self.name.clone(), command: command.encode(), is_reply_only };
        Topic { interest, chosen: Chosen::default() }
    }

    pub(crate) async fn read_state(&self, command: Bytes) -> Result<RegisterState, Error> {
        let Decided { version, reply, .. } = self.read_since(Instant::now(), command.clone()).await?;
        let state = RegisterState { version, reply };
        if !state.is_too_long() || command != Command::Fetch.encode() {
            return Ok(state);
        }
        let read = self.fetch_long().await?;
        Ok(RegisterState { version: read.version, reply: read.result.encode() })
    }
}

impl<T: Send + 'static> Watcher for RegisterWatcher<T> {
    type Item = T;

    async fn begin(&mut self, _: Duration) -> Result<(Subscription, Arc<State>), Error> {
        self.register.check()?;
        let subscription = self.register.driver.subscribe(&self.topic, None)?;
        // Version 0 only says that the caller has seen no value. The feed may be at an earlier deletion than the
        // caller, so this case always needs a fresh read.
        let named = self.shown.as_ref().map(|shown| shown.version).filter(|version| *version > 0);
        let is_recent = |state: &Arc<State>| named.is_some_and(|named| state.register().version >= named);
        let state = match subscription.current().filter(is_recent) {
            Some(state) => state,
            None => subscription.fresh().await?,
        };
        let present = state.register().version;
        // The caller's version cannot be ahead of the register. Version 0 is exempt: the tombstone may be collected.
        if let Some(named) = named.filter(|named| (1..*named).contains(&present)) {
            return Err(Error::Usage(format!(
                "the register is at version {present}, and has never had {named}, unless its disks were put back: name \
                 a version that a new read tells"
            )));
        }
        Ok((subscription, state))
    }

    fn show(&mut self, state: &State) -> Result<Option<T>, Error> {
        let next = state.register();
        let ignores_version = self.topic.is_reply_only() || next.reply == self.absent;
        let is_same = |shown: RegisterState| {
            shown.version == next.version || ignores_version && shown.reply == next.reply
        };
        if self.shown.replace(next.clone()).is_some_and(is_same) {
            return Ok(None);
        }
        (self.decode)(next.version, Reply::decode(&next.reply).ok_or_else(nonsense)?).map(Some)
    }
}
