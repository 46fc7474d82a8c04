//! Which commands of Redis work in DKVS, and where.
//!
//! The table is here so that a client can judge a Redis without linking the front end.

/// How far DKVS supports a command of Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// It works in every database. Some options may still need an atomic one, such as `NX` of `SET`.
    Everywhere,
    /// It needs an atomic database.
    Atomic,
    /// It is atomic only in an atomic database, and if all its keys are the same.
    OneKey,
    /// It is refused, for this reason.
    Refused(&'static str),
    /// DKVS does not know it.
    Unknown,
}

/// The support for a command. `name` is as in `INFO commandstats`: in lower case, and `config|get` for a subcommand.
#[must_use]
pub fn support(name: &str) -> Support {
    let find =
        |name| TABLE.iter().find(|(_, names)| names.split_ascii_whitespace().any(|known| known == name));
    // A refused command stands for all its subcommands.
    let refused =
        || find(name.split_once('|')?.0).filter(|(support, _)| matches!(support, Support::Refused(_)));
    find(name).or_else(refused).map_or(Support::Unknown, |(support, _)| *support)
}

const TABLE: &[(Support, &str)] = &[
    // Strings and keys.
    (
        Support::Everywhere,
        "get getex getrange lcs mget mset psetex set setex strlen substr
         del exists touch type unlink
         expire expireat expiretime persist pexpire pexpireat pexpiretime pttl ttl
         dbsize flushall flushdb keys randomkey scan
         dkvs.del dkvs.explain dkvs.get dkvs.put dkvs.quorum",
    ),
    // Pub/sub and Sentinel.
    (
        Support::Everywhere,
        "psubscribe publish punsubscribe spublish ssubscribe subscribe sunsubscribe unsubscribe
         pubsub pubsub|channels pubsub|help pubsub|numpat pubsub|numsub pubsub|shardchannels pubsub|shardnumsub
         sentinel sentinel|get-master-addr-by-name sentinel|help sentinel|master sentinel|masters
         sentinel|myid sentinel|replicas sentinel|sentinels sentinel|slaves",
    ),
    // The connection and the server.
    (
        Support::Everywhere,
        "auth cluster echo hello info ping quit reset role select time unwatch wait
         acl acl|help acl|whoami
         client client|getname client|getredir client|help client|id client|info client|kill client|list
         client|no-evict client|no-touch client|reply client|setinfo client|setname client|trackinginfo
         command command|count command|docs command|getkeys command|help command|info command|list
         config config|get config|help config|resetstat config|set
         function function|flush function|list
         latency latency|help latency|history latency|latest latency|reset
         memory memory|help memory|usage
         module module|help module|list
         object object|encoding object|help object|refcount
         script script|exists script|flush script|help script|kill script|load
         slowlog slowlog|get slowlog|help slowlog|len slowlog|reset",
    ),
    // Strings, bits and keys.
    (
        Support::Atomic,
        "append decr decrby delifeq getdel getset incr incrby incrbyfloat setnx setrange
         bitcount bitfield bitfield_ro bitpos getbit setbit
         copy rename renamenx",
    ),
    // Collections.
    (
        Support::Atomic,
        "hdel hexists hget hgetall hincrby hincrbyfloat hkeys hlen hmget hmset hrandfield hscan hset hsetnx
         hstrlen hvals
         lindex linsert llen lpop lpos lpush lpushx lrange lrem lset ltrim rpop rpush rpushx
         sadd scard sdiff sinter sintercard sismember smembers smismember spop srandmember srem sscan sunion
         zadd zcard zcount zdiff zincrby zinter zintercard zlexcount zmscore zpopmax zpopmin zrandmember zrange
         zrangebylex zrangebyscore zrank zrem zremrangebylex zremrangebyrank zremrangebyscore zrevrange
         zrevrangebylex zrevrangebyscore zrevrank zscan zscore zunion",
    ),
    // `SORT` reaches other keys by its options.
    (
        Support::OneKey,
        "eval eval_ro evalsha evalsha_ro
         discard exec multi watch
         lmove lmpop msetnx rpoplpush smove sort sort_ro zmpop
         sdiffstore sinterstore sunionstore zdiffstore zinterstore zrangestore zunionstore",
    ),
    (
        Support::Refused("DKVS has no blocking pops"),
        "blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin",
    ),
    (
        Support::Refused("DKVS has no streams"),
        "xack xadd xautoclaim xclaim xdel xgroup xinfo xlen xpending xrange xread xreadgroup xrevrange xsetid
         xtrim",
    ),
    (
        Support::Refused("no command reads one key and writes another in one step"),
        "bitop move",
    ),
    (Support::Refused("DKVS has no client-side caching"), "client|caching client|tracking"),
    (Support::Refused("servers do not remember reads"), "object|freq object|idletime"),
    (Support::Refused("servers do not write their settings"), "config|rewrite"),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_command_is_in_the_table_twice() {
        let mut seen = BTreeSet::new();
        for name in TABLE.iter().flat_map(|(_, names)| names.split_ascii_whitespace()) {
            assert!(seen.insert(name), "{name}");
        }
    }

    #[test]
    fn only_a_refusal_covers_all_subcommands() {
        assert_eq!(support("config|get"), Support::Everywhere);
        assert_eq!(support("function|load"), Support::Unknown);
        assert_eq!(support("xgroup|create"), support("xadd"));
        assert_eq!([support(""), support("|"), support("hge")], [Support::Unknown; 3]);
    }
}
