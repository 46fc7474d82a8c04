//! Which commands a client may send whose credential is [limited](Allowed) to some databases.

use bytes::Bytes;
use dkvs_core::keyspace::Keyspace;
use dkvs_proto::message::front_end::TopicKind;
use dkvs_transaction::failure::Failure;

use super::spec::{Execution, Handler, Spec};
use crate::keyspace::databases;
use crate::session::Allowed;

/// Checks a command that arrives while database `db` is selected.
pub(crate) fn check(allowed: Allowed, spec: &Spec, db: u8, arguments: &[Bytes]) -> Result<(), Failure> {
    match spec.run {
        Execution::Keys(_, Handler::Own(_)) => check_own(allowed, spec, arguments),
        Execution::Keys(..) | Execution::Script | Execution::Watch => allowed.check_number(db),
        Execution::Subscribe(TopicKind::Channel | TopicKind::Shard) => {
            allowed.check_channels(&arguments[1..])
        }
        Execution::Session(_) if spec.name == "select" => {
            // A wrong number gets the command's own error.
            databases::parse(&arguments[1]).map_or(Ok(()), |db| allowed.check_number(db))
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
fn check_own(allowed: Allowed, spec: &Spec, arguments: &[Bytes]) -> Result<(), Failure> {
    match spec.name {
        "dkvs.get" | "dkvs.put" | "dkvs.del" => allowed.check_keys(Keyspace::Quorum),
        "publish" | "spublish" => allowed.check_channels(&arguments[1..2]),
        "pubsub|numsub" | "pubsub|shardnumsub" => allowed.check_channels(&arguments[2..]),
        // These leave out the other databases and teams by themselves.
        "info" | "script|kill" | "pubsub|channels" | "pubsub|shardchannels" | "pubsub|numpat" => Ok(()),
        "wait" | "script|exists" | "script|load" => Ok(()),
        _ => Err(allowed.beyond(spec.name)),
    }
}
