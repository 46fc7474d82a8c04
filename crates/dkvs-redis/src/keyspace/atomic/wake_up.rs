//! Keeps up to date the *counts* that clients wait for on a plain register, such as the length of a list.
//!
//! In a watch, the owners of a register rerun a single command after each change. That is enough for a pop. But the
//! readers of a stream each need a different command. So they share one watch of the register's state, and the front
//! end runs their commands on that, with its cached pages.

use std::future::ready;
use std::time::Duration;

use dkvs_commands::transaction::AttemptPages;
use dkvs_commands::{Command, Reply};
use dkvs_core::keyspace::RegisterName;
use dkvs_driver::RegisterDriver;
use dkvs_transaction::failure::Failure;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tokio::time::{Instant, sleep};

use super::Registers;

/// The pause before the first read of a watch is retried.
const READ_PAUSE: Duration = Duration::from_millis(100);

/// Blocked clients get an error after an outage of this length, as the readers of a watch do.
const OUTAGE_MAX: Duration = Duration::from_secs(10);

impl Registers {
    /// The reply to a command that counts a key's elements: now, and after each change of the key.
    pub(crate) fn watch_count(
        &self,
        name: &RegisterName,
        command: Command,
    ) -> BoxStream<'static, Result<Reply, Failure>> {
        let register = self.cluster.register_named(name, None);
        if !command.is_for_streams() {
            return register.watch_reply(&command).err_into().boxed();
        }
        let states = stream::once(watch_states(register.clone())).try_flatten();
        states.and_then(move |state| count(register.clone(), state, command.clone())).boxed()
    }
}

/// The reply to `FetchStored` includes the time, so the watch reports every version, even consecutive ones without a
/// value.
async fn watch_states(
    register: RegisterDriver,
) -> Result<BoxStream<'static, Result<Reply, Failure>>, Failure> {
    let began = Instant::now();
    loop {
        let mut watch = register.watch_reply(&Command::FetchStored);
        match watch.next().await.transpose() {
            Err(error) if !error.ends_watch() && began.elapsed() < OUTAGE_MAX => sleep(READ_PAUSE).await,
            first => return Ok(stream::iter(first?.map(Ok)).chain(watch).err_into().boxed()),
        }
    }
}

async fn count(register: RegisterDriver, state: Reply, command: Command) -> Result<Reply, Failure> {
    let Reply::Timed(value, _) = state else {
        return Err(Failure::fixed("ERR the owners of the key have not told its value"));
    };
    let mut opened = register.open_known(value);
    let snapshot = opened.snapshot();
    let run = |pages: AttemptPages| {
        let mut copy = snapshot.working_copy(&pages);
        let reply = copy.run(&register.name, &command);
        ready(copy.discard().map(|()| reply))
    };
    match opened.reader.run(run).await.map_err(Failure::from) {
        // The owners may have replaced that state's pages. A client that is woken in vain only tries again.
        Err(failure) if failure.is_transient() => Ok(Reply::Integer(i64::MAX)),
        counted => counted,
    }
}
