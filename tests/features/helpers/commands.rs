//! Runs a command of any class without a front end.

use std::future::ready;

use dkvs_commands::transaction::AttemptPages;
use dkvs_commands::{Class, Command, Reply};
use dkvs_driver::error::Error;
use dkvs_driver::register::{Changed, RegisterDriver};

use dkvs_driver::attempt::RegisterTransaction;

/// Runs a command as a Redis client would: as a transaction if its reply may be long, and otherwise at the owners.
pub(crate) async fn run_command(
    register: &RegisterDriver,
    command: &Command,
) -> Result<Changed<Reply>, Error> {
    if command.class() != Class::Long {
        return register.run(command).await;
    }
    let mut transaction = RegisterTransaction::new(register.clone());
    transaction.reserve_first();
    loop {
        let snapshot = transaction.read().await?;
        let run = |pages: AttemptPages| {
            let mut copy = snapshot.working_copy(&pages);
            let reply = copy.run(&register.name, command);
            ready(copy.finish().map(|finished| (reply, finished)))
        };
        let Some((result, finished)) = transaction.run(run).await? else { continue };
        let (slot, changes) = finished.map_err(Error::Rejected)?;
        if let Some(version) = transaction.end(slot, changes).await? {
            return Ok(Changed { version, result });
        }
    }
}
