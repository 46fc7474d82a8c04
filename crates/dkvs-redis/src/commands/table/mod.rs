//! The command table. docs/redis.md describes the same commands by topic.

mod collections;

use std::sync::LazyLock;

use dkvs_proto::message::front_end::TopicKind::{Channel, Pattern, Shard};

use super::handlers::{
    connection, extensions, lcs, listing, pubsub, quorum_expiry, quorum_values, rename, scripting, sentinel,
    server, values, wait,
};
use super::manual;
use crate::commands::spec::{Access, Handler, Places, Run, Spec};

use Access::{All, Change, Publish, Read, Replace};
use Handler::{Atomic, Both, Database, Own, Reads, Sequence};
use Run::{Commands, Discard, Exec, Keys, Multi, Script, Session, Subcommand, Subscribe, Unsubscribe, Watch};

const READ: &[&str] = &["readonly", "fast"];
const READ_ALL: &[&str] = &["readonly"];
const WRITE: &[&str] = &["write", "fast"];
const WRITE_NEW: &[&str] = &["write", "denyoom"];
const TALK: &[&str] = &["noscript", "loading", "stale", "fast"];
const ADMIN: &[&str] = &["admin", "noscript", "loading", "stale"];

const EVAL: &[&str] = &["noscript", "stale", "movablekeys"];
const EVAL_RO: &[&str] = &["readonly", "noscript", "stale", "movablekeys"];
const PUBSUB: &[&str] = &["pubsub", "loading", "stale", "fast"];
const LISTEN: &[&str] = &["pubsub", "noscript", "loading", "stale"];

const NONE: Places = Places::NONE;
const FIRST: Places = Places::FIRST;
const SECOND: Places = Places::SECOND;
const TWO: Places = Places::TWO;
const EACH: Places = Places::ALL;
const PAIRS: Places = Places::PAIRS;

/// Sorted by name.
pub(crate) static COMMANDS: LazyLock<Vec<Spec>> = LazyLock::new(|| {
    let mut all = [GENERAL, MESSAGES, collections::SPECS].concat();
    all.sort_by_key(|spec| spec.name);
    all
});

