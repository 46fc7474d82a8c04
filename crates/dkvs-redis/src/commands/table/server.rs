//! The rows for transactions, scripts, pub/sub, Sentinel, the connection and the server.

use super::columns::*;
use crate::commands::handlers::{
    bundled, cluster, config, connection, counts, flush, info, introspection, pubsub, script_kill, scripting,
    sentinel, server, slow_log, tracking, values,
};

#[rustfmt::skip]
pub(super) const TRANSACTIONS: &[Spec] = &[
    row("discard", "", TALK, NONE, Discard, "Forgets the commands since MULTI").one_key(),
    row("exec", "", TALK, NONE, Exec,
        "Runs the commands since MULTI. They are one step if all have the same register").one_key(),
    row("multi", "", TALK, NONE, Multi, "Collects the next commands until EXEC").one_key(),
    row("unwatch", "", TALK, NONE, Session(connection::unwatch), "Forgets the watched key"),
    row("watch", "key [key ...]", TALK, EACH, Watch,
        "Lets EXEC run only if a key is unchanged. Takes one register").one_key(),
];

#[rustfmt::skip]
pub(super) const SCRIPTING: &[Spec] = &[
    row("eval", "script numkeys [key ...] [arg ...]", EVAL, NONE, Script,
        "Runs a Lua script on one register, or on none").one_key(),
    row("eval_ro", "script numkeys [key ...] [arg ...]", EVAL_RO, NONE, Script,
        "Is EVAL for a script that only reads").one_key(),
    row("evalsha", "sha1 numkeys [key ...] [arg ...]", EVAL, NONE, Script,
        "Runs a script that any server has cached").one_key(),
    row("evalsha_ro", "sha1 numkeys [key ...] [arg ...]", EVAL_RO, NONE, Script,
        "Is EVALSHA for a script that only reads").one_key(),
    family("script", SCRIPT_SUBCOMMANDS, Subcommand, "Commands about the cache of scripts"),
];

#[rustfmt::skip]
const SCRIPT_SUBCOMMANDS: &[Spec] = &[
    row("script|exists", "sha1 [sha1 ...]", TALK, NONE, Keys(All, Own(scripting::exists)),
        "Tells which scripts are cached"),
    row("script|flush", "[ASYNC|SYNC]", TALK, NONE, Keys(All, Own(scripting::flush)),
        "Empties the cache at all servers").role(Role::Write),
    row("script|help", "", TALK, NONE, Commands(introspection::help), "Lists the subcommands"),
    row("script|kill", "", TALK, NONE, Keys(All, Own(script_kill::kill)),
        "Ends a long script at any server, without an effect"),
    row("script|load", "script", TALK, NONE, Keys(All, Own(scripting::load)), "Caches a script, and tells its hash"),
];

#[rustfmt::skip]
pub(super) const PUBSUB: &[Spec] = &[
    row("psubscribe", "pattern [pattern ...]", LISTEN, NONE, Subscribe(Pattern),
        "Listens to the channels that match").while_listening().draining(FailsIfAlone),
    row("publish", "channel message", PUBLISH, NONE, Keys(Publish, Own(pubsub::publish)),
        "Sends a message to the subscribers of all servers, and counts them").draining(FailsIfAlone),
    family("pubsub", PUBSUB_SUBCOMMANDS, Subcommand, "Commands about the subscriptions on all servers"),
    row("punsubscribe", "[pattern ...]", LISTEN, NONE, Unsubscribe(Pattern),
        "Stops listening to these patterns, or to all").while_listening(),
    row("spublish", "channel message", PUBLISH, NONE, Keys(Publish, Own(pubsub::publish)),
        "Is PUBLISH for a shard channel").draining(FailsIfAlone),
    row("ssubscribe", "channel [channel ...]", LISTEN, NONE, Subscribe(Shard),
        "Listens to shard channels").while_listening().draining(FailsIfAlone),
    row("subscribe", "channel [channel ...]", LISTEN, NONE, Subscribe(Channel),
        "Listens to channels").while_listening().draining(FailsIfAlone),
    row("sunsubscribe", "[channel ...]", LISTEN, NONE, Unsubscribe(Shard),
        "Stops listening to these shard channels, or to all").while_listening(),
    row("unsubscribe", "[channel ...]", LISTEN, NONE, Unsubscribe(Channel),
        "Stops listening to these channels, or to all").while_listening(),
];

