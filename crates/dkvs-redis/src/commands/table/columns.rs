//! The constants with which the rows of the command table are written.

pub(super) use dkvs::Operation;
pub(super) use dkvs_auth::Role;
pub(super) use dkvs_proto::message::front_end::TopicKind::{Channel, Pattern, Shard};

use crate::commands::handlers::values;
pub(super) use crate::commands::spec::Access::{All, Change, Publish, Read, Replace};
pub(super) use crate::commands::spec::Execution::{
    Commands, Discard, Exec, Keys, Multi, Script, Session, Subcommand, Subscribe, Unsubscribe, Watch,
};
pub(super) use crate::commands::spec::Handler::{Atomic, Both, Database, Own, Reads};
use crate::commands::spec::{Execution, KeyPositions};
pub(super) use crate::commands::spec::{Flags, Spec, row};
pub(super) use crate::peers::drain::WhileDraining::{Closes, Fails, FailsIfAlone};

// Flags. The suffix `_ALL` marks commands that Redis does not call fast, `_NEW` those that it refuses when full, and
// `_COUNTED` those with a `numkeys` argument.
pub(super) const READ: Flags = Flags::reads(&["readonly", "fast"]);
pub(super) const READ_ALL: Flags = Flags::reads(&["readonly"]);
pub(super) const READ_COUNTED: Flags = Flags::reads(&["readonly", "movablekeys"]);
pub(super) const WRITE: Flags = Flags::writes(&["write", "fast"]);
pub(super) const WRITE_NEW: Flags = Flags::writes(&["write", "denyoom"]);
pub(super) const WRITE_COUNTED: Flags = Flags::writes(&["write", "movablekeys"]);
pub(super) const STORE_COUNTED: Flags = Flags::writes(&["write", "denyoom", "movablekeys"]);
pub(super) const BLOCKING: Flags = Flags::writes(&["write", "blocking"]);
pub(super) const BLOCKING_COUNTED: Flags = Flags::writes(&["write", "blocking", "movablekeys"]);
pub(super) const EVAL_RO: Flags = Flags::reads(&["readonly", "noscript", "stale", "movablekeys"]);
/// The role is checked for each command that the script calls.
pub(super) const EVAL: Flags =
    Flags { role: Role::Read, ..Flags::writes(&["noscript", "stale", "movablekeys"]) };
pub(super) const TALK: Flags = Flags::keyless(&["noscript", "loading", "stale", "fast"]);
pub(super) const PUBLISH: Flags =
    Flags { role: Role::Write, ..Flags::keyless(&["pubsub", "loading", "stale", "fast"]) };
pub(super) const LISTEN: Flags = Flags::keyless(&["pubsub", "noscript", "loading", "stale"]);
pub(super) const ADMIN: Flags =
    Flags { role: Role::Admin, ..Flags::keyless(&["admin", "noscript", "loading", "stale"]) };

// Keys.
pub(super) const NONE: KeyPositions = KeyPositions { first: 0, last: 0, step: 0 };
pub(super) const FIRST: KeyPositions = KeyPositions { first: 1, last: 1, step: 1 };
pub(super) const SECOND: KeyPositions = KeyPositions { first: 2, last: 2, step: 1 };
pub(super) const TWO: KeyPositions = KeyPositions { first: 1, last: 2, step: 1 };
pub(super) const EACH: KeyPositions = KeyPositions { first: 1, last: -1, step: 1 };
pub(super) const BUT_FIRST: KeyPositions = KeyPositions { first: 2, last: -1, step: 1 };
pub(super) const BUT_LAST: KeyPositions = KeyPositions { first: 1, last: -2, step: 1 };
pub(super) const PAIRS: KeyPositions = KeyPositions { first: 1, last: -1, step: 2 };

// Handlers for commands that `dkvs-commands` parses and runs. `READS_ANY` works on all keys. The others need a
// register, or else both a key and a command that merge.
pub(super) const READS_ANY: Execution = Keys(Read, Reads(values::one));
pub(super) const READS: Execution = Keys(Read, Atomic(values::one));
pub(super) const CHANGES: Execution = Keys(Change, Atomic(values::one));
pub(super) const CHANGES_SEVERAL: Execution = Keys(Change, Atomic(values::several));
/// For commands that only a bundle runs.
pub(super) const NEEDS_BUNDLE: Execution = Keys(All, Atomic(values::needs_bundle));
/// For commands whose keys follow a `numkeys`. The pipeline does not know these keys, so it orders the command against
/// all others.
pub(super) const COUNTED: Execution = Keys(All, Atomic(values::several));

/// A command with subcommands. `run` is for a request that names none.
pub(super) const fn family(
    name: &'static str,
    subcommands: &'static [Spec],
    run: Execution,
    help: &'static str,
) -> Spec {
    Spec { subcommands, ..row(name, "", TALK, NONE, run, help).arity(-2) }
}
