//! Says in words what a key is, and writes the command that reads it, ready to be pasted into a shell. A key's *space*
//! is where its name counts: the quorum keys, the partition keys of items, or one database.

use std::path::Path;

use dkvs::register::BUNDLES;
use dkvs_browse::{KeyKind, Space, Summary};
use dkvs_bulk::terminal::{counted, escaped, grouped, shell_word};

use crate::args::Common;
use crate::credential;

/// For a larger collection, the suggested command reads only about this many elements.
const ELEMENTS_MAX: u64 = 100;

/// A sentence about the key, and the command on a line of its own.
pub(crate) fn description(space: Space, summary: &Summary, common: &Common) -> String {
    let sentence = format!("\"{}\" is {}", escaped(&summary.key), identity(space, summary));
    match read_command(space, summary, common) {
        Some(command) if command.starts_with("redis-cli") => {
            format!("{sentence}. Read it with:\n  {command}{}", needs_of_redis_cli(common))
        }
        Some(command) => format!("{sentence}. Read it with:\n  {command}"),
        None => sentence,
    }
}

/// Extra lines about the address and credential, which `redis-cli` does not get from this program's options.
fn needs_of_redis_cli(common: &Common) -> String {
    let mut lines = String::new();
    if common.connect.is_some() || common.servers.is_some() {
        lines += "\nAdd the cluster's Redis address as -h HOST -p PORT.";
    }
    if matches!(credential::find(common), Ok(Some(_))) {
        lines += "\nGive redis-cli a credential in the environment variable REDISCLI_AUTH.";
    }
    lines
}

/// The command that reads the key. `None` if the key is unreadable. The key comes from a command line, so it has no
/// zero byte.
pub(crate) fn read_command(space: Space, summary: &Summary, common: &Common) -> Option<String> {
    let Summary { key, kind, .. } = summary;
    let is_large = summary.has_more || summary.count.is_some_and(|count| count > ELEMENTS_MAX);
    let operation = match (space, kind) {
        (_, KeyKind::Unreadable) => return None,
        (Space::Keys, KeyKind::Counter) => "counter get".into(),
        (Space::Keys, KeyKind::Set) => "members get".into(),
        (Space::Keys, KeyKind::Hash) => "hash get".into(),
        (Space::Keys, _) if summary.count > Some(1) => "get --siblings".into(),
        (Space::Keys, _) => "get".into(),
        (Space::Items, _) if is_large => format!("item range --limit {ELEMENTS_MAX}"),
        (Space::Items, _) => "item range".into(),
        (Space::Database(db), _) if BUNDLES.contains(&db) || is_large || *kind == KeyKind::Stream => {
            return Some(format!("redis-cli -n {} {}", space.name(), redis_read(*kind, key, is_large)));
        }
        (Space::Database(db), _) => format!("register get --db {db}"),
    };
    Some(key_command(&operation, key, common))
}

/// The command that lists the keys of a space.
pub(crate) fn list_command(space: Space, prefix: &[u8], common: &Common) -> String {
    let operation = match space {
        Space::Keys => "keys".into(),
        Space::Items => "keys --partitions".into(),
        Space::Database(_) => format!("keys --db {}", space.name()),
    };
    if prefix.is_empty() {
        format!("{} {operation}", program(common))
    } else {
        key_command(&operation, prefix, common)
    }
}

/// A command of this program, whose last word is a key.
pub(crate) fn key_command(operation: &str, key: &[u8], common: &Common) -> String {
    let dashes = if key.starts_with(b"-") { "-- " } else { "" };
    format!("{} {operation} {dashes}{}", program(common), shell_word(key))
}

/// The program's name, with the options that selected this cluster.
fn program(common: &Common) -> String {
    let mut words = vec!["dkvs-client".to_owned()];
    for (option, value) in [
        ("--servers", common.servers.as_deref()),
        ("--connect", common.connect.as_deref()),
        ("--credential-file", common.credential_file.as_deref().map(Path::as_os_str)),
    ] {
        words.extend(value.map(|value| format!("{option} {}", shell_word(value.as_encoded_bytes()))));
    }
    words.join(" ")
}

fn redis_read(kind: KeyKind, key: &[u8], is_large: bool) -> String {
    let key = shell_word(key);
    let last = ELEMENTS_MAX - 1;
    match kind {
        KeyKind::String | KeyKind::Counter | KeyKind::Lock => format!("GET {key}"),
        KeyKind::Hash if is_large => format!("HSCAN {key} 0 COUNT {ELEMENTS_MAX}"),
        KeyKind::Hash => format!("HGETALL {key}"),
        KeyKind::Set if is_large => format!("SSCAN {key} 0 COUNT {ELEMENTS_MAX}"),
        KeyKind::Set => format!("SMEMBERS {key}"),
        KeyKind::List => format!("LRANGE {key} 0 {last}"),
        KeyKind::SortedSet => format!("ZRANGE {key} 0 {last} WITHSCORES"),
        KeyKind::Stream => format!("XRANGE {key} - + COUNT {ELEMENTS_MAX}"),
        KeyKind::Items | KeyKind::Unreadable => format!("TYPE {key}"),
    }
}

/// Describes a key, such as `a hash in database 2, with 3 fields`.
fn identity(space: Space, summary: &Summary) -> String {
    let kind = summary.kind;
    let noun = match kind {
        KeyKind::String if space == Space::Keys => "quorum key",
        KeyKind::String if matches!(space, Space::Database(db) if !BUNDLES.contains(&db)) => "register",
        KeyKind::SortedSet => "sorted set",
        KeyKind::Items => "partition key",
        KeyKind::Unreadable => "key that cannot be read",
        KeyKind::String
        | KeyKind::Counter
        | KeyKind::Hash
        | KeyKind::List
        | KeyKind::Set
        | KeyKind::Stream
        | KeyKind::Lock => kind.name(),
    };
    let place = match space {
        Space::Keys if merges(kind) => " that merges".into(),
        Space::Keys | Space::Items => String::new(),
        Space::Database(db) if BUNDLES.contains(&db) => {
            format!(" in the bundle of database {}", space.name())
        }
        Space::Database(db) => format!(" in database {} (namespace {db})", space.name()),
    };
    let content = content(summary).map(|content| format!(", with {content}")).unwrap_or_default();
    format!("a {noun}{place}{content}")
}

/// Whether a quorum key of this kind merges.
pub(crate) fn merges(kind: KeyKind) -> bool {
    matches!(kind, KeyKind::Counter | KeyKind::Set | KeyKind::Hash)
}

/// Describes the size of a key's content, such as `3 fields`.
fn content(summary: &Summary) -> Option<String> {
    let count = summary.count?;
    let (one, many) = match summary.kind {
        KeyKind::String if count > 1 => ("sibling", "siblings"),
        KeyKind::String | KeyKind::Counter | KeyKind::Unreadable => return None,
        KeyKind::Hash => ("field", "fields"),
        KeyKind::List => ("element", "elements"),
        KeyKind::Set | KeyKind::SortedSet => ("member", "members"),
        KeyKind::Stream => ("entry", "entries"),
        KeyKind::Items => ("item", "items"),
        KeyKind::Lock => return Some(format!("a holder and {}", counted(count.saturating_sub(1), "waiter"))),
    };
    let at_least = if summary.has_more { "at least " } else { "" };
    Some(format!("{at_least}{} {}", grouped(count), if count == 1 { one } else { many }))
}
