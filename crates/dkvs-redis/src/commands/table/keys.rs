//! The rows for strings, bits, HyperLogLogs and keys of any kind.

use super::columns::*;
use crate::commands::handlers::{
    bundled, copy, extensions, hyperloglogs, introspection, lcs, listing, quorum_expiry, quorum_values,
    rename, values, wait,
};

#[rustfmt::skip]
pub(super) const STRING: &[Spec] = &[
    row("append", "key value", WRITE_NEW, FIRST, CHANGES, "Appends to a value. Needs a register"),
    row("decr", "key", WRITE_NEW, FIRST, CHANGES, "Subtracts 1 from a number. Needs a register or a key that merges"),
    row("decrby", "key number", WRITE_NEW, FIRST, CHANGES,
        "Subtracts from a number. Needs a register or a key that merges"),
    row("delifeq", "key value", WRITE, FIRST, CHANGES, "Deletes a key if it has this value. Needs a register"),
    row("get", "key", READ, FIRST, Keys(Read, Both(values::one, quorum_values::get)), "Gets the last write of a key"),
    row("getdel", "key", WRITE, FIRST, CHANGES, "Gets a value and deletes it. Needs a register"),
    row("getex", "key [EX seconds|PX milliseconds|EXAT time|PXAT time|PERSIST]", WRITE, FIRST,
        Keys(Change, Both(values::one, quorum_expiry::getex)), "Gets a value and sets its expiry"),
    row("getrange", "key start end", READ_ALL, FIRST, READS_ANY, "Gets a part of a value"),
    row("getset", "key value", WRITE_NEW, FIRST, CHANGES,
        "Sets a key, and gets its old value. Needs a register"),
    row("incr", "key", WRITE_NEW, FIRST, CHANGES, "Adds 1 to a number. Needs a register or a key that merges"),
    row("incrby", "key number", WRITE_NEW, FIRST, CHANGES, "Adds to a number. Needs a register or a key that merges"),
    row("incrbyfloat", "key number", WRITE_NEW, FIRST, CHANGES,
        "Adds to a number with decimals. Needs a register"),
    row("lcs", "key key [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]", READ_ALL, TWO, Keys(Read, Reads(lcs::lcs)),
        "Finds what two values have in common"),
    row("mget", "key [key ...]", READ, EACH, Keys(Read, Both(values::mget, quorum_values::mget)),
        "Gets several keys side by side").quick(),
    row("mset", "key value [key value ...]", WRITE_NEW, PAIRS, Keys(Change, Both(values::mset, quorum_values::mset)),
        "Sets several keys. Outside a bundle, others may see only some of the values").quick(),
    row("msetnx", "key value [key value ...]", WRITE_NEW, PAIRS, Keys(Change, Atomic(values::msetnx)),
        "Sets keys if none has a value. Several keys need a bundle").one_key().in_bundle(bundled::msetnx).quick(),
    row("psetex", "key milliseconds value", WRITE_NEW, FIRST, Keys(Replace, Both(values::one, quorum_values::set)),
        "Sets a key to a value that expires"),
    row("set", "key value [NX|XX] [GET] [EX seconds|PX milliseconds|EXAT time|PXAT time|KEEPTTL]", WRITE_NEW, FIRST,
        Keys(Replace, Both(values::one, quorum_values::set)),
        "Sets a key. The value is on disk after OK. NX, XX, GET and KEEPTTL need a register"),
    row("setex", "key seconds value", WRITE_NEW, FIRST, Keys(Replace, Both(values::one, quorum_values::set)),
        "Sets a key to a value that expires"),
    row("setnx", "key value", WRITE_NEW, FIRST, CHANGES, "Sets a key that has no value. Needs a register"),
    row("setrange", "key offset value", WRITE_NEW, FIRST, Keys(Change, Atomic(values::setrange)),
        "Overwrites a part of a value. Needs a register"),
    row("strlen", "key", READ, FIRST, READS_ANY, "Tells the bytes of a value"),
    row("substr", "key start end", READ_ALL, FIRST, READS_ANY, "Gets a part of a value"),
    row("dkvs.del", "key context", WRITE, FIRST, Keys(Change, Own(extensions::del)),
        "Deletes the siblings that the context covers").counts_as(Operation::Delete),
    row("dkvs.explain", "key", READ, FIRST, Keys(Read, Own(extensions::explain)),
        "Shows the copy of each owner").role(Role::Admin),
    row("dkvs.get", "key", READ, FIRST, Keys(Read, Own(extensions::get)), "Gets a context and all siblings of a key"),
    row("dkvs.put", "key context value [EX seconds|PX milliseconds|EXAT time|PXAT time]", WRITE_NEW, FIRST,
        Keys(Change, Own(extensions::put)), "Replaces the siblings that the context covers"),
    row("dkvs.quorum", "[n r w] [local|each|global]", TALK, NONE, Session(extensions::quorum),
        "Shows or sets the numbers of copies and the scope for this connection"),
];

