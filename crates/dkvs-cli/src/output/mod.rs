//! Output: answers on stdout, reasons and remarks on stderr.
//!
//! ```text
//!            done        a value        an index    not done
//!   text     OK          OK VALUE       OK INDEX    FAIL          and the reason on stderr
//!   --raw                VALUE          INDEX                     and the reason on stderr
//!   --json   {"ok":true, "value":…,     "index":…}  {"ok":false,"error":…,"kind":…}
//!                        "values":[…]
//! ```
//!
//! Values are written byte for byte. On a terminal control characters are escaped, because they could move
//! its cursor or change its settings; `--raw` turns this off. JSON cannot hold all bytes, so a value that is
//! not UTF-8 becomes `value_hex`, and `encoding` names the form. `dump-ring` lists one value a line, all of
//! them escaped.
//!
//! A reader may close stdout early (`| head`). Then the program ends quietly with success.

mod json;

use std::fmt;
use std::io::{self, BufWriter, IsTerminal, StdoutLock, Write};
use std::time::Duration;

use clap::error::ErrorKind;
use dkvs::{Bytes, Context, Got, ServerName, StandIn, Written};
use dkvs_bulk::Report;
use dkvs_bulk::terminal::{counted, for_terminal, note, one_line, stacked, wrapped};
use dkvs_core::item::has_mark;
use serde::Serialize;

use self::json::{FailJson, GotJson, HeldJson, RegisterJson, SeenJson, StandInJson, WrittenJson};
pub(crate) use self::json::{
    OutcomeJson, ValueJson, add_bytes, item_json, names, state_json, text_or_hex, write_json,
};
use crate::args::{self, Common};
use crate::failure::{Exit, Failure};
use crate::passwords::without_passwords_in;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Text,
    Raw,
    Json,
}

/// Stdout and the format of answers.
pub(crate) struct Output {
    stdout: BufWriter<StdoutLock<'static>>,
    is_terminal: bool,
    format: Format,
    verbose: bool,
    is_list: bool,
}

impl Output {
    pub(crate) fn new(common: &Common) -> Self {
        let format = match (common.raw, common.json) {
            (true, _) => Format::Raw,
            (false, true) => Format::Json,
            (false, false) => Format::Text,
        };
        let stdout = io::stdout().lock();
        let is_terminal = stdout.is_terminal();
        Self { stdout: BufWriter::new(stdout), is_terminal, format, verbose: common.verbose, is_list: false }
    }

    /// Begins an answer of many lines. If it fails half way, the reason goes to stderr only, because FAIL or an
    /// object on stdout would look like one of the lines.
    pub(crate) fn begin_list(&mut self) {
        self.is_list = true;
    }

    pub(crate) fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    pub(crate) fn format(&self) -> Format {
        self.format
    }

    /// Shows a successful write.
    pub(crate) fn written(&mut self, written: &Written) -> Result<(), Failure> {
        self.remark("acknowledged", written.acked(), written.stand_ins(), written.context());
        match self.format {
            Format::Text => self.bytes(b"OK\n"),
            Format::Raw => Ok(()),
            Format::Json => {
                let acked = names(written.acked());
                let context = written.context().to_string();
                let stand_ins = StandInJson::of(written.stand_ins());
                self.json(&WrittenJson { ok: true, acked, stand_ins, context })
            }
        }
    }

    /// Shows the latest value of a key, and a remark if it has siblings.
    pub(crate) fn value(&mut self, value: &Bytes, got: &Got) -> Result<(), Failure> {
        self.remark("answered", got.answered(), got.stand_ins(), got.context());
        match self.format {
            Format::Text => {
                note_siblings("", got);
                self.ok_value(value)
            }
            Format::Raw => {
                note_siblings("", got);
                self.bytes(value)
            }
            Format::Json => {
                self.json(&GotJson { ok: true, found: Some(ValueJson::of(value)), seen: SeenJson::of(got) })
            }
        }
    }

    /// Shows all values of a key.
    pub(crate) fn siblings(&mut self, key: &[u8], got: &Got) -> Result<(), Failure> {
        self.remark("answered", got.answered(), got.stand_ins(), got.context());
        match self.format {
            Format::Text | Format::Raw => {
                got.siblings().iter().try_for_each(|sibling| match sibling {
                    Some(value) => self.ok_value(value),
                    None => self.bytes(b"DELETED\n"),
                })?;
                if got.siblings().len() > 1 {
                    self.finish()?;
                    let context = got.context();
                    let (put, key) =
                        if has_mark(key) { ("item put", "PARTITION SORT") } else { ("put", "KEY") };
                    note(&format!(
                        "to replace them by one value: dkvs-client {put} --context {context} {key} VALUE"
                    ));
                }
                Ok(())
            }
            Format::Json => self.json(&GotJson { ok: true, found: None, seen: SeenJson::of(got) }),
        }
    }

