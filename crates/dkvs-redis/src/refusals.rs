//! Finds the errors where Redis would have done the command. Many libraries swallow errors, so these are counted,
//! logged once, and named by `status`.
//!
//! An error is known by a phrase of its text, because only that passes through scripts and servers. The test
//! `every_refusal_of_what_redis_does_is_counted` provokes each one.

use bytes::Bytes;
use dkvs_proto::message::refused::RefusalReason::{self, FlushOff, Limit, SeveralKeys, Unsupported};

/// The first phrase that an error contains tells its reason.
const PHRASES: [(&str, RefusalReason); 24] = [
    ("several keys in one step", SeveralKeys),
    ("deleting all keys is switched off", FlushOff),
    (" is not supported: DKVS ", Unsupported),
    ("ERR DKVS does not copy a key into", Limit),
    ("ERR DKVS does not ", Unsupported),
    ("Unknown option or number of arguments for CONFIG SET", Unsupported),
    ("can't set immutable config", Unsupported),
    ("Unknown Redis command called from script", Unsupported),
    (" maximum allowed size", Limit),
    ("streams need all servers", Limit),
    ("OOM this database is full", Limit),
    ("the command reads more than", Limit),
    ("too large to be read as one value", Limit),
    (" bytes; at most ", Limit),
    ("the key is empty", Limit),
    ("a script has at most", Limit),
    ("the script passed its limit", Limit),
    ("a message and its channel have at most", Limit),
    (" have more than ", Limit),
    ("KEYS would find more than", Limit),
    ("too many channels", Limit),
    ("the command takes too much work", Limit),
    ("transient memory for LCS", Limit),
    ("reached lua stack limit", Limit),
];

/// The commands of Redis 7.4 that the table lacks. Any other unknown name is a typo, or a client's probe.
const MISSING: &str = "\
    ACL CAT,ACL DELUSER,ACL DRYRUN,ACL GENPASS,ACL GETUSER,ACL LIST,ACL LOAD,ACL LOG,ACL SAVE,ACL SETUSER,ACL USERS,\
    BGREWRITEAOF,BGSAVE,CLIENT CACHING,CLIENT PAUSE,CLIENT UNBLOCK,CLIENT UNPAUSE,COMMAND GETKEYSANDFLAGS,DUMP,\
    FAILOVER,FCALL,FCALL_RO,FUNCTION DELETE,FUNCTION DUMP,FUNCTION KILL,FUNCTION LOAD,FUNCTION RESTORE,FUNCTION STATS,\
    GEOADD,GEODIST,GEOHASH,GEOPOS,GEORADIUS,GEORADIUS_RO,GEORADIUSBYMEMBER,GEORADIUSBYMEMBER_RO,GEOSEARCH,\
    GEOSEARCHSTORE,HEXPIRE,HEXPIREAT,HEXPIRETIME,HPERSIST,HPEXPIRE,HPEXPIREAT,HPEXPIRETIME,HPTTL,HTTL,LASTSAVE,\
    LATENCY DOCTOR,LATENCY GRAPH,LATENCY HISTOGRAM,LOLWUT,MEMORY DOCTOR,MEMORY MALLOC-STATS,MEMORY PURGE,MEMORY STATS,\
    MIGRATE,MONITOR,MOVE,PFADD,PFCOUNT,PFMERGE,PSYNC,REPLCONF,REPLICAOF,RESTORE,SAVE,SCRIPT DEBUG,SHUTDOWN,SLAVEOF,\
    SWAPDB,SYNC,WAITAOF";

/// Why a command has failed, if Redis would have done it.
pub(crate) fn reason(error: &str) -> Option<RefusalReason> {
    PHRASES.iter().find(|(phrase, _)| error.contains(phrase)).map(|(_, reason)| *reason)
}

/// Whether a command has failed for a size, an amount of work, or a second key.
pub(crate) fn is_limit(error: &str) -> bool {
    matches!(reason(error), Some(Limit | SeveralKeys))
}

/// The name of an unknown command, if Redis has it.
pub(crate) fn missing(arguments: &[Bytes]) -> Option<&'static str> {
    MISSING.split(',').find(|name| {
        let mut arguments = arguments.iter();
        name.split(' ')
            .all(|word| arguments.next().is_some_and(|given| given.eq_ignore_ascii_case(word.as_bytes())))
    })
}
