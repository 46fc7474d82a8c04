//! The prompt: `dkvs-client` without an operation, on a terminal.
//!
//! Each line is a command line without the program's name, and runs exactly as from a shell. So everything that
//! works there works here. Options given to the program apply to all lines.

mod words;

mod complete;

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::PathBuf;

use clap::Parser;
use clap::error::ErrorKind;
use dkvs_bulk::terminal::{counted, note};
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{CompletionType, Config, Editor};

use self::complete::{Completion, lower_operation};
use self::words::Line;
use crate::args::{Args, Common};
use crate::failure::{Exit, Failure};
use crate::output::help_or_usage;

const PROMPT: &str = "dkvs> ";

const PROGRAM: &str = "dkvs-client";

/// Lines that the history keeps.
const HISTORY_MAX: usize = 1_000;

/// The program's options without an operation.
#[derive(Parser)]
struct Options {
    #[command(flatten)]
    common: Common,
}

/// Returns the options if the user wants a prompt: the operation is missing, and there is a terminal.
pub(crate) fn options(not_run: &clap::Error) -> Option<(Common, Vec<OsString>)> {
    let has_no_op = matches!(
        not_run.kind(),
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand
    );
    if !has_no_op || !io::stdin().is_terminal() || !io::stdout().is_terminal() {
        return None;
    }
    let Options { common } = Options::try_parse().ok()?;
    Some((common, std::env::args_os().skip(1).collect()))
}

/// Reads and runs lines until Ctrl-D.
pub(crate) fn run(common: Common, options: &[OsString], execute: impl Fn(&Args) -> Exit) -> Exit {
    match read_lines(common, options, execute) {
        Ok(()) => Exit::Success,
        Err(failure) => {
            note(&failure.to_string());
            failure.class().1
        }
    }
}

fn read_lines(common: Common, options: &[OsString], execute: impl Fn(&Args) -> Exit) -> Result<(), Failure> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Failure::Runtime)?;
    let broken = |error: ReadlineError| Failure::Terminal(error.to_string());
    let config = Config::builder().completion_type(CompletionType::List).history_ignore_space(true);
    let config = config.max_history_size(HISTORY_MAX).map_err(broken)?.build();
    let mut editor = Editor::<Completion, FileHistory>::with_config(config).map_err(broken)?;
    let completion = Completion::new(common, runtime);
    let greeting = match completion.cluster() {
        Some(cluster) => {
            let ring = cluster.client.ring();
            let servers = ring.servers();
            let names =
                servers.iter().take(3).map(|entry| entry.name.to_string()).collect::<Vec<_>>().join(", ");
            let more = if servers.len() > 3 { ", ..." } else { "" };
            format!("{}: {names}{more}", counted(servers.len() as u64, "server"))
        }
        None => "no server answers yet; 'status' says why".into(),
    };
    note(&format!("{greeting}\n'help' lists all operations, Tab completes, and Ctrl-D ends."));
    editor.set_helper(Some(completion));
    let history = history_file();
    if let Some(file) = &history {
        // The file does not exist before the first session.
        let _is_there = editor.load_history(file);
    }
    loop {
        let line = match editor.readline(PROMPT) {
            Ok(line) => line,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(()),
            Err(error) => return Err(broken(error)),
        };
        let typed = Typed::read(options, &line);
        if let (false, Some(file)) = (matches!(typed, Typed::Nothing), &history) {
            editor.add_history_entry(&line).map_err(broken)?;
            // Run the line even if the history cannot be written.
            let _is_kept = editor.append_history(file);
        }
        match typed {
            Typed::Command(args) => {
                execute(&args);
            }
            Typed::Nothing | Typed::Wrong => {}
            Typed::Quit => return Ok(()),
        }
    }
}

/// The meaning of a line.
enum Typed {
    Command(Box<Args>),
    /// An error or the help has already been shown.
    Wrong,
    Nothing,
    Quit,
}

impl Typed {
    fn read(options: &[OsString], line: &str) -> Self {
        let Line { words, open_quote } = Line::read(line);
        if let Some(quote) = open_quote {
            note(&format!("a quotation mark is not closed: {quote}"));
            return Self::Wrong;
        }
        let mut words = words.into_iter().map(|word| word.text).peekable();
        // Examples in the documentation begin with the program's name.
        words.next_if(|word| word == PROGRAM);
        let mut words: Vec<String> = words.collect();
        match words.first().map(|word| word.to_ascii_lowercase()).as_deref() {
            None => return Self::Nothing,
            Some("quit" | "exit") => return Self::Quit,
            Some(_) => {}
        }
        let mut command = crate::args::command();
        command.build();
        lower_operation(&command, &mut words);
        let program = std::iter::once(PROGRAM.into());
        match Args::read(program.chain(options.iter().cloned()).chain(words.into_iter().map(OsString::from)))
        {
            Ok(args) => Self::Command(args.into()),
            Err(not_run) => {
                help_or_usage(&not_run);
                Self::Wrong
            }
        }
    }
}

/// The file with the lines of earlier sessions. `None` if the user has no directory for such files.
fn history_file() -> Option<PathBuf> {
    let directory = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = directory("XDG_STATE_HOME").or_else(|| directory("LOCALAPPDATA"));
    let state = state.or_else(|| Some(std::env::home_dir()?.join(".local/state")))?.join("dkvs");
    // The history has keys and values. The line editor creates its file with mode 600.
    let mut builder = std::fs::DirBuilder::new();
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(&state).ok()?;
    Some(state.join("history"))
}