#[rustfmt::skip]
const PUBSUB_SUBCOMMANDS: &[Spec] = &[
    row("pubsub|channels", "[pattern]", LISTEN, NONE, Keys(All, Own(pubsub::channels)),
        "Lists the channels that have a subscriber"),
    row("pubsub|help", "", TALK, NONE, Commands(introspection::help), "Lists the subcommands"),
    row("pubsub|numpat", "", LISTEN, NONE, Keys(All, Own(pubsub::numpat)),
        "Counts the patterns that have a subscriber"),
    row("pubsub|numsub", "[channel ...]", LISTEN, NONE, Keys(All, Own(pubsub::numsub)),
        "Counts the subscribers of each channel"),
    row("pubsub|shardchannels", "[pattern]", LISTEN, NONE, Keys(All, Own(pubsub::channels)),
        "Lists the shard channels that have a subscriber"),
    row("pubsub|shardnumsub", "[channel ...]", LISTEN, NONE, Keys(All, Own(pubsub::numsub)),
        "Counts the subscribers of each shard channel"),
];

#[rustfmt::skip]
pub(super) const SENTINEL: &[Spec] = &[
    family("sentinel", SENTINEL_SUBCOMMANDS, Subcommand, "Commands by which clients find a server that is up"),
];

#[rustfmt::skip]
const SENTINEL_SUBCOMMANDS: &[Spec] = &[
    row("sentinel|get-master-addr-by-name", "name", TALK, NONE, Session(sentinel::master_address),
        "Tells the address of this server").draining(Closes),
    row("sentinel|help", "", TALK, NONE, Commands(introspection::help), "Lists the subcommands"),
    row("sentinel|master", "name", TALK, NONE, Session(sentinel::master), "Describes this server").draining(Closes),
    row("sentinel|masters", "", TALK, NONE, Session(sentinel::masters),
        "Describes this server, in a list").draining(Closes),
    row("sentinel|myid", "", TALK, NONE, Session(sentinel::myid), "Tells an id of this server"),
    row("sentinel|replicas", "name", TALK, NONE, Session(sentinel::replicas),
        "Lists nothing, because every server takes writes"),
    row("sentinel|sentinels", "name", TALK, NONE, Session(sentinel::sentinels),
        "Lists the other servers that serve Redis clients"),
    row("sentinel|slaves", "name", TALK, NONE, Session(sentinel::replicas), "Is SENTINEL REPLICAS"),
];

#[rustfmt::skip]
pub(super) const CLUSTER: &[Spec] = &[
    family("cluster", CLUSTER_SUBCOMMANDS, Subcommand,
        "Commands for cluster clients, which need the setting redis_cluster"),
    row("readonly", "", TALK, NONE, Session(cluster::read_only),
        "Does nothing, because every server runs every command"),
];

#[rustfmt::skip]
const CLUSTER_SUBCOMMANDS: &[Spec] = &[
    row("cluster|help", "", TALK, NONE, Commands(introspection::help), "Lists the subcommands"),
    row("cluster|info", "", TALK, NONE, Session(cluster::info), "Describes the cluster").draining(Closes),
    row("cluster|keyslot", "key", TALK, NONE, Session(cluster::keyslot), "Tells the slot of a key"),
    row("cluster|myid", "", TALK, NONE, Session(cluster::myid), "Tells an id of this server"),
    row("cluster|nodes", "", TALK, NONE, Session(cluster::nodes),
        "Lists the servers that take clients").draining(Closes),
    row("cluster|shards", "", TALK, NONE, Session(cluster::shards), "Describes the only shard").draining(Closes),
    row("cluster|slots", "", TALK, NONE, Session(cluster::slots),
        "Tells which servers have the slots").draining(Closes),
];

#[rustfmt::skip]
pub(super) const CONNECTION: &[Spec] = &[
    row("auth", "[user] credential", TALK, NONE, Session(connection::auth),
        "Shows a credential, for a cluster with a key").before_auth(),
    family("client", CLIENT_SUBCOMMANDS, Subcommand, "Has commands about connections"),
    row("echo", "message", TALK, NONE, Session(connection::echo), "Replies with the message"),
    row("hello", "[version [AUTH user credential] [SETNAME name]]", TALK, NONE, Session(connection::hello),
        "Chooses the protocol: 2 or 3").before_auth(),
    row("ping", "[message]", TALK, NONE, Session(connection::ping),
        "Replies PONG, or with the message").while_listening().draining(Fails),
    row("quit", "", TALK, NONE, Session(connection::quit),
        "Closes this connection").before_auth().while_listening().never_queued().arity(-1),
    row("reset", "", TALK, NONE, Session(connection::reset),
        "Brings this connection into its first state").before_auth().while_listening().never_queued(),
    row("select", "number", TALK, NONE, Session(connection::select),
        "Chooses a database: 0 to 31 are bundles, 100 has quorum keys, and 101 to 116 have registers"),
];

