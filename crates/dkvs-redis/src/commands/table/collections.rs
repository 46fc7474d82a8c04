//! The rows for hashes, lists, sets, sorted sets and the places in them.

use super::columns::*;
use crate::commands::handlers::bundled::{across, pop_at_once};
use crate::commands::handlers::{geo, values};
use crate::commands::spec::KeyPositions;

#[rustfmt::skip]
pub(super) const HASH: &[Spec] = &[
    row("hdel", "key field [field ...]", WRITE, FIRST, CHANGES, "Deletes fields, and counts those that existed"),
    row("hexists", "key field", READ, FIRST, READS, "Tells whether a field exists"),
    row("hget", "key field", READ, FIRST, READS, "Gets the value of a field"),
    row("hgetall", "key", READ_ALL, FIRST, READS, "Gets all fields with their values, in the order of insertion"),
    row("hincrby", "key field number", WRITE_NEW, FIRST, CHANGES, "Adds to the number in a field"),
    row("hincrbyfloat", "key field number", WRITE_NEW, FIRST, CHANGES, "Adds to the number with decimals in a field"),
    row("hkeys", "key", READ_ALL, FIRST, READS, "Lists the fields"),
    row("hlen", "key", READ, FIRST, READS, "Counts the fields"),
    row("hmget", "key field [field ...]", READ, FIRST, READS, "Gets the values of several fields"),
    row("hmset", "key field value [field value ...]", WRITE_NEW, FIRST, CHANGES, "Is HSET, but replies OK"),
    row("hrandfield", "key [count [WITHVALUES]]", READ_ALL, FIRST, Keys(Read, Atomic(values::random)),
        "Chooses fields. A negative count allows repetitions"),
    row("hscan", "key cursor [MATCH pattern] [COUNT count] [NOVALUES]", READ_ALL, FIRST, READS,
        "Lists fields and values"),
    row("hset", "key field value [field value ...]", WRITE_NEW, FIRST, CHANGES, "Sets fields, and counts the new ones"),
    row("hsetnx", "key field value", WRITE_NEW, FIRST, CHANGES, "Sets a field that has no value"),
    row("hstrlen", "key field", READ, FIRST, READS, "Tells the bytes of the value of a field"),
    row("hvals", "key", READ_ALL, FIRST, READS, "Lists the values"),
];

#[rustfmt::skip]
pub(super) const LIST: &[Spec] = &[
    blocking_move("blmove", "source destination LEFT|RIGHT LEFT|RIGHT timeout"),
    pop("blmpop", "timeout numkeys key [key ...] LEFT|RIGHT [COUNT count]", BLOCKING_COUNTED, NONE,
        "Takes elements from the first list that has any, or waits for them"),
    pop("blpop", "key [key ...] timeout", BLOCKING, BUT_LAST,
        "Takes the head of the first list that has one, or waits for it"),
    pop("brpop", "key [key ...] timeout", BLOCKING, BUT_LAST,
        "Takes the tail of the first list that has one, or waits for it"),
    blocking_move("brpoplpush", "source destination timeout"),
    row("lindex", "key index", READ_ALL, FIRST, READS, "Gets an element. Negative indexes count from the tail"),
    row("linsert", "key BEFORE|AFTER pivot element", WRITE_NEW, FIRST, CHANGES, "Inserts an element beside another"),
    row("llen", "key", READ, FIRST, READS, "Counts the elements"),
    row("lmove", "source destination LEFT|RIGHT LEFT|RIGHT", WRITE_NEW, TWO, CHANGES_SEVERAL,
        "Moves an element from one end to another. Several keys need a bundle").one_key().in_bundle(across).quick(),
    row("lmpop", "numkeys key [key ...] LEFT|RIGHT [COUNT count]", WRITE_COUNTED, NONE, Keys(All, Atomic(values::mpop)),
        "Takes elements from one end. Several keys need a bundle").one_key().in_bundle(across),
    row("lpop", "key [count]", WRITE, FIRST, CHANGES, "Takes elements from the head"),
    row("lpos", "key element [RANK rank] [COUNT count] [MAXLEN len]", READ_ALL, FIRST, READS,
        "Finds the indexes of an element"),
    row("lpush", "key element [element ...]", WRITE_NEW, FIRST, CHANGES, "Adds elements at the head"),
    row("lpushx", "key element [element ...]", WRITE_NEW, FIRST, CHANGES, "Is LPUSH, if the list exists"),
    row("lrange", "key start stop", READ_ALL, FIRST, READS, "Gets the elements between two indexes"),
    row("lrem", "key count element", WRITE, FIRST, CHANGES,
        "Removes an element so many times: from the tail if negative, everywhere if 0"),
    row("lset", "key index element", WRITE_NEW, FIRST, CHANGES, "Replaces an element"),
    row("ltrim", "key start stop", WRITE, FIRST, CHANGES, "Keeps only the elements between two indexes"),
    row("rpop", "key [count]", WRITE, FIRST, CHANGES, "Takes elements from the tail"),
    row("rpoplpush", "source destination", WRITE_NEW, TWO, CHANGES_SEVERAL,
        "Moves the last element to the head. Several keys need a bundle").one_key().in_bundle(across).quick(),
    row("rpush", "key element [element ...]", WRITE_NEW, FIRST, CHANGES, "Adds elements at the tail"),
    row("rpushx", "key element [element ...]", WRITE_NEW, FIRST, CHANGES, "Is RPUSH, if the list exists"),
];

