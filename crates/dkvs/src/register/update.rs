//! Runs a closure on a register's value, as a [transaction](dkvs_driver::attempt).

use std::future::ready;

use bytes::Bytes;
use dkvs_commands::transaction::{AttemptPages, Changes};
use dkvs_commands::{Command, CommandError, Reply, Slot, StringCommand};
use dkvs_core::register::{SHORT_STRING_LEN_MAX, STRING_LEN_MAX, Value};
use dkvs_driver::attempt::RegisterTransaction;

use super::{Changed, Register, RegisterError};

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
        // Nothing is known about other writers, and a conflict would make `change` run twice. So they have to wait.
        let mut transaction = RegisterTransaction::new(self.driver.clone());
        transaction.reserve_first();
        loop {
            let snapshot = transaction.read().await?;
            let get = |pages: AttemptPages| {
                let mut copy = snapshot.working_copy(&pages);
                let found = copy.run(&self.driver.name, &Command::String(StringCommand::Get));
                ready(copy.discard().map(|()| found))
            };
            let Some(found) = transaction.run(get).await? else { continue };
            let mut slot = snapshot.slot;
            let result = update(&mut slot, found);
            let changes = match &mut slot.value {
                Some(value) if value.bytes.len() > SHORT_STRING_LEN_MAX => {
                    Box::pin(self.driver.upload_value(value)).await?;
                    Changes::uploaded()
                }
                Some(_) | None => Changes::default(),
            };
            if let Some(version) = transaction.end(slot, changes).await? {
                return Ok(Changed { version, result: result.map_err(RegisterError::Rejected)? });
            }
        }
    }
}
