//! Completes a word at the prompt: an operation, an option or its value, a key, or a file.
//!
//! Candidates come from clap's description of the command line, so a new operation needs nothing here.

use std::cell::OnceCell;
use std::path::Path;
use std::time::Duration;

use clap::builder::ValueHint;
use clap::{Arg, Command};
use dkvs::Partition;
use dkvs_bulk::terminal::is_control;
use dkvs_core::keyspace::Keyspace;
use dkvs_core::numbering;
use rustyline::completion::{Completer, Pair};
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{Context, Helper};
use tokio::runtime::Runtime;

use super::words::{Line, quoted};
use crate::args::{self, Common, is_key, taking_value};
use crate::connect::Cluster;

/// The time limit of a search for keys. In a large cluster it finds only some.
const KEYS_TIME: Duration = Duration::from_millis(300);

/// Keys that are offered, at most.
const KEYS_MAX: usize = 100;

/// Records that servers scan for a page of keys. Such a page takes a few milliseconds.
const PAGE_RECORDS: usize = 4_096;

/// The completer, which knows the command line's syntax and searches the cluster for keys.
pub(super) struct Completion {
    command: Command,
    common: Common,
    runtime: Runtime,
    cluster: OnceCell<Cluster>,
}

impl Completion {
    pub(super) fn new(common: Common, runtime: Runtime) -> Self {
        let mut command = args::command();
        command.build();
        Self { command, common, runtime, cluster: OnceCell::new() }
    }

    /// Connects to the cluster if that has not succeeded yet.
    pub(super) fn cluster(&self) -> Option<&Cluster> {
        if self.cluster.get().is_none()
            && let Ok(cluster) = self.runtime.block_on(Cluster::open(&self.common))
        {
            let _is_first = self.cluster.set(cluster);
        }
        self.cluster.get()
    }

    /// The completions of `word`.
    fn candidates(&self, before: &[String], word: &str) -> Vec<String> {
        let starting = |texts: Vec<String>| texts.into_iter().filter(|text| text.starts_with(word)).collect();
        let Some(index) = operation(&self.command, before) else {
            if let Some(option) = before.last().and_then(|last| taking_value(&self.command, last)) {
                return self.values(option, word, None);
            }
            if word.starts_with('-') {
                return starting(options(&self.command));
            }
            let names = self.command.get_subcommands().map(|op| op.get_name().to_owned());
            return names.filter(|name| name.starts_with(&word.to_ascii_lowercase())).collect();
        };
        let Some(mut op) = self.command.find_subcommand(&before[index]) else { return Vec::new() };
        let mut after = &before[index + 1..];
        while op.has_subcommands() {
            let command =
                after.iter().enumerate().find_map(|(at, word)| Some((at, op.find_subcommand(word)?)));
            match command {
                Some((at, command)) => {
                    op = command;
                    after = &after[at + 1..];
                }
                None if word.starts_with('-') => break,
                None => return starting(op.get_subcommands().map(|op| op.get_name().to_owned()).collect()),
            }
        }
        if let Some(option) = after.last().and_then(|last| taking_value(op, last)) {
            return self.values(option, word, None);
        }
        if word.starts_with('-') && !after.contains(&"--".to_owned()) {
            return starting(options(op));
        }
        let index = positional_count(op, after);
        match op.get_positionals().nth(index).or_else(|| op.get_positionals().last()) {
            Some(argument) => self.values(argument, word, database(op, before)),
            None => Vec::new(),
        }
    }

    fn values(&self, argument: &Arg, word: &str, db: Option<Keyspace>) -> Vec<String> {
        let possible = argument.get_possible_values();
        if !possible.is_empty() {
            let names = possible.iter().map(|value| value.get_name().to_owned());
            return names.filter(|name| name.starts_with(word)).collect();
        }
        if is_key(argument) {
            return self.keys(word, db);
        }
        match (argument.get_value_hint(), word.strip_prefix('@')) {
            (ValueHint::FilePath | ValueHint::DirPath, _) => files(word),
            (_, Some(file)) => files(file).into_iter().map(|file| format!("@{file}")).collect(),
            (_, None) => Vec::new(),
        }
    }