#[rustfmt::skip]
pub(super) const SET: &[Spec] = &[
    row("sadd", "key member [member ...]", WRITE_NEW, FIRST, CHANGES, "Adds members, and counts the new ones"),
    row("scard", "key", READ, FIRST, READS, "Counts the members"),
    row("sdiff", "key [key ...]", READ_ALL, EACH, Keys(Read, Atomic(values::several)),
        "Lists the members that only the first set has").in_bundle(across),
    row("sdiffstore", "destination key [key ...]", WRITE_NEW, EACH, CHANGES_SEVERAL,
        "Stores the result of SDIFF. Several keys need a bundle").one_key().in_bundle(across),
    row("sinter", "key [key ...]", READ_ALL, EACH, Keys(Read, Atomic(values::several)),
        "Lists the members that all sets have").in_bundle(across),
    row("sintercard", "numkeys key [key ...] [LIMIT limit]", READ_COUNTED, NONE, COUNTED,
        "Counts the members that all sets have").in_bundle(across),
    row("sinterstore", "destination key [key ...]", WRITE_NEW, EACH, CHANGES_SEVERAL,
        "Stores the result of SINTER. Several keys need a bundle").one_key().in_bundle(across),
    row("sismember", "key member", READ, FIRST, READS, "Tells whether a set has a member"),
    row("smembers", "key", READ_ALL, FIRST, READS, "Lists the members"),
    row("smismember", "key member [member ...]", READ, FIRST, READS, "Tells which of these members a set has"),
    row("smove", "source destination member", WRITE, TWO, CHANGES_SEVERAL,
        "Moves a member to another set. Several keys need a bundle").one_key().in_bundle(across).quick(),
    row("spop", "key [count]", WRITE, FIRST, Keys(Change, Atomic(values::random)), "Takes random members"),
    row("srandmember", "key [count]", READ_ALL, FIRST, Keys(Read, Atomic(values::random)),
        "Chooses members. A negative count allows repetitions"),
    row("srem", "key member [member ...]", WRITE, FIRST, CHANGES, "Removes members, and counts those that existed"),
    row("sscan", "key cursor [MATCH pattern] [COUNT count]", READ_ALL, FIRST, READS, "Lists members"),
    row("sunion", "key [key ...]", READ_ALL, EACH, Keys(Read, Atomic(values::several)),
        "Lists the members that any of the sets has").in_bundle(across),
    row("sunionstore", "destination key [key ...]", WRITE_NEW, EACH, CHANGES_SEVERAL,
        "Stores the result of SUNION. Several keys need a bundle").one_key().in_bundle(across),
];

