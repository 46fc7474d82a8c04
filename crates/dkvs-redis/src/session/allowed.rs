//! What a client may reach whose credential is limited to some databases.
//!
//! Such a client is never an admin, so the commands about the whole server are out of its reach already. Its channels
//! are those of its team, and those of its databases' keyspace events.

use bytes::Bytes;
use dkvs_auth::DatabaseLimit;
use dkvs_core::keyspace::Keyspace;
use dkvs_proto::message::admin::StatedNumbering;
use dkvs_proto::message::channels::Team;
use dkvs_proto::message::front_end::TopicKind;
use dkvs_transaction::failure::{Failure, FailureKind};
use serde::{Deserialize, Serialize};

use crate::commands::spec::{Execution, Handler, Spec};
use crate::keyspace::databases;
use crate::pubsub::{EVENT_PREFIXES, event_database, team_of};

/// A credential's limit.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Allowed {
    limit: DatabaseLimit,
    /// Only a front end of protocol 19 reads this, in a command that is forwarded to it.
    numbering: StatedNumbering,
}

impl Allowed {
    pub(super) fn new(limit: DatabaseLimit) -> Self {
        Self { limit, numbering: StatedNumbering::Bundles }
    }

    /// Checks a command that arrives while database `db` is selected.
    pub(crate) fn check(self, spec: &Spec, db: u8, arguments: &[Bytes]) -> Result<(), Failure> {
        match spec.run {
            Execution::Keys(_, Handler::Own(_)) => self.check_own(spec, arguments),
            Execution::Keys(..) | Execution::Script | Execution::Watch => self.check_number(db),
            Execution::Subscribe(TopicKind::Channel | TopicKind::Shard) => {
                self.check_channels(&arguments[1..])
            }
            Execution::Session(_) if spec.name == "select" => {
                // A wrong number gets the command's own error.
                databases::parse(&arguments[1]).map_or(Ok(()), |db| self.check_number(db))
            }
            // A pattern may match any channel, so its messages are filtered when they are delivered.
            Execution::Subscribe(TopicKind::Pattern)
            | Execution::Unsubscribe(_)
            | Execution::Session(_)
            | Execution::Commands(_)
            | Execution::Subcommand
            | Execution::Multi
            | Execution::Exec
            | Execution::Discard => Ok(()),
        }
    }

    /// Checks a command that ignores the selected database. One that is not listed here is refused.
    fn check_own(self, spec: &Spec, arguments: &[Bytes]) -> Result<(), Failure> {
        match spec.name {
            "dkvs.get" | "dkvs.put" | "dkvs.del" => self.check_keys(Keyspace::Quorum),
            "publish" | "spublish" => self.check_channels(&arguments[1..2]),
            "pubsub|numsub" | "pubsub|shardnumsub" => self.check_channels(&arguments[2..]),
            // These leave out the other databases and teams by themselves.
            "info" | "script|kill" | "pubsub|channels" | "pubsub|shardchannels" | "pubsub|numpat" => Ok(()),
            "wait" | "script|exists" | "script|load" => Ok(()),
            _ => Err(self.beyond(spec)),
        }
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

    fn check_number(self, db: u8) -> Result<(), Failure> {
        if self.limit.allows_number(db) {
            return Ok(());
        }
        Err(denied(&format!(
            "this credential is limited to --db {}, which does not cover database {db}: SELECT one of its own, or end \
             the URL with that number",
            self.limit
        )))
    }

    fn beyond(self, spec: &Spec) -> Failure {
        let name = spec.name.to_uppercase().replace('|', " ");
        denied(&self.limit.refusal(format_args!("{name}, a command for all databases")))
    }
}

fn denied(reason: &str) -> Failure {
    Failure::new(FailureKind::Invalid, format!("NOPERM {reason}"))
}