static GENERAL: &[Spec] = &[
    with("acl", -2, ACL, Subcommand),
    spec("append", 3, WRITE_NEW, FIRST, Keys(Change, Atomic(values::one))),
    spec("auth", -2, TALK, NONE, Session(connection::auth)),
    with("client", -2, CLIENT, Subcommand),
    spec("cluster", -2, TALK, NONE, Session(server::cluster)),
    with("command", -1, COMMAND, Commands(server::commands)),
    with("config", -2, CONFIG, Subcommand),
    spec("dbsize", 1, READ, NONE, Keys(All, Database(listing::dbsize))),
    spec("decr", 2, WRITE_NEW, FIRST, Keys(Change, Atomic(values::one))),
    spec("decrby", 3, WRITE_NEW, FIRST, Keys(Change, Atomic(values::one))),
    spec("del", -2, WRITE, EACH, Keys(Change, Both(values::del, quorum_values::del))),
    spec("delifeq", 3, WRITE, FIRST, Keys(Change, Atomic(values::one))),
    spec("discard", 1, TALK, NONE, Discard),
    spec("dkvs.del", 3, WRITE, FIRST, Keys(Change, Own(extensions::del))),
    spec("dkvs.explain", 2, READ, FIRST, Keys(Read, Own(extensions::explain))),
    spec("dkvs.get", 2, READ, FIRST, Keys(Read, Own(extensions::get))),
    spec("dkvs.put", -4, WRITE_NEW, FIRST, Keys(Change, Own(extensions::put))),
    spec("dkvs.quorum", -1, TALK, NONE, Session(extensions::quorum)),
    spec("echo", 2, TALK, NONE, Session(connection::echo)),
    spec("eval", -3, EVAL, NONE, Script),
    spec("eval_ro", -3, EVAL_RO, NONE, Script),
    spec("evalsha", -3, EVAL, NONE, Script),
    spec("evalsha_ro", -3, EVAL_RO, NONE, Script),
    spec("exec", 1, TALK, NONE, Exec),
    spec("exists", -2, READ, EACH, Keys(Read, Reads(values::exists))),
    spec("expire", -3, WRITE, FIRST, Keys(Change, Both(values::one, quorum_expiry::expire))),
    spec("expireat", -3, WRITE, FIRST, Keys(Change, Both(values::one, quorum_expiry::expire))),
    spec("expiretime", 2, READ, FIRST, Keys(Read, Reads(values::one))),
    spec("flushall", -1, WRITE, NONE, Keys(All, Own(listing::flushall))),
    spec("flushdb", -1, WRITE, NONE, Keys(All, Database(listing::flushdb))),
    with("function", -2, FUNCTION, Subcommand),
    spec("get", 2, READ, FIRST, Keys(Read, Both(values::one, quorum_values::get))),
    spec("getdel", 2, WRITE, FIRST, Keys(Change, Atomic(values::one))),
    spec("getex", -2, WRITE, FIRST, Keys(Change, Both(values::one, quorum_expiry::getex))),
    spec("getrange", 4, READ_ALL, FIRST, Keys(Read, Reads(values::one))),
    spec("getset", 3, WRITE_NEW, FIRST, Keys(Change, Atomic(values::one))),
    spec("hello", -1, TALK, NONE, Session(connection::hello)),
    spec("incr", 2, WRITE_NEW, FIRST, Keys(Change, Atomic(values::one))),
    spec("incrby", 3, WRITE_NEW, FIRST, Keys(Change, Atomic(values::one))),
    spec("incrbyfloat", 3, WRITE_NEW, FIRST, Keys(Change, Atomic(values::one))),
    spec("info", -1, TALK, NONE, Keys(All, Own(server::info))),
    spec("keys", 2, READ_ALL, NONE, Keys(All, Database(listing::keys))),
    with("latency", -2, LATENCY, Subcommand),
    spec("lcs", -3, READ_ALL, TWO, Keys(Read, Reads(lcs::lcs))),
    with("memory", -2, MEMORY, Subcommand),
    spec("mget", -2, READ, EACH, Keys(Read, Both(values::mget, quorum_values::mget))),
    with("module", -2, MODULE, Subcommand),
    spec("mset", -3, WRITE_NEW, PAIRS, Keys(Change, Both(values::mset, quorum_values::mset))),
    spec("msetnx", -3, WRITE_NEW, PAIRS, Keys(Change, Atomic(values::msetnx))),
    spec("multi", 1, TALK, NONE, Multi),
    with("object", -2, OBJECT, Subcommand),
    spec("persist", 2, WRITE, FIRST, Keys(Change, Both(values::one, quorum_expiry::persist))),
    spec("pexpire", -3, WRITE, FIRST, Keys(Change, Both(values::one, quorum_expiry::expire))),
    spec("pexpireat", -3, WRITE, FIRST, Keys(Change, Both(values::one, quorum_expiry::expire))),
    spec("pexpiretime", 2, READ, FIRST, Keys(Read, Reads(values::one))),
    spec("ping", -1, TALK, NONE, Session(connection::ping)),
    spec("psetex", 4, WRITE_NEW, FIRST, Keys(Replace, Both(values::one, quorum_values::set))),
    spec("pttl", 2, READ, FIRST, Keys(Read, Reads(values::one))),
    spec("quit", -1, TALK, NONE, Session(connection::quit)),
    spec("randomkey", 1, READ_ALL, NONE, Keys(All, Database(listing::randomkey))),
    spec("rename", 3, WRITE, TWO, Keys(Change, Sequence(rename::rename))),
    spec("renamenx", 3, WRITE, TWO, Keys(Change, Sequence(rename::renamenx))),
    spec("reset", 1, TALK, NONE, Session(connection::reset)),
    spec("role", 1, TALK, NONE, Session(server::role)),
    spec("scan", -2, READ_ALL, NONE, Keys(All, Database(listing::scan))),
    with("script", -2, SCRIPT, Subcommand),
    spec("select", 2, TALK, NONE, Session(connection::select)),
    with("sentinel", -2, SENTINEL, Subcommand),
    spec("set", -3, WRITE_NEW, FIRST, Keys(Replace, Both(values::one, quorum_values::set))),
    spec("setex", 4, WRITE_NEW, FIRST, Keys(Replace, Both(values::one, quorum_values::set))),
    spec("setnx", 3, WRITE_NEW, FIRST, Keys(Change, Atomic(values::one))),
    spec("setrange", 4, WRITE_NEW, FIRST, Keys(Change, Atomic(values::one))),
    with("slowlog", -2, SLOWLOG, Subcommand),
    spec("strlen", 2, READ, FIRST, Keys(Read, Reads(values::one))),
    spec("substr", 4, READ_ALL, FIRST, Keys(Read, Reads(values::one))),
    spec("time", 1, TALK, NONE, Session(server::now)),
    spec("touch", -2, READ, EACH, Keys(Read, Reads(values::exists))),
    spec("ttl", 2, READ, FIRST, Keys(Read, Reads(values::one))),
    spec("type", 2, READ, FIRST, Keys(Read, Reads(values::one))),
    spec("unlink", -2, WRITE, EACH, Keys(Change, Both(values::del, quorum_values::del))),
    spec("unwatch", 1, TALK, NONE, Session(connection::unwatch)),
    spec("wait", 3, TALK, NONE, Keys(All, Own(wait::wait))),
    spec("watch", -2, TALK, EACH, Watch),
];

