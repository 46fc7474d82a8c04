//! The rows for streams.

use super::columns::*;
use crate::commands::handlers::{introspection, streams};
use crate::commands::spec::Execution;

const READ_BLOCKING: Flags = Flags::reads(&["readonly", "blocking", "movablekeys"]);

const CLAIMS: Execution = Keys(Change, Atomic(streams::in_group));
const MANAGES: Execution = Keys(Change, Atomic(streams::subcommand));
const DESCRIBES: Execution = Keys(Read, Atomic(streams::subcommand));

#[rustfmt::skip]
pub(super) const STREAM: &[Spec] = &[
    row("xack", "key group id [id ...]", WRITE, FIRST, CHANGES, "Acknowledges pending entries, and counts them"),
    row("xadd", "key [NOMKSTREAM] [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value [field value ...]",
        WRITE_NEW, FIRST, CHANGES, "Adds an entry, and tells its id"),
    row("xautoclaim", "key group consumer min-idle-time start [COUNT count] [JUSTID]", WRITE, FIRST, CLAIMS,
        "Finds entries that have been pending for so many milliseconds, and takes them over"),
    row("xclaim", "key group consumer min-idle-time id [id ...] [IDLE ms] [TIME time] [RETRYCOUNT count] [FORCE] \
        [JUSTID] [LASTID id]", WRITE, FIRST, CLAIMS, "Takes pending entries over from their consumers"),
    row("xdel", "key id [id ...]", WRITE, FIRST, CHANGES, "Deletes entries, and counts those that existed"),
    family("xgroup", XGROUP_SUBCOMMANDS, Subcommand, "Manages consumer groups"),
    family("xinfo", XINFO_SUBCOMMANDS, Subcommand, "Has questions about a stream"),
    row("xlen", "key", READ, FIRST, READS, "Counts the entries"),
    row("xpending", "key group [[IDLE min-idle-time] start end count [consumer]]", READ_ALL, FIRST,
        Keys(Read, Atomic(streams::in_group)), "Counts or lists the entries that are delivered, but not acknowledged"),
    row("xrange", "key start end [COUNT count]", READ_ALL, FIRST, READS, "Lists the entries between two ids"),
    read("xread", "[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]", READ_BLOCKING,
        "Lists the entries after these ids, or waits for some"),
    read("xreadgroup", "GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key [key ...] id \
        [id ...]", BLOCKING_COUNTED, "Gives a consumer new entries for the id >, and else its pending ones")
        .in_bundle(streams::read_group),
    row("xrevrange", "key end start [COUNT count]", READ_ALL, FIRST, READS, "Is XRANGE from the last entry back"),
    row("xsetid", "key last-id [ENTRIESADDED count] [MAXDELETEDID id]", WRITE_NEW, FIRST, CHANGES,
        "Sets the id above which new entries must lie"),
    row("xtrim", "key MAXLEN|MINID [=|~] threshold [LIMIT count]", WRITE, FIRST, CHANGES,
        "Removes the oldest entries, and counts them"),
];

#[rustfmt::skip]
const XGROUP_SUBCOMMANDS: &[Spec] = &[
    row("xgroup|create", "key group id|$ [MKSTREAM] [ENTRIESREAD count]", WRITE_NEW, SECOND, MANAGES,
        "Makes a group, which delivers the entries after this id"),
    row("xgroup|createconsumer", "key group consumer", WRITE_NEW, SECOND, MANAGES, "Adds a consumer to a group"),
    row("xgroup|delconsumer", "key group consumer", WRITE, SECOND, MANAGES,
        "Removes a consumer, and counts its pending entries, which nobody gets again"),
    row("xgroup|destroy", "key group", WRITE, SECOND, MANAGES, "Removes a group with its pending entries"),
    row("xgroup|help", "", TALK, NONE, Commands(introspection::help), "Lists the subcommands"),
    row("xgroup|setid", "key group id|$ [ENTRIESREAD count]", WRITE, SECOND, MANAGES,
        "Lets a group go on after this id"),
];

#[rustfmt::skip]
const XINFO_SUBCOMMANDS: &[Spec] = &[
    row("xinfo|consumers", "key group", READ_ALL, SECOND, DESCRIBES, "Lists the consumers of a group"),
    row("xinfo|groups", "key", READ_ALL, SECOND, DESCRIBES, "Lists the groups, with their lag"),
    row("xinfo|help", "", TALK, NONE, Commands(introspection::help), "Lists the questions"),
    row("xinfo|stream", "key [FULL [COUNT count]]", READ_ALL, SECOND, DESCRIBES, "Describes a stream"),
];

const fn read(name: &'static str, usage: &'static str, flags: Flags, help: &'static str) -> Spec {
    Spec { reads_streams: true, ..row(name, usage, flags, NONE, Keys(All, Atomic(streams::read)), help) }
}