#[rustfmt::skip]
const CLIENT_SUBCOMMANDS: &[Spec] = &[
    row("client|caching", "YES|NO", TALK, NONE, Session(tracking::caching),
        "Tracks the keys of the next command with OPTIN, or leaves them out with OPTOUT"),
    row("client|getname", "", TALK, NONE, Session(connection::getname), "Tells the name of this connection"),
    row("client|getredir", "", TALK, NONE, Session(tracking::getredir), "Tells who gets the invalidations"),
    row("client|help", "", TALK, NONE, Commands(introspection::help), "Lists the commands about connections"),
    row("client|id", "", TALK, NONE, Session(connection::id), "Tells the number of this connection"),
    row("client|info", "", TALK, NONE, Session(connection::info), "Describes this connection"),
    row("client|kill", "filter [value ...]", ADMIN, NONE, Session(connection::kill),
        "Closes connections with a certain ADDR, LADDR, ID, TYPE or USER"),
    row("client|list", "[TYPE type|ID id ...]", ADMIN, NONE, Session(connection::list),
        "Describes the connections with this credential, or all for an admin").role(Role::Read),
    row("client|no-evict", "ON|OFF", ADMIN, NONE, Session(connection::no_evict),
        "Keeps this connection open when its unread replies take memory that others need"),
    row("client|no-touch", "ON|OFF", TALK, NONE, Session(connection::no_touch),
        "Does nothing, because reads are not remembered"),
    row("client|reply", "ON|OFF|SKIP", TALK, NONE, Session(connection::reply), "Chooses which commands get a reply"),
    row("client|setinfo", "LIB-NAME|LIB-VER value", TALK, NONE, Session(connection::setinfo),
        "Names the client library"),
    row("client|setname", "name", TALK, NONE, Session(connection::setname), "Names this connection"),
    row("client|tracking", "ON|OFF [REDIRECT id] [BCAST] [PREFIX prefix ...] [OPTIN] [OPTOUT] [NOLOOP]", TALK, NONE, Session(tracking::tracking),
        "Tells this connection when a key that it may have cached changes"),
    row("client|trackinginfo", "", TALK, NONE, Session(tracking::trackinginfo), "Tells how this connection tracks"),
];

#[rustfmt::skip]
pub(super) const SERVER: &[Spec] = &[
    family("acl", ACL_SUBCOMMANDS, Subcommand, "Has commands about users"),
    family("command", COMMAND_SUBCOMMANDS, Commands(introspection::every),
        "Describes the commands for programs").arity(-1),
    family("config", CONFIG_SUBCOMMANDS, Subcommand, "Has commands about settings"),
    row("dbsize", "", READ, NONE, Keys(All, Database(counts::dbsize)),
        "Counts the keys of the database. Over 10,000 it is an estimate").counts_as(Operation::List)
        .in_bundle(bundled::dbsize).quick(),
    row("flushall", "[ASYNC|SYNC]", WRITE, NONE, Keys(All, Own(flush::flushall)),
        "Deletes the keys of the databases 0 to 31 and of the selected one, if redis_flush allows it").role(Role::Admin).counts_as(Operation::Delete),
    row("flushdb", "[ASYNC|SYNC]", WRITE, NONE, Keys(All, Database(flush::flushdb)),
        "Deletes the keys of the database").counts_as(Operation::Delete)
        .in_bundle(bundled::flushdb),
    family("function", FUNCTION_SUBCOMMANDS, Subcommand, "Has commands about functions"),
    row("info", "[section ...]", TALK, NONE, Keys(All, Own(info::info)), "Describes the server and its load"),
    family("latency", LATENCY_SUBCOMMANDS, Subcommand,
        "Has commands about delays. /metrics of the HTTP front end has them"),
    family("memory", MEMORY_SUBCOMMANDS, Subcommand, "Has commands about memory"),
    family("module", MODULE_SUBCOMMANDS, Subcommand, "Has commands about modules"),
    row("monitor", "", ADMIN, NONE, Session(server::monitor), "Shows each command that runs through this server"),
    row("role", "", TALK, NONE, Session(server::role),
        "Tells that this server takes writes, as all others do").draining(Closes),
    family("slowlog", SLOWLOG_SUBCOMMANDS, Subcommand, "Has commands about this server's log of slow commands"),
    row("time", "", TALK, NONE, Session(server::now), "Tells the time of the server"),
];

