//! `COMMAND DOCS`: the text that redis-cli shows as typing hints and for `HELP`.

mod collections;

use std::iter;

use bytes::Bytes;
use dkvs_commands::is;

use crate::commands::spec::{Answer, Spec};
use dkvs_resp::Reply;

/// The release that introduced the commands.
const SINCE: &str = "0.1.0";

/// A name, the arguments, and the effect. Arguments in brackets are optional.
type Entry = (&'static str, &'static str, &'static str);

/// The commands by Redis group, as in `HELP @string`.
const GROUPS: &[(&str, &[Entry])] = &[
    ("string", STRING),
    ("generic", GENERIC),
    ("transactions", TRANSACTIONS),
    ("scripting", SCRIPTING),
    ("pubsub", PUBSUB),
    ("sentinel", SENTINEL),
    ("connection", CONNECTION),
    ("server", SERVER),
];

const STRING: &[Entry] = &[
    ("append", "key value", "Appends to a value. Needs an atomic database"),
    ("decr", "key", "Subtracts 1 from a number. Needs an atomic database"),
    ("decrby", "key number", "Subtracts from a number. Needs an atomic database"),
    ("delifeq", "key value", "Deletes a key if it has this value. Needs an atomic database"),
    ("get", "key", "Gets the last write of a key"),
    ("getdel", "key", "Gets a value and deletes it. Needs an atomic database"),
    (
        "getex",
        "key [EX seconds|PX milliseconds|EXAT time|PXAT time|PERSIST]",
        "Gets a value and sets its expiry",
    ),
    ("getrange", "key start end", "Gets a part of a value"),
    ("getset", "key value", "Sets a key, and gets its old value. Needs an atomic database"),
    ("incr", "key", "Adds 1 to a number. Needs an atomic database"),
    ("incrby", "key number", "Adds to a number. Needs an atomic database"),
    ("incrbyfloat", "key number", "Adds to a number with decimals. Needs an atomic database"),
    ("lcs", "key key [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]", "Finds what two values have in common"),
    ("mget", "key [key ...]", "Gets several keys side by side"),
    (
        "mset",
        "key value [key value ...]",
        "Sets several keys side by side. Others may see only some of the values",
    ),
    ("msetnx", "key value [key value ...]", "Is SETNX, and takes only one key. Needs an atomic database"),
    ("psetex", "key milliseconds value", "Sets a key to a value that expires"),
    (
        "set",
        "key value [NX|XX] [GET] [EX seconds|PX milliseconds|EXAT time|PXAT time|KEEPTTL]",
        "Sets a key. The value is on disk after OK. NX, XX, GET and KEEPTTL need an atomic database",
    ),
    ("setex", "key seconds value", "Sets a key to a value that expires"),
    ("setnx", "key value", "Sets a key that has no value. Needs an atomic database"),
    ("setrange", "key offset value", "Overwrites a part of a value. Needs an atomic database"),
    ("strlen", "key", "Tells the bytes of a value"),
    ("substr", "key start end", "Gets a part of a value"),
    ("dkvs.del", "key context", "Deletes the siblings that the context covers"),
    ("dkvs.explain", "key", "Shows the copy of each owner"),
    ("dkvs.get", "key", "Gets a context and all siblings of a key"),
    (
        "dkvs.put",
        "key context value [EX seconds|PX milliseconds|EXAT time|PXAT time]",
        "Replaces the siblings that the context covers",
    ),
    ("dkvs.quorum", "[n r w]", "Shows or sets the numbers of copies for this connection"),
];

const GENERIC: &[Entry] = &[
    ("del", "key [key ...]", "Deletes keys, and counts those that existed"),
    ("exists", "key [key ...]", "Counts the keys that exist"),
    ("expire", "key seconds [NX|XX|GT|LT]", "Lets a value expire after some time"),
    ("expireat", "key time [NX|XX|GT|LT]", "Lets a value expire at a time, in seconds since 1970"),
    ("expiretime", "key", "Tells when a value expires, in seconds since 1970"),
    ("keys", "pattern", "Lists all keys that match a pattern"),
    ("object", "", "Has questions about a value"),
    ("object|encoding", "key", "Tells how a value is kept"),
    ("object|freq", "key", "Is refused, because reads are not counted"),
    ("object|help", "", "Lists the questions"),
    ("object|idletime", "key", "Is refused, because reads are not remembered"),
    ("object|refcount", "key", "Tells how many keys share a value: always 1"),
    ("persist", "key", "Lets a value live for ever"),
    ("pexpire", "key milliseconds [NX|XX|GT|LT]", "Lets a value expire after some time"),
    ("pexpireat", "key time [NX|XX|GT|LT]", "Lets a value expire at a time, in milliseconds since 1970"),
    ("pexpiretime", "key", "Tells when a value expires, in milliseconds since 1970"),
    ("pttl", "key", "Tells after how many milliseconds a value expires. -1: never, -2: no value"),
    ("randomkey", "", "Chooses any key"),
    ("rename", "key newkey", "Copies a value to another key, and then deletes it. Needs an atomic database"),
    ("renamenx", "key newkey", "Is RENAME, unless the new key has a value. Needs an atomic database"),
    (
        "scan",
        "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        "Lists some keys, and the cursor for the next ones",
    ),
    ("touch", "key [key ...]", "Counts the keys that exist"),
    ("ttl", "key", "Tells after how many seconds a value expires. -1: never, -2: no value"),
    ("type", "key", "Tells the type of a value: always string"),
    ("unlink", "key [key ...]", "Deletes keys, and counts those that existed"),
    ("wait", "replicas milliseconds", "Waits until more owners hold the writes of this connection"),
];

const TRANSACTIONS: &[Entry] = &[
    ("discard", "", "Forgets the commands since MULTI"),
    ("exec", "", "Runs the commands since MULTI. They are one step if all have the same atomic key"),
    ("multi", "", "Collects the next commands until EXEC"),
    ("unwatch", "", "Forgets the watched key"),
    (
        "watch",
        "key [key ...]",
        "Lets EXEC run only if a key is unchanged. Takes one key of an atomic database",
    ),
];

const SCRIPTING: &[Entry] = &[
    ("eval", "script numkeys [key ...] [arg ...]", "Runs a Lua script on one atomic key, or on none"),
    ("eval_ro", "script numkeys [key ...] [arg ...]", "Is EVAL for a script that only reads"),
    ("evalsha", "sha1 numkeys [key ...] [arg ...]", "Runs a script that this server has cached"),
    ("evalsha_ro", "sha1 numkeys [key ...] [arg ...]", "Is EVALSHA for a script that only reads"),
    ("script", "", "Commands about this server's cache of scripts"),
    ("script|exists", "sha1 [sha1 ...]", "Tells which scripts are cached"),
    ("script|flush", "[ASYNC|SYNC]", "Empties the cache"),
    ("script|help", "", "Lists the subcommands"),
    ("script|kill", "", "Does nothing, because scripts end at their limit"),
    ("script|load", "script", "Caches a script, and tells its hash"),
];

const PUBSUB: &[Entry] = &[
    ("psubscribe", "pattern [pattern ...]", "Listens to the channels that match"),
    ("publish", "channel message", "Sends a message to the subscribers of all servers, and counts them"),
    ("pubsub", "", "Commands about the subscriptions on all servers"),
    ("pubsub|channels", "[pattern]", "Lists the channels that have a subscriber"),
    ("pubsub|help", "", "Lists the subcommands"),
    ("pubsub|numpat", "", "Counts the patterns that have a subscriber"),
    ("pubsub|numsub", "[channel ...]", "Counts the subscribers of each channel"),
    ("pubsub|shardchannels", "[pattern]", "Lists the shard channels that have a subscriber"),
    ("pubsub|shardnumsub", "[channel ...]", "Counts the subscribers of each shard channel"),
    ("punsubscribe", "[pattern ...]", "Stops listening to these patterns, or to all"),
    ("spublish", "channel message", "Is PUBLISH for a shard channel"),
    ("ssubscribe", "channel [channel ...]", "Listens to shard channels"),
    ("subscribe", "channel [channel ...]", "Listens to channels"),
    ("sunsubscribe", "[channel ...]", "Stops listening to these shard channels, or to all"),
    ("unsubscribe", "[channel ...]", "Stops listening to these channels, or to all"),
];

const SENTINEL: &[Entry] = &[
    ("sentinel", "", "Commands by which clients find a server that is up"),
    ("sentinel|get-master-addr-by-name", "name", "Tells the address of this server"),
    ("sentinel|help", "", "Lists the subcommands"),
    ("sentinel|master", "name", "Describes this server"),
    ("sentinel|masters", "", "Describes this server, in a list"),
    ("sentinel|myid", "", "Tells an id of this server"),
    ("sentinel|replicas", "name", "Lists nothing, because every server takes writes"),
    ("sentinel|sentinels", "name", "Lists the other servers that serve Redis clients"),
    ("sentinel|slaves", "name", "Is SENTINEL REPLICAS"),
];

const CONNECTION: &[Entry] = &[
    ("auth", "[user] credential", "Shows a credential, for a cluster with a key"),
    ("client", "", "Has commands about connections"),
    ("client|getname", "", "Tells the name of this connection"),
    ("client|getredir", "", "Tells who hears of changed keys: nobody"),
    ("client|help", "", "Lists the commands about connections"),
    ("client|id", "", "Tells the number of this connection"),
    ("client|info", "", "Describes this connection"),
    ("client|kill", "filter [value ...]", "Closes connections with a certain ADDR, LADDR, ID, TYPE or USER"),
    ("client|list", "[TYPE type|ID id ...]", "Describes connections"),
    ("client|no-evict", "ON|OFF", "Does nothing, because no connection is evicted"),
    ("client|no-touch", "ON|OFF", "Does nothing, because reads are not remembered"),
    ("client|reply", "ON|OFF|SKIP", "Chooses which commands get a reply"),
    ("client|setinfo", "LIB-NAME|LIB-VER value", "Names the client library"),
    ("client|setname", "name", "Names this connection"),
    (
        "client|tracking",
        "ON|OFF [option ...]",
        "Accepts only OFF, because clients do not hear of changed keys",
    ),
    ("client|trackinginfo", "", "Tells that tracking is off"),
    ("echo", "message", "Replies with the message"),
    ("hello", "[version [AUTH user credential] [SETNAME name]]", "Chooses the protocol: 2 or 3"),
    ("ping", "[message]", "Replies PONG, or with the message"),
    ("quit", "", "Closes this connection"),
    ("reset", "", "Brings this connection into its first state"),
    ("select", "number", "Chooses a database: 0 has quorum keys by default, and 1 to 15 are atomic"),
];

const SERVER: &[Entry] = &[
    ("acl", "", "Has commands about users"),
    ("acl|help", "", "Lists the commands about users"),
    ("acl|whoami", "", "Tells the name in the credential of this connection"),
    ("cluster", "command [argument ...]", "Tells that clients need no cluster mode"),
    ("command", "", "Describes the commands for programs"),
    ("command|count", "", "Counts the commands"),
    ("command|docs", "[name ...]", "Describes commands for people"),
    ("command|getkeys", "command [argument ...]", "Finds the keys in a command"),
    ("command|help", "", "Lists the commands about commands"),
    ("command|info", "[name ...]", "Describes commands for programs"),
    ("command|list", "[FILTERBY PATTERN pattern]", "Lists the names of commands"),
    ("config", "", "Has commands about settings"),
    ("config|get", "pattern [pattern ...]", "Shows settings by their names in Redis"),
    ("config|help", "", "Lists the commands about settings"),
    ("config|resetstat", "", "Does nothing: all counters go on"),
    ("config|rewrite", "", "Is refused: the settings are in a file of the server"),
    ("config|set", "setting value [setting value ...]", "Accepts only the present value of a setting"),
    ("dbsize", "", "Counts the keys of the database. Over 10,000 it is an estimate"),
    ("flushall", "[ASYNC|SYNC]", "Deletes all keys, if redis_flush allows it"),
    ("flushdb", "[ASYNC|SYNC]", "Deletes the keys of the database, if redis_flush allows it"),
    ("function", "", "Has commands about functions"),
    ("function|flush", "[ASYNC|SYNC]", "Does nothing: there are no functions"),
    ("function|list", "[LIBRARYNAME pattern] [WITHCODE]", "Lists functions: there are none"),
    ("info", "[section ...]", "Describes the server and its load"),
    ("latency", "", "Has commands about delays. /metrics of the HTTP front end has them"),
    ("latency|help", "", "Lists the commands about delays"),
    ("latency|history", "event", "Lists delays: none are recorded"),
    ("latency|latest", "", "Lists delays: none are recorded"),
    ("latency|reset", "[event ...]", "Does nothing"),
    ("memory", "", "Has commands about memory"),
    ("memory|help", "", "Lists the commands about memory"),
    ("memory|usage", "key [SAMPLES count]", "Tells the bytes of a key and its value"),
    ("module", "", "Has commands about modules"),
    ("module|help", "", "Lists the commands about modules"),
    ("module|list", "", "Lists modules: there are none"),
    ("role", "", "Tells that this server takes writes, as all others do"),
    ("slowlog", "", "Has commands about slow commands. /metrics of the HTTP front end has their times"),
    ("slowlog|get", "[count]", "Lists slow commands: none are recorded"),
    ("slowlog|help", "", "Lists the commands about slow commands"),
    ("slowlog|len", "", "Counts slow commands: none are recorded"),
    ("slowlog|reset", "", "Does nothing"),
    ("time", "", "Tells the time of the server"),
];

/// `COMMAND DOCS [name …]`
pub(super) fn command_docs(all: &'static [Spec], arguments: &[Bytes]) -> Answer {
    let names = &arguments[2..];
    let described = if names.is_empty() {
        all.iter().collect::<Vec<_>>()
    } else {
        let known = all.iter().flat_map(|command| iter::once(command).chain(command.subcommands));
        known.filter(|spec| names.iter().any(|name| is(name, spec.name))).collect()
    };
    Ok(Reply::Map(described.into_iter().map(describe).collect()))
}

/// Finds the group and the entry of a command.
fn find(name: &str) -> Option<(&'static str, &'static Entry)> {
    GROUPS
        .iter()
        .chain(collections::GROUPS)
        .find_map(|(group, entries)| Some((*group, entries.iter().find(|entry| entry.0 == name)?)))
}

fn describe(spec: &'static Spec) -> (Reply, Reply) {
    let (group, (_, arguments, summary)) = find(spec.name).unwrap_or(("generic", &("", "", "")));
    let text = |name: &str, value: &str| (Reply::text(name), Reply::text(value));
    let mut fields = vec![text("summary", summary), text("since", SINCE), text("group", group)];
    let arguments: Vec<Reply> = split(arguments)
        .map(|(name, is_optional)| {
            let mut fields = vec![text("name", name), text("type", "string"), text("display_text", name)];
            if is_optional {
                fields.push((Reply::text("flags"), Reply::Set(vec![Reply::Status("optional".into())])));
            }
            Reply::Map(fields)
        })
        .collect();
    if !arguments.is_empty() {
        fields.push((Reply::text("arguments"), Reply::Array(arguments)));
    }
    if !spec.subcommands.is_empty() {
        let subcommands = spec.subcommands.iter().map(describe).collect();
        fields.push((Reply::text("subcommands"), Reply::Map(subcommands)));
    }
    (Reply::text(spec.name), Reply::Map(fields))
}

/// Splits arguments at spaces that are not in brackets, and tells which ones are optional.
fn split(arguments: &'static str) -> impl Iterator<Item = (&'static str, bool)> {
    let mut rest = arguments;
    iter::from_fn(move || {
        rest = rest.trim_start();
        let mut depth = 0;
        let is_end = |c: char| {
            depth += i32::from(c == '[') - i32::from(c == ']');
            depth == 0 && c == ' '
        };
        let (argument, after) = rest.split_at(rest.find(is_end).unwrap_or(rest.len()));
        rest = after;
        let inside = argument.strip_prefix('[').and_then(|inside| inside.strip_suffix(']'));
        (!argument.is_empty()).then(|| (inside.unwrap_or(argument), inside.is_some()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table::COMMANDS;

    #[test]
    fn every_command_is_described_with_the_arguments_that_it_takes() {
        let all = || COMMANDS.iter().flat_map(|command| iter::once(command).chain(command.subcommands));
        for spec in all() {
            let (_, (_, arguments, _)) =
                find(spec.name).unwrap_or_else(|| panic!("{} has no entry", spec.name));
            // As in Redis, QUIT ignores its arguments.
            if !spec.subcommands.is_empty() || spec.name == "quit" {
                continue;
            }
            let needed = split(arguments).filter(|(_, is_optional)| !is_optional).count();
            let words = spec.name.split('|').count() + needed;
            let has_more = split(arguments).any(|(_, is_optional)| is_optional);
            let arity = i32::try_from(words).unwrap() * if has_more { -1 } else { 1 };
            assert_eq!(arity, spec.arity, "{} {arguments}", spec.name);
        }
        for (name, ..) in GROUPS.iter().chain(collections::GROUPS).flat_map(|(_, entries)| *entries) {
            assert!(all().any(|spec| spec.name == *name), "there is no {name}");
        }
    }

    #[test]
    fn arguments_are_split_outside_brackets() {
        let split: Vec<_> = split("a b [C d|E] [f [G h]]").collect();
        assert_eq!(split, [("a", false), ("b", false), ("C d|E", true), ("f [G h]", true)]);
        assert_eq!(super::split("").count(), 0);
    }
}