    /// Keys with this prefix, as far as they are found in time. Keys that are not text cannot be typed. The keys of
    /// a bundle are not offered.
    fn keys(&self, prefix: &str, db: Option<Keyspace>) -> Vec<String> {
        let Some(cluster) = self.cluster() else { return Vec::new() };
        let mut found = Vec::new();
        let search = async {
            let mut next = Some(Partition::new(0));
            while let Some(from) = next
                && found.len() < KEYS_MAX
            {
                let page = match db {
                    Some(Keyspace::Registers(db)) => {
                        cluster.client.register_keys(db, from, PAGE_RECORDS).await
                    }
                    Some(Keyspace::Bundle(_)) => return,
                    Some(Keyspace::Quorum) | None => cluster.client.keys(from, PAGE_RECORDS).await,
                };
                let Ok(page) = page else { return };
                let texts = page.keys.iter().filter_map(|key| std::str::from_utf8(key).ok());
                found.extend(
                    texts.filter(|key| key.starts_with(prefix) && can_be_typed(key)).map(str::to_owned),
                );
                next = page.next;
            }
        };
        // If the time is over, the keys found so far are offered.
        let _has_all = self.runtime.block_on(async { tokio::time::timeout(KEYS_TIME, search).await });
        found.sort_unstable();
        found.truncate(KEYS_MAX);
        found
    }
}

/// The keyspace that `--db` names, if any. Some operations take a namespace there, and the others a Redis database.
fn database(op: &Command, words: &[String]) -> Option<Keyspace> {
    let option = taking_value(op, "--db")?;
    let mut given =
        words.iter().enumerate().take_while(|(_, word)| *word != "--").filter_map(|(at, word)| {
            if word == "--db" { words.get(at + 1).map(String::as_str) } else { word.strip_prefix("--db=") }
        });
    let number: u8 = given.next().or_else(|| option.get_default_values().first()?.to_str())?.parse().ok()?;
    let is_namespace = option.get_value_names()?.first()?.as_str() == "NAMESPACE";
    if is_namespace { Some(Keyspace::Registers(number)) } else { numbering::keyspace(number) }
}

/// The index of the operation among the words.
fn operation(command: &Command, words: &[String]) -> Option<usize> {
    let mut index = 0;
    while words.get(index)?.starts_with('-') {
        index += if taking_value(command, &words[index]).is_some() { 2 } else { 1 };
    }
    Some(index)
}

/// Converts the names of operations to lower case, because users of Redis type `GET`. Keys and values keep their case.
pub(super) fn lower_operation(mut command: &Command, mut words: &mut [String]) {
    while let Some(index) = operation(command, words) {
        let name = words[index].to_ascii_lowercase();
        let Some(op) = command.find_subcommand(&name) else { return };
        words[index] = name;
        command = op;
        words = &mut words[index + 1..];
    }
}

/// Whether a candidate has no control characters. The line editor prints candidates unescaped, and a terminal would
/// obey them.
fn can_be_typed(text: &str) -> bool {
    !text.contains(is_control)
}

fn options(command: &Command) -> Vec<String> {
    let arguments = command.get_arguments().filter(|argument| !argument.is_hide_set());
    arguments.filter_map(|argument| argument.get_long()).map(|long| format!("--{long}")).collect()
}

/// The number of positional arguments.
fn positional_count(op: &Command, words: &[String]) -> usize {
    let mut count = 0;
    let mut is_value = false;
    let mut only_positional = false;
    for word in words {
        if only_positional || !is_value && !word.starts_with('-') {
            count += 1;
        }
        only_positional |= word == "--";
        is_value = !only_positional && !is_value && taking_value(op, word).is_some();
    }
    count
}