    /// Shows the index of a match.
    pub(crate) fn index(&mut self, index: Option<usize>) -> Result<(), Failure> {
        let index = index.map_or_else(|| "-1".into(), |index| index.to_string());
        match self.format {
            Format::Text => self.text(format_args!("OK {index}\n")),
            Format::Raw => self.bytes(index.as_bytes()),
            Format::Json => self.text(format_args!("{{\"ok\":true,\"index\":{index}}}\n")),
        }
    }

    /// Shows the end of a bulk operation: `OK` and the words, or the object.
    pub(crate) fn summary(&mut self, words: &str, object: &impl Serialize) -> Result<(), Failure> {
        match self.format {
            Format::Text | Format::Raw => self.text(format_args!("OK {words}\n")),
            Format::Json => self.json(object),
        }
    }

    /// Like [`summary`](Self::summary), but fails if the import has refused keys.
    pub(crate) fn report(&mut self, report: Report<impl Serialize>) -> Result<(), Failure> {
        let Report { words, json, refused } = report;
        if refused == 0 {
            return self.summary(&words, &json);
        }
        let shown = match self.format {
            Format::Text | Format::Raw => self.text(format_args!("FAIL {words}\n")),
            Format::Json => self.json(&json),
        };
        // A reader that has closed the pipe must not turn missing keys into a success.
        let _not_shown = shown.and_then(|()| self.finish());
        Err(Failure::NotAllImported(refused))
    }

    /// Whether the user has asked for details.
    pub(crate) fn is_verbose(&self) -> bool {
        self.verbose
    }

    /// Shows a failure and returns the exit status.
    pub(crate) fn failed(&mut self, failure: &Failure, op: &str) -> Exit {
        match failure {
            Failure::Usage(reason) => return usage(op, &one_line(reason)),
            Failure::Unsuitable(reason) => note(&format!("error: {reason}")),
            Failure::Stdout(error) if error.kind() == io::ErrorKind::BrokenPipe => return Exit::Success,
            // The check's report, or the user's program, has already given the reason.
            Failure::DoesNotFit | Failure::Exited(_) => {}
            // In JSON the answer has the reason already.
            Failure::NobodyAnswered
            | Failure::Unhealthy(_)
            | Failure::NotAllImported(_)
            | Failure::WrongValues(_)
            | Failure::NothingMeasured => {
                if self.format != Format::Json {
                    note(&failure.to_string());
                }
            }
            Failure::NotFound(got) => {
                self.remark("answered", got.answered(), got.stand_ins(), got.context());
                self.fail(failure, Some(got));
                if self.format != Format::Json {
                    note_siblings("", got);
                }
            }
            Failure::WithHint { cause, hint } => {
                self.failed(cause, op);
                note(hint);
            }
            Failure::SourceNotFound { .. }
            | Failure::NoRegister
            | Failure::LockHeld
            | Failure::LockLost
            | Failure::NotRun { .. }
            | Failure::Conflict { .. }
            | Failure::Rejected(_)
            | Failure::NoMajority(_)
            | Failure::UnknownOutcome { .. }
            | Failure::OutOfRange { .. }
            | Failure::TooLong { .. }
            | Failure::NoRing { .. }
            | Failure::Client(_)
            | Failure::Interrupted { .. }
            | Failure::Terminal(_)
            | Failure::File { .. }
            | Failure::BadFile(_)
            | Failure::Explained { .. }
            | Failure::PartlyRestored { .. }
            | Failure::PartlyDeleted { .. }
            | Failure::Redis(_)
            | Failure::UnknownType(_)
            | Failure::IsStream(_)
            | Failure::NotChanged(_)
            | Failure::UnknownChange(_)
            | Failure::Spool(_)
            | Failure::Stdout(_)
            | Failure::NeedsAdmin(_)
            | Failure::Runtime(_) => self.fail(failure, None),
        }
        failure.class().1
    }

    /// Prints FAIL on stdout, then the reason on stderr; in JSON both are one object. If stdout fails, the reason still
    /// goes to stderr.
    fn fail(&mut self, failure: &Failure, got: Option<&Got>) {
        let error = one_line(&failure.to_string());
        if self.is_list {
            return note(&error);
        }
        let shown = match self.format {
            Format::Json => self.json(&FailJson {
                outcome: OutcomeJson::of(Some(failure)),
                seen: got.map(SeenJson::of),
                held: HeldJson::of(failure),
                register: RegisterJson::of(failure),
            }),
            Format::Text => self.bytes(b"FAIL\n"),
            Format::Raw => Ok(()),
        };
        let shown = shown.and_then(|()| self.finish());
        if self.format != Format::Json || shown.is_err() {
            note(&error);
            if self.verbose
                && let Some(held) = HeldJson::of(failure)
            {
                note(&format!("context: {}", held.context));
            }
        }
    }

    pub(crate) fn stdout(&mut self) -> &mut impl Write {
        &mut self.stdout
    }

    /// Flushes stdout.
    pub(crate) fn finish(&mut self) -> Result<(), Failure> {
        self.stdout.flush().map_err(Failure::Stdout)
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.stdout.write_all(bytes).map_err(Failure::Stdout)
    }

