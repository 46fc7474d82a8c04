//! Decides which commands may run concurrently in a [batch](super::transaction): a `MULTI` whose keys are in different
//! registers, so that it cannot be atomic.
//!
//! Programs rely on the order within a `MULTI`: they raise one flag and then read another. But libraries also wrap bulk
//! writes in it, as Django's `set_many` does, and in strict order those would need a sync for each key. A bulk write
//! shows as a long series of the same command, each time on another key. The commands of such a series execute
//! concurrently, like the keys of an `MSET`.
//!
//! ```text
//!   MSET a … z │ EXPIRE a, EXPIRE b, … EXPIRE y │ EXPIRE z │ GET a        each │ waits for all before it
//! ```
//! The last command of a series waits for the others, because it may announce that they are done.

use std::collections::HashSet;

/// The commands of a shorter series execute in order. That costs few syncs, and such a series may be written by hand,
/// with an order that matters.
const SERIES_LEN_MIN: usize = 16;

/// A longer series is split, so that the search for its end does not hold up other connections.
const SERIES_LEN_MAX: usize = 4_096;

/// A command that touches exactly one key.
#[derive(Clone, Copy)]
pub(super) struct SingleKeyCommand<'a> {
    pub(super) name: &'a str,
    /// The text or digest of a script. Different scripts count as different commands.
    pub(super) script: Option<&'a [u8]>,
    pub(super) key: &'a [u8],
}

/// How many commands at the front may be in flight together: at least one. An item is `None` for a command with no key
/// or with several.
pub(super) fn concurrent_len<'a>(commands: impl Iterator<Item = Option<SingleKeyCommand<'a>>>) -> usize {
    let mut commands = commands.take(SERIES_LEN_MAX).map_while(|command| command).peekable();
    let Some(&first) = commands.peek() else { return 1 };
    let mut keys = HashSet::new();
    let series_len = commands
        .take_while(|next| next.name == first.name && next.script == first.script && keys.insert(next.key))
        .count();
    if series_len < SERIES_LEN_MIN { 1 } else { series_len - 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sizes of the groups in which the commands run. Each is `NAME`, `NAME KEY` or `NAME SCRIPT KEY`.
    fn groups(commands: &[String]) -> Vec<usize> {
        let mut rest = commands;
        let mut lens = Vec::new();
        while !rest.is_empty() {
            let len = concurrent_len(rest.iter().map(|command| parse(command)));
            lens.push(len);
            rest = &rest[len..];
        }
        lens
    }

    fn parse(command: &str) -> Option<SingleKeyCommand<'_>> {
        let (name, arguments) = command.split_once(' ')?;
        let (script, key) = match arguments.split_once(' ') {
            Some((script, key)) => (Some(script.as_bytes()), key),
            None => (None, arguments),
        };
        Some(SingleKeyCommand { name, script, key: key.as_bytes() })
    }

    fn series(command: &str, len: usize) -> Vec<String> {
        (0..len).map(|key| format!("{command} {key}")).collect()
    }

    #[test]
    fn a_long_series_goes_together_and_its_last_command_waits() {
        assert_eq!(groups(&series("set", 16)), [15, 1]);
        assert_eq!(groups(&series("evalsha a", 20)), [19, 1]);
        assert_eq!(groups(&[vec!["mset".into()], series("expire", 400)].concat()), [1, 399, 1]);
    }

    #[test]
    fn a_short_series_keeps_its_order() {
        assert_eq!(groups(&series("set", 15)), [1; 15]);
    }

    #[test]
    fn unlike_commands_keep_their_order() {
        for names in [["set", "get"], ["evalsha a", "evalsha b"]] {
            let alternating: Vec<_> = (0..40).map(|key| format!("{} {key}", names[key % 2])).collect();
            assert_eq!(groups(&alternating), [1; 40]);
        }
        assert_eq!(groups(&[series("set", 20), series("get", 30)].concat()), [19, 1, 29, 1]);
    }

    #[test]
    fn a_series_ends_at_a_repeated_key_and_at_a_command_without_one() {
        assert_eq!(groups(&[series("incr", 20), series("incr", 2)].concat()), [19, 1, 1, 1]);
        assert_eq!(groups(&vec!["incr a".to_owned(); 20]), [1; 20]);
        let mut commands = series("set", 21);
        commands[10] = "select".into();
        assert_eq!(groups(&commands), [1; 21]);
    }

    #[test]
    fn a_very_long_series_is_split() {
        assert_eq!(groups(&series("del", SERIES_LEN_MAX + 100)), [SERIES_LEN_MAX - 1, 100, 1]);
    }
}
