//! The entries of `COMMAND DOCS` for collections, bits and streams.

use super::Entry;

pub(super) const GROUPS: &[(&str, &[Entry])] = &[
    ("hash", HASH),
    ("list", LIST),
    ("set", SET),
    ("sorted-set", SORTED_SET),
    ("stream", STREAM),
    ("bitmap", BITMAP),
    ("generic", GENERIC),
];

const NO_WAITING: &str = "Is refused: DKVS cannot wait for a key to change";
const NO_STREAMS: &str = "Is refused: DKVS has no streams";

const HASH: &[Entry] = &[
    ("hdel", "key field [field ...]", "Deletes fields, and counts those that existed"),
    ("hexists", "key field", "Tells whether a field exists"),
    ("hget", "key field", "Gets the value of a field"),
    ("hgetall", "key", "Gets all fields with their values, in the order of insertion"),
    ("hincrby", "key field number", "Adds to the number in a field"),
    ("hincrbyfloat", "key field number", "Adds to the number with decimals in a field"),
    ("hkeys", "key", "Lists the fields"),
    ("hlen", "key", "Counts the fields"),
    ("hmget", "key field [field ...]", "Gets the values of several fields"),
    ("hmset", "key field value [field value ...]", "Is HSET, but replies OK"),
    ("hrandfield", "key [count [WITHVALUES]]", "Chooses fields. A negative count allows repetitions"),
    (
        "hscan",
        "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
        "Lists fields and values, all in one page",
    ),
    ("hset", "key field value [field value ...]", "Sets fields, and counts the new ones"),
    ("hsetnx", "key field value", "Sets a field that has no value"),
    ("hstrlen", "key field", "Tells the bytes of the value of a field"),
    ("hvals", "key", "Lists the values"),
];

const LIST: &[Entry] = &[
    ("blmove", "source destination LEFT|RIGHT LEFT|RIGHT timeout", NO_WAITING),
    ("blmpop", "timeout numkeys key [key ...] LEFT|RIGHT [COUNT count]", NO_WAITING),
    ("blpop", "key [key ...] timeout", NO_WAITING),
    ("brpop", "key [key ...] timeout", NO_WAITING),
    ("brpoplpush", "source destination timeout", NO_WAITING),
    ("lindex", "key index", "Gets an element. Negative indexes count from the tail"),
    ("linsert", "key BEFORE|AFTER pivot element", "Inserts an element beside another"),
    ("llen", "key", "Counts the elements"),
    (
        "lmove",
        "source destination LEFT|RIGHT LEFT|RIGHT",
        "Moves an element from one end to another. All keys must be the same",
    ),
    (
        "lmpop",
        "numkeys key [key ...] LEFT|RIGHT [COUNT count]",
        "Takes elements from one end. All keys must be the same",
    ),
    ("lpop", "key [count]", "Takes elements from the head"),
    ("lpos", "key element [RANK rank] [COUNT count] [MAXLEN len]", "Finds the indexes of an element"),
    ("lpush", "key element [element ...]", "Adds elements at the head"),
    ("lpushx", "key element [element ...]", "Is LPUSH, if the list exists"),
    ("lrange", "key start stop", "Gets the elements between two indexes"),
    (
        "lrem",
        "key count element",
        "Removes an element so many times: from the tail if negative, everywhere if 0",
    ),
    ("lset", "key index element", "Replaces an element"),
    ("ltrim", "key start stop", "Keeps only the elements between two indexes"),
    ("rpop", "key [count]", "Takes elements from the tail"),
    ("rpoplpush", "source destination", "Moves the last element to the head. All keys must be the same"),
    ("rpush", "key element [element ...]", "Adds elements at the tail"),
    ("rpushx", "key element [element ...]", "Is RPUSH, if the list exists"),
];

const SET: &[Entry] = &[
    ("sadd", "key member [member ...]", "Adds members, and counts the new ones"),
    ("scard", "key", "Counts the members"),
    ("sdiff", "key [key ...]", "Lists the members that only the first set has"),
    ("sdiffstore", "destination key [key ...]", "Stores the result of SDIFF. All keys must be the same"),
    ("sinter", "key [key ...]", "Lists the members that all sets have"),
    ("sintercard", "numkeys key [key ...] [LIMIT limit]", "Counts the members that all sets have"),
    ("sinterstore", "destination key [key ...]", "Stores the result of SINTER. All keys must be the same"),
    ("sismember", "key member", "Tells whether a set has a member"),
    ("smembers", "key", "Lists the members"),
    ("smismember", "key member [member ...]", "Tells which of these members a set has"),
    ("smove", "source destination member", "Is SISMEMBER. All keys must be the same"),
    ("spop", "key [count]", "Takes random members"),
    ("srandmember", "key [count]", "Chooses members. A negative count allows repetitions"),
    ("srem", "key member [member ...]", "Removes members, and counts those that existed"),
    ("sscan", "key cursor [MATCH pattern] [COUNT count]", "Lists members, all in one page"),
    ("sunion", "key [key ...]", "Lists the members that any of the sets has"),
    ("sunionstore", "destination key [key ...]", "Stores the result of SUNION. All keys must be the same"),
];