#[rustfmt::skip]
pub(super) const BITMAP: &[Spec] = &[
    row("bitcount", "key [start end [BYTE|BIT]]", READ_ALL, FIRST, READS, "Counts the bits that are 1"),
    row("bitfield", "key [GET type offset|SET type offset value|INCRBY type offset number|OVERFLOW WRAP|SAT|FAIL ...]",
        WRITE_NEW, FIRST, CHANGES, "Reads and changes integers within a string"),
    row("bitfield_ro", "key [GET type offset ...]", READ, FIRST, READS, "Reads integers within a string"),
    row("bitop", "operation destination key [key ...]", WRITE_NEW, BUT_FIRST, Keys(All, Atomic(values::needs_bundle)),
        "Combines the bits of strings, and stores the result. Needs a bundle").one_key().in_bundle(bundled::bitop),
    row("bitpos", "key bit [start [end [BYTE|BIT]]]", READ_ALL, FIRST, READS, "Finds the first bit that is 0, or 1"),
    row("getbit", "key offset", READ, FIRST, READS, "Gets a bit of a string"),
    row("setbit", "key offset bit", WRITE_NEW, FIRST, CHANGES, "Sets a bit of a string, and gets the old one"),
];

#[rustfmt::skip]
pub(super) const HYPERLOGLOG: &[Spec] = &[
    row("pfadd", "key [element ...]", WRITE_NEW, FIRST, CHANGES, "Adds elements to a HyperLogLog"),
    row("pfcount", "key [key ...]", READ_ALL, EACH, Keys(Read, Atomic(hyperloglogs::pfcount)),
        "Estimates how many different elements these HyperLogLogs have together"),
    row("pfmerge", "destination [source ...]", WRITE_NEW, EACH, Keys(All, Atomic(values::needs_bundle)),
        "Adds HyperLogLogs to another. Needs a bundle").one_key().in_bundle(hyperloglogs::pfmerge),
];

