//! The job that reads streams of a bundle, for `XREAD` and `XREADGROUP`.

use dkvs_commands::transaction::WorkingCopy;
use dkvs_commands::{Command, CommandError, ParseError, Reply, StreamRead};

use crate::failure::Failure;
use crate::reply_budget::values_len_max;

/// A delivery that has changed this many bytes leaves its remaining streams to another step. One stream alone can
/// change about as much, so a backlog in many streams blocks the bundle no longer than a backlog in one.
pub const STEP_CHANGED_LEN_MAX: usize = 1 << 20;

/// An attempt that lacks a B-tree page delivers nothing, and only finds out which pages to fetch. Each further stream
/// is then assumed to change this many bytes. Otherwise each step would fetch the backlogs of all streams.
const MISSED_STREAM_LEN: usize = STEP_CHANGED_LEN_MAX / 16;

/// Builds the command for the stream at the given index.
pub type CommandBuilder = fn(&StreamRead, usize) -> Result<Command, ParseError>;

/// Reads the streams in one transaction, from the index `first` on, until it has changed `changed_len_max` bytes.
pub fn read_copy(
    copy: &mut WorkingCopy<'_>,
    read: &StreamRead,
    first: usize,
    changed_len_max: usize,
) -> Result<Vec<Reply>, Failure> {
    let changed_len_max = changed_len_max.saturating_add(copy.changed_len());
    let mut run = |command: CommandBuilder| -> Result<Vec<Reply>, Failure> {
        let mut replies = Vec::new();
        let mut len = 0;
        let mut missed_len = 0;
        for (index, key) in read.keys.iter().enumerate().skip(first) {
            let reply = Failure::unless_limit(copy.run(key, &command(read, index)?))?;
            len += reply.carried_len();
            replies.push(reply);
            if copy.has_missed() && read.group.is_some() {
                missed_len += MISSED_STREAM_LEN;
            }
            if len > enough_len() || copy.changed_len() + missed_len > changed_len_max {
                break;
            }
        }
        Ok(replies)
    };
    if first == 0 && needs_check(read) {
        let checked = run(StreamRead::backlog)?;
        if has_error(&checked) {
            return Ok(checked);
        }
    }
    run(StreamRead::step)
}

/// Whether all streams must first be checked for the group, because none may deliver entries if another lacks it.
pub fn needs_check(read: &StreamRead) -> bool {
    read.group.is_some() && read.keys.len() > 1
}

/// Whether these replies end the wait of a blocked read. As in Redis, only a group's wait ends when a key gets another
/// type.
pub fn ends_wait(read: &StreamRead, replies: &[Reply]) -> bool {
    let is_ignored = |reply: &Reply| read.group.is_none() && *reply == Reply::Error(CommandError::WrongType);
    replies.iter().any(|reply| !is_ignored(reply) && has_news(read, std::slice::from_ref(reply)))
}

/// Whether a read has a reply for its client, and so does not begin to wait.
pub fn has_news(read: &StreamRead, replies: &[Reply]) -> bool {
    has_error(replies) || replies.iter().any(|reply| read.shows(reply))
}

/// Whether a stream has replied with an error.
pub fn has_error(replies: &[Reply]) -> bool {
    replies.iter().any(|reply| matches!(reply, Reply::Error(_)))
}

/// A read that has this many bytes of entries leaves its remaining streams to the next read.
pub fn enough_len() -> usize {
    values_len_max() / 2
}