/// Files and directories whose path starts with these characters.
fn files(start: &str) -> Vec<String> {
    let (directory, name) =
        start.rsplit_once('/').map_or(("", start), |(_, name)| start.split_at(start.len() - name.len()));
    let Ok(entries) =
        std::fs::read_dir(if directory.is_empty() { Path::new(".") } else { Path::new(directory) })
    else {
        return Vec::new();
    };
    let path = |entry: std::fs::DirEntry| {
        let file = entry.file_name().into_string().ok().filter(|file| can_be_typed(file))?;
        let is_wanted = file.starts_with(name) && (!file.starts_with('.') || name.starts_with('.'));
        let slash = if entry.path().is_dir() { "/" } else { "" };
        if is_wanted { Some(format!("{directory}{file}{slash}")) } else { None }
    };
    let mut paths: Vec<String> = entries.flatten().filter_map(path).collect();
    paths.sort_unstable();
    paths
}

impl Completer for Completion {
    type Candidate = Pair;

    fn complete(&self, line: &str, cursor: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<Pair>)> {
        let before = &line[..cursor];
        let Line { mut words, open_quote } = Line::read(before);
        let is_new_word =
            open_quote.is_none() && before.ends_with(char::is_whitespace) && !before.ends_with("\\ ");
        let last = if is_new_word { None } else { words.pop() };
        let (start, word) = last.map_or((cursor, String::new()), |word| (word.start, word.text));
        let mut before: Vec<String> = words.into_iter().map(|word| word.text).collect();
        lower_operation(&self.command, &mut before);
        let candidates = self.candidates(&before, &word);
        // A single candidate is complete, so a space follows it, unless it is a directory.
        let end = if candidates.len() == 1 && !candidates[0].ends_with('/') { " " } else { "" };
        let pair = |text: String| Pair { replacement: quoted(&text) + end, display: text };
        Ok((start, candidates.into_iter().map(pair).collect()))
    }
}

impl Hinter for Completion {
    type Hint = String;
}

impl Highlighter for Completion {}

impl Validator for Completion {}

impl Helper for Completion {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Args;

    fn candidates(line: &str) -> Vec<String> {
        let common = Args::read(["dkvs-client", "status"].map(Into::into)).unwrap().common;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let mut words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let last = words.pop().unwrap();
        Completion::new(common, runtime).candidates(&words, &last)
    }

    #[test]
    fn the_command_line_says_what_may_follow() {
        assert_eq!(candidates("ex"), ["export", "explain"]);
        assert_eq!(candidates("--json -n 3 sta"), ["status"]);
        assert_eq!(candidates("put --dur"), ["--durability"]);
        assert_eq!(candidates("put --durability "), ["fsync", "interval", "memory"]);
        assert_eq!(candidates("--durability f"), ["fsync"]);
        assert_eq!(candidates("put --durability fsync -- k --dur"), [""; 0]);
        assert_eq!(candidates("put k @Cargo.t"), ["@Cargo.toml"]);
        assert_eq!(candidates("export src/i"), ["src/input.rs", "src/inspect/", "src/item.rs"]);
        assert_eq!(candidates("register --db 2 "), ["get", "set", "add", "delete", "help"]);
        assert_eq!(candidates("register set --if"), ["--if-absent", "--if-version"]);
        assert_eq!(candidates("nonsense "), [""; 0]);
    }

    #[test]
    fn db_is_a_namespace_or_a_database_as_the_operation_takes_it() {
        let mut command = args::command();
        command.build();
        for (line, expected) in [
            ("watch --db 2", Some(Keyspace::Registers(2))),
            ("lock", Some(Keyspace::Registers(1))),
            ("explain --db 102", Some(Keyspace::Registers(2))),
            ("explain --db=100", Some(Keyspace::Quorum)),
            ("keys --db 2", Some(Keyspace::Bundle(34))),
            ("keys", None),
        ] {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(database(command.find_subcommand(&words[0]).unwrap(), &words), expected, "{line}");
        }
    }

    #[test]
    fn options_and_their_values_are_no_arguments() {
        let mut command = args::command();
        command.build();
        let put = command.find_subcommand("put").unwrap();
        let count = |line: &str| {
            positional_count(put, &line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
        };
        for (line, expected) in
            [("", 0), ("k", 1), ("--ttl 1s k", 1), ("-n 3 k --json v", 2), ("-- --ttl v", 2)]
        {
            assert_eq!(count(line), expected, "{line}");
        }
    }
}