#[rustfmt::skip]
pub(super) const GENERIC: &[Spec] = &[
    row("copy", "source destination [DB number] [REPLACE]", WRITE_NEW, TWO, Keys(Change, Sequence(copy::copy)),
        "Copies a value to another key. It is one step in a bundle").in_bundle(bundled::copy),
    row("del", "key [key ...]", WRITE, EACH, Keys(Change, Both(values::del, quorum_values::del)),
        "Deletes keys, and counts those that existed").counts_as(Operation::Delete).quick(),
    row("exists", "key [key ...]", READ, EACH, Keys(Read, Reads(values::exists)), "Counts the keys that exist").quick(),
    row("expire", "key seconds [NX|XX|GT|LT]", WRITE, FIRST, Keys(Change, Both(values::one, quorum_expiry::expire)),
        "Lets a value expire after some time"),
    row("expireat", "key time [NX|XX|GT|LT]", WRITE, FIRST, Keys(Change, Both(values::one, quorum_expiry::expire)),
        "Lets a value expire at a time, in seconds since 1970"),
    row("expiretime", "key", READ, FIRST, READS_ANY, "Tells when a value expires, in seconds since 1970"),
    row("keys", "pattern", READ_ALL, NONE, Keys(All, Database(listing::keys)),
        "Lists all keys that match a pattern").counts_as(Operation::List).in_bundle(bundled::keys),
    family("object", OBJECT_SUBCOMMANDS, Subcommand, "Has questions about a value"),
    row("persist", "key", WRITE, FIRST, Keys(Change, Both(values::one, quorum_expiry::persist)),
        "Lets a value live for ever"),
    row("pexpire", "key milliseconds [NX|XX|GT|LT]", WRITE, FIRST,
        Keys(Change, Both(values::one, quorum_expiry::expire)), "Lets a value expire after some time"),
    row("pexpireat", "key time [NX|XX|GT|LT]", WRITE, FIRST, Keys(Change, Both(values::one, quorum_expiry::expire)),
        "Lets a value expire at a time, in milliseconds since 1970"),
    row("pexpiretime", "key", READ, FIRST, READS_ANY, "Tells when a value expires, in milliseconds since 1970"),
    row("pttl", "key", READ, FIRST, READS_ANY,
        "Tells after how many milliseconds a value expires. -1: never, -2: no value"),
    row("randomkey", "", READ_ALL, NONE, Keys(All, Database(listing::randomkey)),
        "Chooses any key").counts_as(Operation::List).in_bundle(bundled::randomkey),
    row("rename", "key newkey", WRITE, TWO, Keys(Change, Sequence(rename::rename)),
        "Moves a value to another key. Needs a register, and is one step in a bundle")
        .in_bundle(bundled::rename).quick(),
    row("renamenx", "key newkey", WRITE, TWO, Keys(Change, Sequence(rename::renamenx)),
        "Is RENAME, unless the new key has a value. Needs a register").in_bundle(bundled::rename).quick(),
    row("scan", "cursor [MATCH pattern] [COUNT count] [TYPE type]", READ_ALL, NONE, Keys(All, Database(listing::scan)),
        "Lists some keys, and the cursor for the next ones").counts_as(Operation::List).in_bundle(bundled::scan),
    row("sort", "key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA] [STORE key]", READ_COUNTED,
        FIRST, READS, "Lists the elements of a list, set or sorted set in order. Other keys need a bundle").one_key()
        .in_bundle(bundled::sort),
    row("sort_ro", "key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA]", READ_COUNTED, FIRST,
        READS, "Is SORT without STORE").one_key().in_bundle(bundled::sort),
    row("touch", "key [key ...]", READ, EACH, Keys(Read, Reads(values::exists)), "Counts the keys that exist").quick(),
    row("ttl", "key", READ, FIRST, READS_ANY, "Tells after how many seconds a value expires. -1: never, -2: no value"),
    row("type", "key", READ, FIRST, READS_ANY, "Tells the type of a value"),
    row("unlink", "key [key ...]", WRITE, EACH, Keys(Change, Both(values::del, quorum_values::del)),
        "Deletes keys, and counts those that existed").counts_as(Operation::Delete).quick(),
    row("wait", "replicas milliseconds", TALK, NONE, Keys(All, Own(wait::wait)),
        "Waits until more owners hold the writes of this connection"),
];

#[rustfmt::skip]
const OBJECT_SUBCOMMANDS: &[Spec] = &[
    row("object|encoding", "key", READ_ALL, SECOND, Keys(Read, Reads(values::encoding)), "Tells how a value is kept"),
    row("object|freq", "key", READ_ALL, SECOND, Keys(Read, Reads(values::freq)),
        "Is refused, because reads are not counted").refused("servers do not remember reads"),
    row("object|help", "", TALK, NONE, Commands(introspection::help), "Lists the questions"),
    row("object|idletime", "key", READ_ALL, SECOND, Keys(Read, Reads(values::idletime)),
        "Is refused, because reads are not remembered").refused("servers do not remember reads"),
    row("object|refcount", "key", READ_ALL, SECOND, Keys(Read, Reads(values::refcount)),
        "Tells how many keys share a value: always 1"),
];
