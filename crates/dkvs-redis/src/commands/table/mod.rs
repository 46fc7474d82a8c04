//! The command table: one row for each command, in the groups of Redis's `HELP`.
//!
//! ```text
//!   row("hstrlen", "key field", READ, FIRST, READS, "Tells the bytes of the value of a field")
//!        name       usage       flags keys   handler help
//! ```
//! The usage gives the arity: arguments in brackets are optional. The flags give the role, and the operation under
//! which the metrics record the command. [`columns`] defines the constants that rows use, and [`Spec`]'s methods
//! override the defaults.
//!
//! A handler's plan, its list of single-key operations, serves registers and bundles alike. Only a command that can do
//! more in a bundle, where one step reaches all keys, names a second handler with `.in_bundle(…)`.

mod collections;
mod columns;
mod keys;
mod server;
mod streams;

use std::sync::LazyLock;

use rustc_hash::FxHashMap;

use super::handlers::quorum_values::READING_SETS;
use super::spec::{Spec, with_subcommands};

const GROUPS: &[(&str, &[Spec])] = &[
    ("string", keys::STRING),
    ("bitmap", keys::BITMAP),
    ("hyperloglog", keys::HYPERLOGLOG),
    ("generic", keys::GENERIC),
    ("hash", collections::HASH),
    ("list", collections::LIST),
    ("set", collections::SET),
    ("sorted-set", collections::SORTED_SET),
    ("geo", collections::GEO),
    ("stream", streams::STREAM),
    ("transactions", server::TRANSACTIONS),
    ("scripting", server::SCRIPTING),
    ("pubsub", server::PUBSUB),
    ("sentinel", server::SENTINEL),
    ("cluster", server::CLUSTER),
    ("connection", server::CONNECTION),
    ("server", server::SERVER),
];

const NAME_LEN_MAX: usize = 32;

/// Sorted by name.
pub(crate) static COMMANDS: LazyLock<Vec<Spec>> = LazyLock::new(|| {
    let in_group =
        |&(group, rows): &(&'static str, &'static [Spec])| rows.iter().map(move |row| Spec { group, ..*row });
    let mut all: Vec<_> = GROUPS.iter().flat_map(in_group).collect();
    all.sort_by_key(|spec| spec.name);
    all
});

/// The names of all commands and subcommands.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    with_subcommands(&COMMANDS).map(|spec| spec.name)
}

/// The commands that plain quorum keys refuse, as the metrics name them.
pub(crate) fn refused_by_quorum_keys() -> impl Iterator<Item = String> {
    let needs_register =
        |spec: &&Spec| spec.needs_register() || spec.subcommands.iter().any(Spec::needs_register);
    let commands = COMMANDS.iter().filter(needs_register).map(|spec| spec.name);
    commands.chain(READING_SETS).chain(["eval"]).map(str::to_uppercase)
}

/// The commands by their names. Clients cannot insert into this map, so it needs no keyed hash against flooding.
static BY_NAME: LazyLock<FxHashMap<&[u8], &Spec>> =
    LazyLock::new(|| COMMANDS.iter().map(|spec| (spec.name.as_bytes(), spec)).collect());

/// Case-insensitive lookup.
pub(super) fn find(name: &[u8]) -> Option<&'static Spec> {
    let mut buffer = [0; NAME_LEN_MAX];
    let lower = buffer.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    BY_NAME.get(&*lower).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reference() -> String {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/redis-commands.md");
        std::fs::read_to_string(path).unwrap()
    }

    #[test]
    fn the_documentation_has_every_command() {
        let page = reference();
        for command in &*COMMANDS {
            let name = command.name.to_uppercase();
            let quoted = ["`", " "].iter().any(|end| page.contains(&format!("`{name}{end}")));
            assert!(quoted, "docs/reference/redis-commands.md lacks {name}");
            for subcommand in command.subcommands {
                let name = subcommand.name.replace('|', " ").to_uppercase();
                let last = name.rsplit(' ').next().unwrap_or_default();
                let quoted = page.contains(&format!("`{last}")) || page.contains(&format!("`{name}"));
                assert!(quoted, "docs/reference/redis-commands.md lacks {name}");
            }
        }
    }

    #[test]
    fn help_and_documentation_say_whether_keys_that_merge_have_a_command() {
        let page = reference();
        let rows: String = page.lines().filter(|row| row.contains("| keys that merge |")).collect();
        for spec in COMMANDS.iter().filter(|spec| spec.help.contains("Needs a register")) {
            let arguments: Vec<_> = [spec.name, "key", "1", "1"]
                .into_iter()
                .take(spec.arity.unsigned_abs() as usize)
                .map(Into::into)
                .collect();
            let merges = spec.planner().is_some_and(|plan| plan(&arguments).is_ok_and(|plan| plan.merges()));
            assert_eq!(spec.help.ends_with("or a key that merges"), merges, "the help of {}", spec.name);
            let quoted = format!("`{}`", spec.name.to_uppercase());
            assert_eq!(rows.contains(&quoted), merges, "the row of {quoted}");
        }
    }

    /// The client judges a Redis without linking the front end, so `dkvs-commands` has a record of this column.
    #[test]
    fn the_record_of_supported_commands_is_that_of_the_table() {
        let mut lines: Vec<String> = Vec::new();
        let mut all: Vec<_> =
            with_subcommands(&COMMANDS).map(|spec| (spec.support().label(), spec.name)).collect();
        all.sort_unstable();
        for (label, name) in all {
            match lines.last_mut().filter(|line| line.starts_with(&format!("{label}:")) && line.len() < 80) {
                Some(line) => *line += &format!(" {name}"),
                None => lines.push(format!("{label}: {name}")),
            }
        }
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../dkvs-commands/src/support.txt");
        let record = lines.join("\n") + "\n";
        if std::env::var_os("DKVS_RECORD").is_some() {
            std::fs::write(path, &record).unwrap();
        }
        assert_eq!(std::fs::read_to_string(path).unwrap(), record, "run this test with DKVS_RECORD=1");
    }

    #[test]
    fn the_arity_follows_from_the_usage() {
        let arity = |name| with_subcommands(&COMMANDS).find(|spec| spec.name == name).unwrap().arity;
        assert_eq!(
            ["time", "get", "set", "hello", "blpop", "zadd", "client|setname"].map(arity),
            [1, 2, -3, -1, -3, -4, 3]
        );
    }

    #[test]
    fn every_command_is_found_by_its_name() {
        for command in &*COMMANDS {
            for name in [command.name.to_owned(), command.name.to_uppercase()] {
                assert_eq!(find(name.as_bytes()).map(|found| found.name), Some(command.name));
            }
        }
        for name in ["", "ge", "gett", "GET ", "zzz"] {
            assert!(find(name.as_bytes()).is_none(), "{name}");
        }
        assert!(find(&[b'a'; NAME_LEN_MAX + 1]).is_none());
    }
}
