//! Runs a closure on a register's value, as a [transaction](super::transaction).

use std::future::ready;

use bytes::Bytes;
use dkvs_commands::transaction::{Changes, RunPages};
use dkvs_commands::{Command, CommandError, Reply, Slot, StringCommand};
use dkvs_core::register::STRING_LEN_MAX;
use dkvs_core::register::{SHORT_STRING_LEN_MAX, Value};

use super::transaction::Transaction;
use super::{Changed, Forecast, Register, RegisterError};
use crate::error::Error;

impl Register {
    /// Replaces the value with the result of `change`; `None` is no value. The expiry stays. `change` runs again if
    /// another client has changed the register in between. Returns the new value.
    ///
    /// # Errors
    /// [`RegisterError::Rejected`] if the value is no string, or would be too long.
    pub async fn update(
        &self,
        mut change: impl FnMut(Option<&Bytes>) -> Option<Bytes> + Send,
    ) -> Result<Changed<Option<Bytes>>, RegisterError> {
        let mut update = |slot: &mut Slot, found: Reply| {
            if let Reply::Error(error) = found {
                return Err(error);
            }
            let before = if let Reply::Bulk(bytes) = &found { Some(bytes) } else { None };
            let after = change(before);
            if after.as_ref().is_some_and(|after| after.len() > STRING_LEN_MAX) {
                return Err(CommandError::TooLong);
            }
            let expires = slot.value.as_ref().and_then(|value| value.expires);
            slot.replace(after.clone().map(|bytes| Value { expires, ..Value::string(bytes) }));
            Ok(after)
        };
        let mut transaction = self.contended();
        loop {
            let snapshot = transaction.read().await?;
            let get = |pages: Option<RunPages>| {
                let mut copy = snapshot.working_copy(pages.as_ref());
                let found = copy.run(&self.name, &Command::String(StringCommand::Get));
                ready(copy.discard().map(|()| found))
            };
            let Some(found) = transaction.run(get).await? else { continue };
            let mut slot = snapshot.slot;
            let result = update(&mut slot, found);
            let changes = match &mut slot.value {
                Some(value) if value.bytes.len() > SHORT_STRING_LEN_MAX => {
                    Box::pin(self.upload_value(value)).await?;
                    Changes::uploaded()
                }
                Some(_) | None => Changes::default(),
            };
            if let Some(version) = transaction.end(slot, changes).await? {
                return Ok(Changed { version, result: result.map_err(RegisterError::Rejected)? });
            }
        }
    }

    /// Runs a change whose reply may be long.
    pub(super) async fn run_in_transaction(&self, command: &Command) -> Result<Changed<Reply>, Error> {
        let mut transaction = self.contended();
        loop {
            let snapshot = transaction.read().await?;
            let run = |pages: Option<RunPages>| {
                let mut copy = snapshot.working_copy(pages.as_ref());
                let reply = copy.run(&self.name, command);
                ready(copy.finish().map(|finished| (reply, finished)))
            };
            let Some((result, finished)) = transaction.run(run).await? else { continue };
            let (slot, changes) = finished.map_err(Error::Rejected)?;
            if let Some(version) = transaction.end(slot, changes).await? {
                return Ok(Changed { version, result });
            }
        }
    }

    /// A transaction that first reserves the register, so that other writers wait. Nothing is known about them, and a
    /// conflict would make the work run twice.
    fn contended(&self) -> Transaction {
        self.transaction(Forecast::CONTENDED)
    }
}