const SORTED_SET: &[Entry] = &[
    ("bzmpop", "timeout numkeys key [key ...] MIN|MAX [COUNT count]", NO_WAITING),
    ("bzpopmax", "key [key ...] timeout", NO_WAITING),
    ("bzpopmin", "key [key ...] timeout", NO_WAITING),
    (
        "zadd",
        "key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]",
        "Sets the scores of members, and counts the new ones",
    ),
    ("zcard", "key", "Counts the members"),
    ("zcount", "key min max", "Counts the members between two scores"),
    ("zdiff", "numkeys key [key ...] [WITHSCORES]", "Lists the members that only the first set has"),
    (
        "zdiffstore",
        "destination numkeys key [key ...]",
        "Stores the result of ZDIFF. All keys must be the same",
    ),
    ("zincrby", "key number member", "Adds to the score of a member"),
    (
        "zinter",
        "numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]",
        "Lists the members that all sets have",
    ),
    ("zintercard", "numkeys key [key ...] [LIMIT limit]", "Counts the members that all sets have"),
    (
        "zinterstore",
        "destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX]",
        "Stores the result of ZINTER. All keys must be the same",
    ),
    ("zlexcount", "key min max", "Counts the members between two strings, if all scores are equal"),
    (
        "zmpop",
        "numkeys key [key ...] MIN|MAX [COUNT count]",
        "Takes members from one end. All keys must be the same",
    ),
    ("zmscore", "key member [member ...]", "Gets the scores of several members"),
    ("zpopmax", "key [count]", "Takes the members with the highest scores"),
    ("zpopmin", "key [count]", "Takes the members with the lowest scores"),
    ("zrandmember", "key [count [WITHSCORES]]", "Chooses members. A negative count allows repetitions"),
    (
        "zrange",
        "key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
        "Lists the members between two ranks, scores or strings",
    ),
    ("zrangebylex", "key min max [LIMIT offset count]", "Is ZRANGE with BYLEX"),
    ("zrangebyscore", "key min max [WITHSCORES] [LIMIT offset count]", "Is ZRANGE with BYSCORE"),
    (
        "zrangestore",
        "destination source start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count]",
        "Stores the result of ZRANGE. All keys must be the same",
    ),
    ("zrank", "key member [WITHSCORE]", "Counts the members before this one"),
    ("zrem", "key member [member ...]", "Removes members, and counts those that existed"),
    ("zremrangebylex", "key min max", "Removes the members between two strings"),
    ("zremrangebyrank", "key start stop", "Removes the members between two ranks"),
    ("zremrangebyscore", "key min max", "Removes the members between two scores"),
    ("zrevrange", "key start stop [WITHSCORES]", "Is ZRANGE with REV"),
    ("zrevrangebylex", "key max min [LIMIT offset count]", "Is ZRANGE with BYLEX and REV"),
    ("zrevrangebyscore", "key max min [WITHSCORES] [LIMIT offset count]", "Is ZRANGE with BYSCORE and REV"),
    ("zrevrank", "key member [WITHSCORE]", "Counts the members after this one"),
    ("zscan", "key cursor [MATCH pattern] [COUNT count]", "Lists members and scores, all in one page"),
    ("zscore", "key member", "Gets the score of a member"),
    (
        "zunion",
        "numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]",
        "Lists the members that any of the sets has",
    ),
    (
        "zunionstore",
        "destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX]",
        "Stores the result of ZUNION. All keys must be the same",
    ),
];

const STREAM: &[Entry] = &[
    ("xack", "key group id [id ...]", NO_STREAMS),
    ("xadd", "key [option ...] id field value [field value ...]", NO_STREAMS),
    ("xautoclaim", "key group consumer idle start [option ...]", NO_STREAMS),
    ("xclaim", "key group consumer idle id [id ...] [option ...]", NO_STREAMS),
    ("xdel", "key id [id ...]", NO_STREAMS),
    ("xgroup", "command [argument ...]", NO_STREAMS),
    ("xinfo", "command [argument ...]", NO_STREAMS),
    ("xlen", "key", NO_STREAMS),
    ("xpending", "key group [option ...]", NO_STREAMS),
    ("xrange", "key start end [COUNT count]", NO_STREAMS),
    ("xread", "[option ...] STREAMS key [key ...] id [id ...]", NO_STREAMS),
    ("xreadgroup", "GROUP group consumer [option ...] STREAMS key [key ...] id [id ...]", NO_STREAMS),
    ("xrevrange", "key end start [COUNT count]", NO_STREAMS),
    ("xsetid", "key id [option ...]", NO_STREAMS),
    ("xtrim", "key MAXLEN|MINID threshold [option ...]", NO_STREAMS),
];

const BITMAP: &[Entry] = &[
    ("bitcount", "key [start end [BYTE|BIT]]", "Counts the bits that are 1"),
    (
        "bitfield",
        "key [GET type offset|SET type offset value|INCRBY type offset number|OVERFLOW WRAP|SAT|FAIL ...]",
        "Reads and changes integers within a string",
    ),
    ("bitfield_ro", "key [GET type offset ...]", "Reads integers within a string"),
    ("bitpos", "key bit [start [end [BYTE|BIT]]]", "Finds the first bit that is 0, or 1"),
    ("bitop", "operation destination key [key ...]", "Is refused: it reads some keys and writes another"),
    ("getbit", "key offset", "Gets a bit of a string"),
    ("setbit", "key offset bit", "Sets a bit of a string, and gets the old one"),
];

const GENERIC: &[Entry] = &[
    ("copy", "source destination [DB number] [REPLACE]", "Reads a value, and then writes it to another key"),
    (
        "sort",
        "key [BY nosort] [LIMIT offset count] [ASC|DESC] [ALPHA]",
        "Lists the elements of a list, set or sorted set in order",
    ),
    ("sort_ro", "key [BY nosort] [LIMIT offset count] [ASC|DESC] [ALPHA]", "Is SORT"),
];