static MESSAGES: &[Spec] = &[
    spec("psubscribe", -2, LISTEN, NONE, Subscribe(Pattern)),
    spec("publish", 3, PUBSUB, NONE, Keys(Publish, Own(pubsub::publish))),
    with("pubsub", -2, TOPICS, Subcommand),
    spec("punsubscribe", -1, LISTEN, NONE, Unsubscribe(Pattern)),
    spec("spublish", 3, PUBSUB, NONE, Keys(Publish, Own(pubsub::publish))),
    spec("ssubscribe", -2, LISTEN, NONE, Subscribe(Shard)),
    spec("subscribe", -2, LISTEN, NONE, Subscribe(Channel)),
    spec("sunsubscribe", -1, LISTEN, NONE, Unsubscribe(Shard)),
    spec("unsubscribe", -1, LISTEN, NONE, Unsubscribe(Channel)),
];

const TOPICS: &[Spec] = &[
    spec("pubsub|channels", -2, LISTEN, NONE, Keys(All, Own(pubsub::channels))),
    spec("pubsub|help", 2, TALK, NONE, Commands(server::help)),
    spec("pubsub|numpat", 2, LISTEN, NONE, Keys(All, Own(pubsub::numpat))),
    spec("pubsub|numsub", -2, LISTEN, NONE, Keys(All, Own(pubsub::numsub))),
    spec("pubsub|shardchannels", -2, LISTEN, NONE, Keys(All, Own(pubsub::channels))),
    spec("pubsub|shardnumsub", -2, LISTEN, NONE, Keys(All, Own(pubsub::numsub))),
];

const ACL: &[Spec] = &[
    spec("acl|help", 2, TALK, NONE, Commands(server::help)),
    spec("acl|whoami", 2, TALK, NONE, Session(connection::whoami)),
];

const CLIENT: &[Spec] = &[
    spec("client|getname", 2, TALK, NONE, Session(connection::getname)),
    spec("client|getredir", 2, TALK, NONE, Session(connection::getredir)),
    spec("client|help", 2, TALK, NONE, Commands(server::help)),
    spec("client|id", 2, TALK, NONE, Session(connection::id)),
    spec("client|info", 2, TALK, NONE, Session(connection::info)),
    spec("client|kill", -3, ADMIN, NONE, Session(connection::kill)),
    spec("client|list", -2, ADMIN, NONE, Session(connection::list)),
    spec("client|no-evict", 3, ADMIN, NONE, Session(connection::switch)),
    spec("client|no-touch", 3, TALK, NONE, Session(connection::switch)),
    spec("client|reply", 3, TALK, NONE, Session(connection::reply)),
    spec("client|setinfo", 4, TALK, NONE, Session(connection::setinfo)),
    spec("client|setname", 3, TALK, NONE, Session(connection::setname)),
    spec("client|tracking", -3, TALK, NONE, Session(connection::tracking)),
    spec("client|trackinginfo", 2, TALK, NONE, Session(connection::trackinginfo)),
];

const COMMAND: &[Spec] = &[
    spec("command|count", 2, TALK, NONE, Commands(server::command_count)),
    spec("command|docs", -2, TALK, NONE, Commands(manual::command_docs)),
    spec("command|getkeys", -3, TALK, NONE, Commands(server::command_getkeys)),
    spec("command|help", 2, TALK, NONE, Commands(server::help)),
    spec("command|info", -2, TALK, NONE, Commands(server::command_info)),
    spec("command|list", -2, TALK, NONE, Commands(server::command_list)),
];

const CONFIG: &[Spec] = &[
    spec("config|get", -3, ADMIN, NONE, Session(server::config_get)),
    spec("config|help", 2, TALK, NONE, Commands(server::help)),
    spec("config|resetstat", 2, ADMIN, NONE, Session(server::config_resetstat)),
    spec("config|rewrite", 2, ADMIN, NONE, Session(server::config_rewrite)),
    spec("config|set", -4, ADMIN, NONE, Session(server::config_set)),
];

const FUNCTION: &[Spec] = &[
    spec("function|flush", -2, WRITE, NONE, Session(server::function_flush)),
    spec("function|list", -2, TALK, NONE, Session(server::function_list)),
];

const LATENCY: &[Spec] = &[
    spec("latency|help", 2, TALK, NONE, Commands(server::help)),
    spec("latency|history", 3, ADMIN, NONE, Session(server::nothing)),
    spec("latency|latest", 2, ADMIN, NONE, Session(server::nothing)),
    spec("latency|reset", -2, ADMIN, NONE, Session(server::latency_reset)),
];

const MEMORY: &[Spec] = &[
    spec("memory|help", 2, TALK, NONE, Commands(server::help)),
    spec("memory|usage", -3, READ_ALL, SECOND, Keys(Read, Reads(values::memory_usage))),
];

