//! What the slow log shows of a command: no secrets, and only the start of long arguments, as in Redis.
//!
//! All results are copies, because a slice would keep its connection's whole input buffer alive.

use bytes::Bytes;
use dkvs_commands::{integer, is};

const WORDS_MAX: usize = 32;
const WORD_LEN_MAX: usize = 128;

/// The number of bytes at the start of a script that are searched for its title.
const TITLE_SEARCH_LEN: usize = 1_024;

const REDACTED: &[u8] = b"(redacted)";

/// The parameters of Redis whose values are secret. They are refused here, but tools send them.
const SECRET_PARAMETERS: [&str; 5] =
    ["masterauth", "masteruser", "requirepass", "tls-client-key-file-pass", "tls-key-file-pass"];

/// The words to show for a command. `command` is its name in the command table.
pub(crate) fn shown(command: &str, words: &[Bytes]) -> Vec<Bytes> {
    let kept = if words.len() > WORDS_MAX { WORDS_MAX - 1 } else { words.len() };
    let mut shown: Vec<Bytes> = redacted(command, words).take(kept).map(shortened).collect();
    if kept < words.len() {
        shown.push(format!("... ({} more arguments)", words.len() - kept).into());
    }
    shown
}

/// The words of a command, without its secrets.
pub(crate) fn redacted<'a>(command: &'a str, words: &'a [Bytes]) -> impl Iterator<Item = &'a [u8]> {
    words
        .iter()
        .enumerate()
        .map(move |(at, word)| if is_secret(command, &words[..at], word) { REDACTED } else { word })
}

pub(crate) fn shortened(word: &[u8]) -> Bytes {
    match word.split_at_checked(WORD_LEN_MAX) {
        None | Some((_, [])) => Bytes::copy_from_slice(word),
        Some((start, rest)) => [start, format!("... ({} more bytes)", rest.len()).as_bytes()].concat().into(),
    }
}

/// The first line of a script with text in it, without the marks of a comment. Libraries say there what a script does.
pub(crate) fn title(source: &[u8]) -> Bytes {
    let start = &source[..source.len().min(TITLE_SEARCH_LEN)];
    let mut lines = start.split(|byte| *byte == b'\n').filter(|line| !line.starts_with(b"#!"));
    let text =
        lines.find_map(|line| Some(&line[line.iter().position(|byte| !b"-[= \t\r".contains(byte))?..]));
    let text = text.unwrap_or_default().trim_ascii_end();
    Bytes::copy_from_slice(&text[..text.len().min(WORD_LEN_MAX)])
}

fn is_secret(command: &str, before: &[Bytes], word: &[u8]) -> bool {
    let Some(previous) = before.last() else { return false };
    match command {
        "auth" => true,
        // A mistyped HELLO may have its credential anywhere, so only the words that are known to be harmless are shown.
        "hello" => {
            let follows_auth = before.iter().rev().take(2).any(|earlier| is(earlier, "AUTH"));
            let is_version = before.len() == 1 && integer(word).is_some();
            let is_option = is(word, "AUTH") || is(word, "SETNAME");
            follows_auth || !(is_version || is_option || is(previous, "SETNAME"))
        }
        "config|set" => SECRET_PARAMETERS.iter().any(|name| is(previous, name)),
        _ => false,
    }
}