#[rustfmt::skip]
pub(super) const SORTED_SET: &[Spec] = &[
    pop("bzmpop", "timeout numkeys key [key ...] MIN|MAX [COUNT count]", BLOCKING_COUNTED, NONE,
        "Takes members from the first set that has any, or waits for them"),
    pop("bzpopmax", "key [key ...] timeout", BLOCKING, BUT_LAST,
        "Takes the highest member of the first set that has one, or waits for it"),
    pop("bzpopmin", "key [key ...] timeout", BLOCKING, BUT_LAST,
        "Takes the lowest member of the first set that has one, or waits for it"),
    row("zadd", "key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]", WRITE_NEW, FIRST, CHANGES,
        "Sets the scores of members, and counts the new ones"),
    row("zcard", "key", READ, FIRST, READS, "Counts the members"),
    row("zcount", "key min max", READ, FIRST, READS, "Counts the members between two scores"),
    row("zdiff", "numkeys key [key ...] [WITHSCORES]", READ_COUNTED, NONE, COUNTED,
        "Lists the members that only the first set has").in_bundle(across),
    row("zdiffstore", "destination numkeys key [key ...]", STORE_COUNTED, FIRST, CHANGES_SEVERAL,
        "Stores the result of ZDIFF. Several keys need a bundle").one_key().in_bundle(across),
    row("zincrby", "key number member", WRITE_NEW, FIRST, CHANGES, "Adds to the score of a member"),
    row("zinter", "numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]", READ_COUNTED, NONE,
        COUNTED, "Lists the members that all sets have").in_bundle(across),
    row("zintercard", "numkeys key [key ...] [LIMIT limit]", READ_COUNTED, NONE, COUNTED,
        "Counts the members that all sets have").in_bundle(across),
    row("zinterstore", "destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX]", STORE_COUNTED,
        FIRST, CHANGES_SEVERAL, "Stores the result of ZINTER. Several keys need a bundle").one_key().in_bundle(across),
    row("zlexcount", "key min max", READ, FIRST, READS,
        "Counts the members between two strings, if all scores are equal"),
    row("zmpop", "numkeys key [key ...] MIN|MAX [COUNT count]", WRITE_COUNTED, NONE, Keys(All, Atomic(values::mpop)),
        "Takes members from one end. Several keys need a bundle").one_key().in_bundle(across),
    row("zmscore", "key member [member ...]", READ, FIRST, READS, "Gets the scores of several members"),
    row("zpopmax", "key [count]", WRITE, FIRST, CHANGES, "Takes the members with the highest scores"),
    row("zpopmin", "key [count]", WRITE, FIRST, CHANGES, "Takes the members with the lowest scores"),
    row("zrandmember", "key [count [WITHSCORES]]", READ_ALL, FIRST, Keys(Read, Atomic(values::random)),
        "Chooses members. A negative count allows repetitions"),
    row("zrange", "key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]", READ_ALL, FIRST, READS,
        "Lists the members between two ranks, scores or strings"),
    row("zrangebylex", "key min max [LIMIT offset count]", READ_ALL, FIRST, READS, "Is ZRANGE with BYLEX"),
    row("zrangebyscore", "key min max [WITHSCORES] [LIMIT offset count]", READ_ALL, FIRST, READS,
        "Is ZRANGE with BYSCORE"),
    row("zrangestore", "destination source start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count]", WRITE_NEW, TWO,
        CHANGES_SEVERAL, "Stores the result of ZRANGE. Several keys need a bundle").one_key().in_bundle(across),
    row("zrank", "key member [WITHSCORE]", READ, FIRST, READS, "Counts the members before this one"),
    row("zrem", "key member [member ...]", WRITE, FIRST, CHANGES, "Removes members, and counts those that existed"),
    row("zremrangebylex", "key min max", WRITE, FIRST, CHANGES, "Removes the members between two strings"),
    row("zremrangebyrank", "key start stop", WRITE, FIRST, CHANGES, "Removes the members between two ranks"),
    row("zremrangebyscore", "key min max", WRITE, FIRST, CHANGES, "Removes the members between two scores"),
    row("zrevrange", "key start stop [WITHSCORES]", READ_ALL, FIRST, READS, "Is ZRANGE with REV"),
    row("zrevrangebylex", "key max min [LIMIT offset count]", READ_ALL, FIRST, READS, "Is ZRANGE with BYLEX and REV"),
    row("zrevrangebyscore", "key max min [WITHSCORES] [LIMIT offset count]", READ_ALL, FIRST, READS,
        "Is ZRANGE with BYSCORE and REV"),
    row("zrevrank", "key member [WITHSCORE]", READ, FIRST, READS, "Counts the members after this one"),
    row("zscan", "key cursor [MATCH pattern] [COUNT count]", READ_ALL, FIRST, READS,
        "Lists members and scores"),
    row("zscore", "key member", READ, FIRST, READS, "Gets the score of a member"),
    row("zunion", "numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]", READ_COUNTED, NONE,
        COUNTED, "Lists the members that any of the sets has").in_bundle(across),
    row("zunionstore", "destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX]", STORE_COUNTED,
        FIRST, CHANGES_SEVERAL, "Stores the result of ZUNION. Several keys need a bundle").one_key().in_bundle(across),
];

