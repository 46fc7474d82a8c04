//! What a client may reach whose credential is limited to some databases.
//!
//! Such a client is never an admin, so the commands about the whole server are out of its reach already. Its channels
//! are those of its team, and those of its databases' keyspace events.

use bytes::Bytes;
use dkvs_auth::DatabaseLimit;
use dkvs_core::keyspace::Keyspace;
use dkvs_proto::message::channels::Team;
use dkvs_transaction::failure::{Failure, FailureKind};
use serde::{Deserialize, Serialize};

use crate::pubsub::{EVENT_PREFIXES, event_database, team_of};

/// A credential's limit.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Allowed {
    limit: DatabaseLimit,
}

impl Allowed {
    pub(super) fn new(limit: DatabaseLimit) -> Self {
        Self { limit }
    }

    pub(crate) fn has_keys(self, keyspace: Keyspace) -> bool {
        self.limit.allows(keyspace)
    }

    pub(crate) fn check_keys(self, keyspace: Keyspace) -> Result<(), Failure> {
        if self.has_keys(keyspace) { Ok(()) } else { Err(denied(&self.limit.refusal_of(keyspace))) }
    }

    pub(crate) fn team(self) -> Team {
        team_of(Some(self.limit))
    }

    /// Whether the client may use a channel. One that only looks like those of keyspace events is refused too.
    fn has_channel(self, name: &[u8]) -> bool {
        !EVENT_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            || event_database(name).is_some_and(|db| self.limit.allows_number(db))
    }

    pub(crate) fn check_channels(self, names: &[Bytes]) -> Result<(), Failure> {
        if names.iter().all(|name| self.has_channel(name)) {
            return Ok(());
        }
        Err(denied(&self.limit.refusal("the keyspace events of other databases")))
    }

    pub(crate) fn check_number(self, db: u8) -> Result<(), Failure> {
        if self.limit.allows_number(db) {
            return Ok(());
        }
        Err(denied(&format!(
            "this credential is limited to --db {}, which does not cover database {db}: SELECT one of its own, or end \
             the URL with that number",
            self.limit
        )))
    }

    /// The refusal of a command for all databases.
    pub(crate) fn beyond(self, command: &str) -> Failure {
        let name = command.to_uppercase().replace('|', " ");
        denied(&self.limit.refusal(format_args!("{name}, a command for all databases")))
    }
}

fn denied(reason: &str) -> Failure {
    Failure::new(FailureKind::Invalid, format!("NOPERM {reason}"))
}
