//! Checks whether a script may call a command, before the command runs.

use bytes::Bytes;
use dkvs_auth::Role;
use dkvs_commands::StreamRead;
use dkvs_transaction::failure::Failure;

use super::Invocation;
use crate::commands::lookup::checked;
use crate::commands::spec::Spec;

/// Commands that Redis runs in scripts but DKVS does not, because they need more than a working copy. The same holds
/// for the `HELP` of any command.
const ONLY_IN_SCRIPTS_OF_REDIS: [&str; 6] = ["cluster", "command", "info", "pubsub", "readonly", "slowlog"];

impl Invocation {
    /// Finds a command in the table, and checks that this script may call it.
    pub(super) fn admit(&self, words: &[Bytes]) -> Result<&'static Spec, Failure> {
        let spec = checked(words).map_err(|(spec, _)| match spec {
            Some(_) => Failure::fixed("ERR Wrong number of args calling Redis command from script"),
            None => Failure::unsupported("Unknown Redis command called from script"),
        })?;

        if !self.has_role_for(spec) {
            let text = "ACL failure in script: this user has no permissions to run the";
            Err(Failure::other(format_args!("{text} '{}' command", spec.name)))
        } else if spec.flags.role == Role::Write && self.call.is_read_only {
            Err(Failure::fixed("ERR Write commands are not allowed from read-only scripts."))
        } else if spec.reads_streams && StreamRead::parse(&words[0], &words[1..])?.block_ms.is_some() {
            let name = String::from_utf8_lossy(&words[0]);
            Err(Failure::other(format_args!("{name} command is not allowed with BLOCK option from scripts")))
        } else {
            Ok(spec)
        }
    }

    /// Whether the caller's role allows a command, whatever its arguments. `None` for an unknown one.
    pub(super) fn is_allowed(&self, words: &[Bytes]) -> Option<bool> {
        let spec = match checked(words) {
            Ok(spec) => spec,
            Err((spec, _)) => spec?,
        };
        Some(self.has_role_for(spec))
    }

    fn has_role_for(&self, spec: &Spec) -> bool {
        self.call.role.is_none_or(|role| role >= spec.flags.role)
    }
}

/// The refusal of a command that no script can run.
pub(super) fn not_in_scripts(spec: &Spec) -> Failure {
    let (command, subcommand) = spec.name.split_once('|').unwrap_or((spec.name, ""));
    if ONLY_IN_SCRIPTS_OF_REDIS.contains(&command) || subcommand == "help" {
        let name = spec.name.to_uppercase().replace('|', " ");
        Failure::unsupported(format_args!(
            "DKVS does not run {name} in a script: send it as a command of its own"
        ))
    } else {
        Failure::fixed("ERR This Redis command is not allowed from script")
    }
}
