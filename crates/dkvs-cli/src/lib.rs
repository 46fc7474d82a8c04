//! The body of `dkvs-client`: runs one operation, prints its result, and reports the outcome as an exit status.
//!
//! ```text
//!   args ──> connect ──> ops | item | merging | register | bulk | inspect | cluster | bench ──> output
//!   input    a ring      the cluster                                                  OK, FAIL, tables; exit status
//! ```
//!
//! A mistake in the command is found before anything is sent. It is a usage error: a message on stderr, status 2, and
//! nothing on stdout. Every other kind of failure has its own exit status, listed by `--help`.

mod args;

mod input;

mod connect;

mod credential;

mod ops;

mod item;
mod merging;

mod register;

mod elsewhere;

mod describe;

mod watch;

mod lock;

mod program;

mod inspect;

mod keys;

mod bulk;

mod cluster;

mod bench;

mod prompt;

mod manual;

mod failure;

mod output;

mod passwords;

use std::io;
use std::process::ExitCode;

use dkvs_bulk::terminal::{note, until_ctrl_c};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use crate::args::{Args, Op};
use crate::failure::{Exit, Failure};
use crate::output::Output;

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    let args = match Args::read(std::env::args_os()) {
        Ok(args) => args,
        Err(not_run) => {
            return match prompt::options(&not_run) {
                Some((common, options)) => prompt::run(common, &options, |args| execute(args, true)).into(),
                None => output::help_or_usage(&not_run).into(),
            };
        }
    };
    // RUST_LOG turns on the library's log.
    if let Ok(text) = std::env::var("RUST_LOG")
        && let Ok(text) = dkvs_metrics::log_filter::for_targets(&text)
        && let Ok(filter) = text.parse::<Targets>()
    {
        let layer = tracing_subscriber::fmt::layer().with_writer(io::stderr);
        tracing_subscriber::registry().with(layer).with(filter).init();
    }
    execute(&args, false).into()
}

/// Runs an operation and shows its answer. At a prompt, Ctrl-C ends the operation and not the program.
fn execute(args: &Args, is_at_prompt: bool) -> Exit {
    let mut out = Output::new(&args.common);
    match run(args, is_at_prompt, &mut out).and_then(|()| out.finish()) {
        Ok(()) => Exit::Success,
        Err(failure) => out.failed(&failure, &args.op_name),
    }
}

fn run(args: &Args, is_at_prompt: bool, out: &mut Output) -> Result<(), Failure> {
    args.check()?;
    if let Op::Manual(op) = &args.op {
        return manual::run(op, out);
    }
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Failure::Runtime)?;
    let common = &args.common;
    let operation = async {
        match &args.op {
            Op::Data(op) => ops::run(op, common, out).await,
            Op::Merging(op) => merging::run(op, common, out).await,
            Op::Item(op) => item::run(&op.command, common, out).await,
            Op::Register(op) => register::run(op, common, out).await,
            Op::Watch(op) => watch::run(op, common, out).await,
            Op::Lock(_) if is_at_prompt => {
                Err(Failure::Usage("lock takes over signals: run it from a shell".into()))
            }
            Op::Lock(op) => {
                // Stdout belongs to the user's program, so a failure must not print FAIL there.
                out.begin_list();
                lock::run(op, common).await
            }
            Op::Inspect(op) => inspect::run(op, common, out).await,
            Op::Bulk(op) => Box::pin(bulk::run(op, common, out)).await,
            Op::Cluster(op) => cluster::run(op, common, out).await,
            Op::Bench(op) => bench::run(op, common, out).await,
            Op::Manual(_) => unreachable!("it needs no cluster"),
        }
    };
    let ended = runtime.block_on(async {
        if !is_at_prompt || args.op.ends_itself() {
            return operation.await;
        }
        until_ctrl_c(operation).await
    });
    let ended = match ended {
        Err(failure) if runtime.block_on(connect::is_cluster_without_key(&failure, common)) => Err(Failure::Usage(
            "this cluster has no key, so it ignores callers with a credential: unset DKVS_CREDENTIAL and \
             DKVS_CREDENTIAL_FILE, and leave out --credential-file"
                .into(),
        )),
        ended => ended,
    };
    // A DNS lookup may still be running. It cannot be interrupted, so do not wait for it.
    runtime.shutdown_background();
    if matches!(ended, Err(Failure::NobodyAnswered)) && !common.json {
        note(&credential::doubt(common));
    }
    ended.map_err(|failure| connect::with_source(failure, &args.common))
}