#[rustfmt::skip]
pub(super) const GEO: &[Spec] = &[
    row("geoadd", "key [NX|XX] [CH] longitude latitude member [longitude latitude member ...]", WRITE_NEW, FIRST,
        Keys(Change, Atomic(geo::add)), "Sets the places of members of a sorted set, and counts the new ones"),
    row("geodist", "key member1 member2 [M|KM|FT|MI]", READ_ALL, FIRST, Keys(Read, Atomic(geo::distance)),
        "Tells the distance between two members"),
    row("geohash", "key [member ...]", READ_ALL, FIRST, Keys(Read, Atomic(geo::hash)),
        "Tells the geohashes of members"),
    row("geopos", "key [member ...]", READ_ALL, FIRST, Keys(Read, Atomic(geo::position)),
        "Tells the places of members"),
    search("georadius", "key longitude latitude radius M|KM|FT|MI [option ...]", STORE_COUNTED, FIRST,
        "Is GEOSEARCH in a circle around a place, or with STORE also GEOSEARCHSTORE"),
    search("georadius_ro", "key longitude latitude radius M|KM|FT|MI [option ...]", READ_ALL, FIRST,
        "Is GEORADIUS without STORE"),
    search("georadiusbymember", "key member radius M|KM|FT|MI [option ...]", STORE_COUNTED, FIRST,
        "Is GEORADIUS around a member"),
    search("georadiusbymember_ro", "key member radius M|KM|FT|MI [option ...]", READ_ALL, FIRST,
        "Is GEORADIUSBYMEMBER without STORE"),
    search("geosearch", "key FROMMEMBER member|FROMLONLAT longitude latitude BYRADIUS radius unit|BYBOX width height unit \
        [ASC|DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]", READ_ALL, FIRST,
        "Finds the members in a circle or a box. Needs a bundle").arity(-7),
    search("geosearchstore", "destination source FROMMEMBER member|FROMLONLAT longitude latitude BYRADIUS radius \
        unit|BYBOX width height unit [ASC|DESC] [COUNT count [ANY]] [STOREDIST]", WRITE_NEW, TWO,
        "Stores the result of GEOSEARCH. Needs a bundle").arity(-8),
];

const fn search(
    name: &'static str,
    usage: &'static str,
    flags: Flags,
    keys: KeyPositions,
    help: &'static str,
) -> Spec {
    row(name, usage, flags, keys, NEEDS_BUNDLE, help).one_key().in_bundle(geo::search)
}

const fn pop(
    name: &'static str,
    usage: &'static str,
    flags: Flags,
    keys: KeyPositions,
    help: &'static str,
) -> Spec {
    let run = Keys(All, Atomic(values::blocking_pop));
    Spec { is_blocking: true, ..row(name, usage, flags, keys, run, help).in_bundle(pop_at_once) }
}

const fn blocking_move(name: &'static str, usage: &'static str) -> Spec {
    let help = "Moves an element to another list, or waits for one. Needs a bundle";
    Spec { run: NEEDS_BUNDLE, ..pop(name, usage, BLOCKING, TWO, help).one_key() }
}