#[rustfmt::skip]
const ACL_SUBCOMMANDS: &[Spec] = &[
    row("acl|help", "", TALK, NONE, Commands(introspection::help), "Lists the commands about users"),
    row("acl|whoami", "", TALK, NONE, Session(connection::whoami),
        "Tells the name in the credential of this connection"),
];

#[rustfmt::skip]
const COMMAND_SUBCOMMANDS: &[Spec] = &[
    row("command|count", "", TALK, NONE, Commands(introspection::count), "Counts the commands"),
    row("command|docs", "[name ...]", TALK, NONE, Commands(introspection::docs), "Describes commands for people"),
    row("command|getkeys", "command [argument ...]", TALK, NONE, Commands(introspection::getkeys),
        "Finds the keys in a command"),
    row("command|help", "", TALK, NONE, Commands(introspection::help), "Lists the commands about commands"),
    row("command|info", "[name ...]", TALK, NONE, Commands(introspection::info), "Describes commands for programs"),
    row("command|list", "[FILTERBY PATTERN pattern]", TALK, NONE, Commands(introspection::list),
        "Lists the names of commands"),
];

#[rustfmt::skip]
const CONFIG_SUBCOMMANDS: &[Spec] = &[
    row("config|get", "pattern [pattern ...]", ADMIN, NONE, Keys(All, Own(config::get)),
        "Shows settings by their names in Redis"),
    row("config|help", "", TALK, NONE, Commands(introspection::help), "Lists the commands about settings"),
    row("config|resetstat", "", ADMIN, NONE, Session(info::resetstat), "Resets the counters of INFO on this server"),
    row("config|rewrite", "", ADMIN, NONE, Session(config::rewrite),
        "Is refused: the settings are in a file of the server").refused("servers do not write their settings"),
    row("config|set", "setting value [setting value ...]", ADMIN, NONE, Keys(All, Own(config::set)),
        "Changes the slow log, or the notifications of all bundles. Of other settings it accepts only the present value"),
];

#[rustfmt::skip]
const FUNCTION_SUBCOMMANDS: &[Spec] = &[
    row("function|flush", "[ASYNC|SYNC]", WRITE, NONE, Session(server::function_flush),
        "Does nothing: there are no functions"),
    row("function|list", "[LIBRARYNAME pattern] [WITHCODE]", TALK, NONE, Session(server::function_list),
        "Lists functions: there are none"),
];

#[rustfmt::skip]
const LATENCY_SUBCOMMANDS: &[Spec] = &[
    row("latency|help", "", TALK, NONE, Commands(introspection::help), "Lists the commands about delays"),
    row("latency|history", "event", ADMIN, NONE, Session(server::nothing), "Lists delays: none are recorded"),
    row("latency|latest", "", ADMIN, NONE, Session(server::nothing), "Lists delays: none are recorded"),
    row("latency|reset", "[event ...]", ADMIN, NONE, Session(server::latency_reset), "Does nothing"),
];

#[rustfmt::skip]
const MEMORY_SUBCOMMANDS: &[Spec] = &[
    row("memory|help", "", TALK, NONE, Commands(introspection::help), "Lists the commands about memory"),
    row("memory|usage", "key [SAMPLES count]", READ_ALL, SECOND, Keys(Read, Reads(values::memory_usage)),
        "Tells the bytes of a key and its value"),
];

#[rustfmt::skip]
const MODULE_SUBCOMMANDS: &[Spec] = &[
    row("module|help", "", TALK, NONE, Commands(introspection::help), "Lists the commands about modules"),
    row("module|list", "", ADMIN, NONE, Session(server::nothing), "Lists modules: there are none"),
];

#[rustfmt::skip]
const SLOWLOG_SUBCOMMANDS: &[Spec] = &[
    row("slowlog|get", "[count]", ADMIN, NONE, Session(slow_log::get), "Lists the latest slow commands"),
    row("slowlog|help", "", TALK, NONE, Commands(introspection::help), "Lists the commands about slow commands"),
    row("slowlog|len", "", ADMIN, NONE, Session(slow_log::len), "Counts the entries of the slow log"),
    row("slowlog|reset", "", ADMIN, NONE, Session(slow_log::reset), "Empties the slow log"),
];