const MODULE: &[Spec] = &[
    spec("module|help", 2, TALK, NONE, Commands(server::help)),
    spec("module|list", 2, ADMIN, NONE, Session(server::nothing)),
];

const OBJECT: &[Spec] = &[
    spec("object|encoding", 3, READ_ALL, SECOND, Keys(Read, Reads(values::encoding))),
    spec("object|freq", 3, READ_ALL, SECOND, Keys(Read, Reads(values::freq))),
    spec("object|help", 2, TALK, NONE, Commands(server::help)),
    spec("object|idletime", 3, READ_ALL, SECOND, Keys(Read, Reads(values::idletime))),
    spec("object|refcount", 3, READ_ALL, SECOND, Keys(Read, Reads(values::refcount))),
];

const SCRIPT: &[Spec] = &[
    spec("script|exists", -3, TALK, NONE, Session(scripting::exists)),
    spec("script|flush", -2, TALK, NONE, Session(scripting::flush)),
    spec("script|help", 2, TALK, NONE, Commands(server::help)),
    spec("script|kill", 2, TALK, NONE, Session(scripting::kill)),
    spec("script|load", 3, TALK, NONE, Keys(All, Own(scripting::load))),
];

const SENTINEL: &[Spec] = &[
    spec("sentinel|get-master-addr-by-name", 3, TALK, NONE, Session(sentinel::master_address)),
    spec("sentinel|help", 2, TALK, NONE, Commands(server::help)),
    spec("sentinel|master", 3, TALK, NONE, Session(sentinel::master)),
    spec("sentinel|masters", 2, TALK, NONE, Session(sentinel::masters)),
    spec("sentinel|myid", 2, TALK, NONE, Session(sentinel::myid)),
    spec("sentinel|replicas", 3, TALK, NONE, Session(sentinel::replicas)),
    spec("sentinel|sentinels", 3, TALK, NONE, Session(sentinel::sentinels)),
    spec("sentinel|slaves", 3, TALK, NONE, Session(sentinel::replicas)),
];

const SLOWLOG: &[Spec] = &[
    spec("slowlog|get", -2, ADMIN, NONE, Session(server::slowlog_get)),
    spec("slowlog|help", 2, TALK, NONE, Commands(server::help)),
    spec("slowlog|len", 2, ADMIN, NONE, Session(server::slowlog_len)),
    spec("slowlog|reset", 2, ADMIN, NONE, Session(server::slowlog_reset)),
];

const fn spec(
    name: &'static str,
    arity: i32,
    flags: &'static [&'static str],
    places: Places,
    run: Run,
) -> Spec {
    Spec { name, arity, flags, places, run, subcommands: &[] }
}

const fn with(name: &'static str, arity: i32, subcommands: &'static [Spec], run: Run) -> Spec {
    Spec { name, arity, flags: TALK, places: NONE, run, subcommands }
}

/// The commands that quorum keys refuse, as the metrics name them.
pub(crate) fn refused_by_quorum_keys() -> impl Iterator<Item = String> {
    let commands = COMMANDS.iter().filter(|spec| spec.needs_register()).map(|spec| spec.name);
    commands.chain(quorum_values::READING_SETS).chain(["eval"]).map(str::to_uppercase)
}

/// Case-insensitive lookup.
pub(super) fn find(name: &[u8]) -> Option<&'static Spec> {
    let lower = |byte: &u8| byte.to_ascii_lowercase();
    let place = COMMANDS.binary_search_by(|spec| spec.name.bytes().cmp(name.iter().map(lower))).ok()?;
    COMMANDS.get(place)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documentation_has_every_command() {
        let page =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/redis.md")).unwrap();
        for command in &*COMMANDS {
            let name = command.name.to_uppercase();
            let quoted = ["`", " "].iter().any(|end| page.contains(&format!("`{name}{end}")));
            assert!(quoted, "docs/redis.md lacks {name}");
            for subcommand in command.subcommands {
                let name = subcommand.name.replace('|', " ").to_uppercase();
                let last = name.rsplit(' ').next().unwrap_or_default();
                let quoted = page.contains(&format!("`{last}")) || page.contains(&format!("`{name}"));
                assert!(quoted, "docs/redis.md lacks {name}");
            }
        }
    }

    #[test]
    fn the_check_of_a_redis_judges_each_command_as_the_table_does() {
        use dkvs_commands::{Support, support};
        for spec in COMMANDS.iter().flat_map(|command| std::iter::once(command).chain(command.subcommands)) {
            let fits = match support(spec.name) {
                Support::Everywhere => !spec.needs_register(),
                Support::Atomic => spec.needs_register(),
                Support::OneKey | Support::Refused(_) => true,
                Support::Unknown => false,
            };
            assert!(fits, "{} is {:?}", spec.name, support(spec.name));
        }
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
    }
}
