//! `watch`: prints each state of a key, or runs a command for it.
//!
//! ```text
//!            a value                                  none
//!   text     OK VALUE, escaped to one line            NONE
//!   --raw    VALUE and a newline                      a newline
//!   --json   as get, with "found" and "cursor"
//! ```

use std::ffi::OsStr;
use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};
use std::str::FromStr;

use dkvs::register::Versioned;
use dkvs::{Bytes, Cursor, Got, Watch};
use dkvs_bulk::terminal::{escaped, note};
use dkvs_commands::Readable;
use rustix::process::Signal;
use serde_json::{Value as Json, json};
use tokio::io::AsyncWriteExt;
use tokio::net::unix::pipe;

use crate::args::Common;
use crate::args::wait::WatchOp;
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::merging::check_plain;
use crate::output::{Format, Output, note_siblings, state_json, write_json};
use crate::program::signals::{Signals, die_of};
use crate::program::{Program, ended_by};
use crate::register::{GotJson, collection_of, open_client};

/// One state of a quorum key or a register.
struct State {
    /// The latest sibling, or the register's value. The elements of a collection are JSON.
    value: Option<Bytes>,
    cursor: String,
    json: Json,
}

/// The command of `--exec`. A signal is forwarded to the command first, and then ends the watch.
struct Exec<'a> {
    command: &'a OsStr,
    signals: Signals,
}

pub(crate) async fn run(op: &WatchOp, common: &Common, out: &mut Output) -> Result<(), Failure> {
    let Some(db) = op.db else {
        let after =
            after::<Cursor>(op, "a cursor as 'watch --json' prints it, or the context of a get or put")?;
        let get = Cluster::open(common).await?.get_any(&op.key);
        let states = after.map_or_else(|| get.clone().watch(), |after| get.clone().watch_after(after));
        return follow(op, states, |got| of_key(&op.key, &got, common), out).await;
    };
    let after = after(op, "a version as 'register get --with-version' prints it, or 0 for no value")?;
    let client = open_client(common).await?;
    let register = client.register(db, op.key.clone());
    let states = after.map_or_else(|| register.watch(), |after| register.watch_after(after));
    follow(op, states, |found| of_register(&op.key, found), out).await
}

fn after<A: FromStr>(op: &WatchOp, expected: &str) -> Result<Option<A>, Failure> {
    let after = op.after.as_deref().map(str::parse).transpose();
    after.map_err(|_| Failure::Usage(format!("--after must be {expected}")))
}

async fn follow<T: Send + 'static>(
    op: &WatchOp,
    mut states: Watch<T>,
    describe: impl Fn(T) -> Result<State, Failure>,
    out: &mut Output,
) -> Result<(), Failure> {
    let mut exec = match &op.exec {
        Some(command) => Some(Exec { command, signals: Signals::catch()? }),
        None => None,
    };
    let mut count = 0;
    while Some(count) != op.count {
        let state = tokio::select! {
            biased;
            Some(signal) = async { Some(exec.as_mut()?.signals.next().await) } => return Err(end_by(signal)),
            state = states.next() => state,
        };
        let Some(state) = state else { break };
        let state = match state {
            Ok(state) => describe(state)?,
            Err(error) if error.ends_watch() || count == 0 && op.after.is_none() => return Err(error.into()),
            Err(error) => {
                note(&format!("{error}; the watch goes on"));
                continue;
            }
        };
        count += 1;
        out.begin_list();
        let is_found = state.value.is_some();
        let text = state.text(out.format(), op.exec.is_some());
        match &mut exec {
            Some(exec) => exec.run(&state.cursor, is_found, &text).await?,
            None => out.bytes(&text).and_then(|()| out.finish())?,
        }
    }
    Ok(())
}

fn of_key(key: &[u8], got: &Got, common: &Common) -> Result<State, Failure> {
    check_plain(key, got, common)?;
    if !common.json {
        note_siblings("", got);
    }
    Ok(State { value: got.latest().cloned(), cursor: got.cursor().to_string(), json: state_json(got) })
}

fn of_register(key: &[u8], found: Option<Versioned>) -> Result<State, Failure> {
    let Some(found) = found else {
        return Ok(State { value: None, cursor: "0".into(), json: json!({"ok": true}) });
    };
    let collection = collection_of(key, &found)?;
    let json = json!(GotJson::of(&found, collection.as_ref()));
    let value = collection.map_or(found.value, |collection| json!(Readable(&collection)).to_string().into());
    Ok(State { value: Some(value), cursor: found.version.to_string(), json })
}

impl State {
    fn text(&self, format: Format, is_for_command: bool) -> Vec<u8> {
        let bytes = self.value.as_deref().unwrap_or_default();
        match format {
            Format::Json => {
                let mut json = self.json.clone();
                json["found"] = self.value.is_some().into();
                json["cursor"] = self.cursor.clone().into();
                let mut line = Vec::new();
                write_json(&mut line, &json).expect("a Vec takes any JSON");
                line.push(b'\n');
                line
            }
            Format::Text | Format::Raw if is_for_command => bytes.into(),
            Format::Raw => [bytes, b"\n"].concat(),
            Format::Text if self.value.is_some() => format!("OK {}\n", escaped(bytes)).into(),
            Format::Text => "NONE\n".into(),
        }
    }
}

impl Exec<'_> {
    /// Runs the command with `input` on stdin. The value never becomes a part of the command line.
    async fn run(&mut self, cursor: &str, is_found: bool, input: &[u8]) -> Result<(), Failure> {
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(self.command).stdin(Stdio::piped());
        shell.env("DKVS_CURSOR", cursor).env("DKVS_FOUND", u8::from(is_found).to_string());
        let mut program = Program::start(&mut shell)?;
        let stdin = program.stdin.take().map(|stdin| pipe::Sender::from_owned_fd(OwnedFd::from(stdin)));
        let stdin = stdin.transpose().map_err(Failure::Runtime)?;
        let feed = async {
            if let Some(mut stdin) = stdin {
                // An error is ignored, because the command need not read its stdin.
                let _ = stdin.write_all(input).await;
            }
            std::future::pending().await
        };
        let run = async {
            tokio::select! {
                biased;
                signal = self.signals.next() => {
                    program.forward(signal);
                    program.all_ended(&mut self.signals).await;
                    Err(end_by(signal))
                }
                status = program.ended() => Ok(status),
            }
        };
        let status = tokio::select! {
            status = run => status?,
            never = feed => never,
        };
        if !status.success() {
            note(&format!("the command has failed ({status}); the watch goes on"));
        }
        Ok(())
    }
}

/// Ends the process as the signal would have.
fn end_by(signal: Signal) -> Failure {
    die_of(signal);
    ended_by(signal.as_raw())
}