    pub(crate) fn text(&mut self, text: fmt::Arguments<'_>) -> Result<(), Failure> {
        self.stdout.write_fmt(text).map_err(Failure::Stdout)
    }

    /// Writes a table whose first row is its heading. The columns in `numbers` are aligned on the right.
    pub(crate) fn table(&mut self, rows: &[Vec<String>], numbers: &[usize]) -> Result<(), Failure> {
        stacked(rows, numbers).iter().try_for_each(|line| self.text(format_args!("{line}\n")))
    }

    /// Writes a table without a heading.
    pub(crate) fn rows(&mut self, rows: &[Vec<String>]) -> Result<(), Failure> {
        wrapped(rows).iter().try_for_each(|line| self.text(format_args!("{line}\n")))
    }

    /// Writes a JSON object and a newline.
    pub(crate) fn json(&mut self, object: &impl Serialize) -> Result<(), Failure> {
        self.json_part(object)?;
        self.bytes(b"\n")
    }

    /// Writes a part of a larger JSON object.
    pub(crate) fn json_part(&mut self, part: &impl Serialize) -> Result<(), Failure> {
        write_json(&mut self.stdout, part).map_err(Failure::Stdout)
    }

    /// Copies the rest of `source` to stdout.
    pub(crate) fn copy(&mut self, source: &mut impl io::Read) -> Result<(), Failure> {
        io::copy(source, &mut self.stdout).map(drop).map_err(Failure::Stdout)
    }

    pub(crate) fn ok_value(&mut self, value: &[u8]) -> Result<(), Failure> {
        self.bytes(b"OK ")?;
        if self.is_terminal {
            self.bytes(for_terminal(value).as_bytes())?;
        } else {
            self.bytes(value)?;
        }
        self.bytes(b"\n")
    }

    /// Names the servers that answered, with `--verbose`. Stand-ins are always mentioned, because a sloppy quorum
    /// guarantees less.
    fn remark(&self, did: &str, owners: &[ServerName], stand_ins: &[StandIn], context: &Context) {
        if !stand_ins.is_empty() && self.format != Format::Json {
            note(&format!("{did} by {}", owners_and_stand_ins(owners.len(), stand_ins.len())));
        }
        if self.verbose {
            if !owners.is_empty() {
                note(&format!("{did}: {}", names(owners).join(", ")));
            }
            for StandIn { server, owner } in stand_ins {
                note(&format!("{server} stood in for {owner}"));
            }
            note(&format!("context: {context}"));
        }
    }
}

/// Mentions that the key has siblings. `of` names the key if the answer is about several keys.
pub(crate) fn note_siblings(of: &str, got: &Got) {
    let siblings = got.siblings().len();
    if siblings > 1 {
        note(&format!(
            "{of}this is the latest of {siblings} siblings, values that were written at the same time; \
             'get --siblings' shows all, and how to resolve them"
        ));
    }
}

/// Counts the servers that answered, such as `2 owners, 1 stand-in`.
fn owners_and_stand_ins(owners: usize, stand_ins: usize) -> String {
    format!("{}, {}", counted(owners as u64, "owner"), counted(stand_ins as u64, "stand-in"))
}

/// Formats a time with its two largest units: `3d 4h`, `2h 5m`, `3m 12s`, `12s`.
pub(crate) fn uptime(uptime: Duration) -> String {
    let s = uptime.as_secs();
    match (s / 86_400, s / 3_600 % 24, s / 60 % 60, s % 60) {
        (0, 0, 0, s) => format!("{s}s"),
        (0, 0, m, s) => format!("{m}m {s}s"),
        (0, h, m, _) => format!("{h}h {m}m"),
        (d, h, _, _) => format!("{d}d {h}h"),
    }
}

/// Prints clap's help, version or usage error.
pub(crate) fn help_or_usage(not_run: &clap::Error) -> Exit {
    let _not_shown = not_run.print();
    if not_run.exit_code() == 0 { Exit::Success } else { Exit::Usage }
}

/// Prints a usage error in clap's style, for checks that clap cannot make.
fn usage(op: &str, reason: &str) -> Exit {
    // The reason may quote a URL that was given in place of a file.
    let reason = without_passwords_in(reason);
    let mut command = args::command();
    command.build();
    let error = match command.find_subcommand_mut(op) {
        Some(op) => op.error(ErrorKind::ValueValidation, reason),
        None => command.error(ErrorKind::ValueValidation, reason),
    };
    help_or_usage(&error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_and_stand_ins_are_told_apart() {
        for (owners, stand_ins, text) in
            [(2, 1, "2 owners, 1 stand-in"), (1, 2, "1 owner, 2 stand-ins"), (0, 3, "0 owners, 3 stand-ins")]
        {
            assert_eq!(owners_and_stand_ins(owners, stand_ins), text);
        }
    }

    #[test]
    fn uptimes_show_their_two_largest_units() {
        let texts = [0, 12, 192, 7_500, 273_600, 864_000].map(|s| uptime(Duration::from_secs(s)));
        assert_eq!(texts, ["0s", "12s", "3m 12s", "2h 5m", "3d 4h", "10d 0h"]);
    }
}
