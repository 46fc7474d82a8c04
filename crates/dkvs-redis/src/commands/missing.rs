//! Distinguishes the Redis commands that DKVS lacks from typos, so that only the former count as refusals.

use bytes::Bytes;

/// The commands of Redis 7.4 that the table lacks. Any other unknown name is a typo, or a client's probe.
const MISSING: &str = "\
    ACL CAT,ACL DELUSER,ACL DRYRUN,ACL GENPASS,ACL GETUSER,ACL LIST,ACL LOAD,ACL LOG,ACL SAVE,ACL SETUSER,ACL USERS,\
    BGREWRITEAOF,BGSAVE,CLIENT PAUSE,CLIENT UNBLOCK,CLIENT UNPAUSE,COMMAND GETKEYSANDFLAGS,DUMP,\
    FAILOVER,FCALL,FCALL_RO,FUNCTION DELETE,FUNCTION DUMP,FUNCTION KILL,FUNCTION LOAD,FUNCTION RESTORE,FUNCTION STATS,\
    HEXPIRE,HEXPIREAT,HEXPIRETIME,HPERSIST,HPEXPIRE,HPEXPIREAT,HPEXPIRETIME,HPTTL,HTTL,LASTSAVE,\
    LATENCY DOCTOR,LATENCY GRAPH,LATENCY HISTOGRAM,LOLWUT,MEMORY DOCTOR,MEMORY MALLOC-STATS,MEMORY PURGE,MEMORY STATS,\
    MIGRATE,MOVE,PSYNC,REPLCONF,REPLICAOF,RESTORE,SAVE,SCRIPT DEBUG,SHUTDOWN,SLAVEOF,\
    SWAPDB,SYNC,WAITAOF";

/// The name of an unknown command, if Redis has it.
pub(crate) fn name_of(arguments: &[Bytes]) -> Option<&'static str> {
    MISSING.split(',').find(|name| {
        let mut arguments = arguments.iter();
        name.split(' ')
            .all(|word| arguments.next().is_some_and(|given| given.eq_ignore_ascii_case(word.as_bytes())))
    })
}
