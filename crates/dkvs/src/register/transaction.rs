//! Transactions on one register: any code, run in the client.
//!
//! ```text
//!   reserve ──> the decided value ──> run the code on it ──> store the result if the version is unchanged
//! ```
//! The reservation holds other commands back, so a transaction seldom has to run twice. Its result stays in the client
//! until the last step is decided. So results of any length count once.

use std::future::ready;

use bytes::Bytes;
use dkvs_commands::{Command, CommandError, Reply, Slot};
use dkvs_core::register::state::{Condition, Stamp};
use dkvs_core::register::{Kind, VALUE_LEN_MAX, Value};
use dkvs_net::Socket;
use dkvs_proto::message::register::{Action, Outcome};
use tokio::time::Instant;

use super::{Changed, Register, RegisterError, nonsense};
use crate::error::{Error, QuorumKind};

/// How long the first reservation lasts. After a conflict it is twice that, or twice the time of the work.
const HOLD_MS: u16 = 100;

/// The timeout is for the cluster, so the time of this many runs of the work does not count.
const UNTIMED_RUNS: usize = 3;

impl<S: Socket> Register<S> {
    /// Replaces the value with what `change` makes of it; `None` is no value. The expiry stays. `change` runs again if
    /// another client came between. Returns the new value.
    ///
    /// # Errors
    /// [`RegisterError::Rejected`] if the value is no string, or would be too long.
    pub async fn update(
        &self,
        mut change: impl FnMut(Option<&Bytes>) -> Option<Bytes> + Send,
    ) -> Result<Changed<Option<Bytes>>, RegisterError> {
        let mut update = |slot: &mut Slot| {
            let before = slot.value.as_ref();
            if before.is_some_and(|value| value.kind != Kind::STRING) {
                return Err(CommandError::WrongType);
            }
            let (after, expires) =
                (change(before.map(|value| &value.bytes)), before.and_then(|value| value.expires));
            if after.as_ref().is_some_and(|after| after.len() > VALUE_LEN_MAX) {
                return Err(CommandError::TooLong);
            }
            slot.is_changed = before.is_some() || after.is_some();
            slot.value = after.clone().map(|bytes| Value { expires, ..Value::string(bytes) });
            Ok(after)
        };
        let Changed { version, result } =
            self.transact(|mut slot, _| ready((update(&mut slot), slot))).await?;
        Ok(Changed { version, result: result.map_err(RegisterError::Rejected)? })
    }

    /// Runs `work` on the value and its version, and stores the slot that it returns if that is changed: all in one
    /// step. `work` runs again if another client came between.
    ///
    /// # Errors
    /// [`Error::Unknown`] if the last run may still take effect. After other errors nothing was done.
    #[doc(hidden)]
    pub async fn transact<T, F: Future<Output = (T, Slot)>>(
        &self,
        mut work: impl FnMut(Slot, u64) -> F,
    ) -> Result<Changed<T>, Error> {
        let (client, mut start, mut hold_ms, mut runs) = (&self.client, Instant::now(), HOLD_MS, 0);
        self.check()?;
        let _permit = client.window(QuorumKind::Write).enter(start, self.timeout).await?;
        loop {
            let (stamp, _waiting) = client.stamp(None);
            let reserved = self.order(Action::Reserve { op: stamp.op, hold_ms }, start, false, None).await?;
            let Outcome::Reserved { version, reply, now } = &reserved.outcome else { return Err(nonsense()) };
            let Some(Reply::Whole(value)) = Reply::decode(reply) else { return Err(nonsense()) };
            let began = Instant::now();
            let (result, slot) = work(Slot::new(value, *now), *version).await;
            let worked = began.elapsed();
            runs += 1;
            if runs <= UNTIMED_RUNS {
                start += worked;
            }
            if !slot.is_changed {
                // The read was decided, so the result holds whatever becomes of this.
                self.release(&reserved, stamp.op, start).await;
                return Ok(Changed { version: *version, result });
            }
            let command = Command::Store { value: slot.value, ttl_ms: None }.encode();
            let stamp = Stamp { sent_ms: client.wall_ms(), ..stamp };
            let store = Action::Change { command, condition: Condition::Unchanged(*version), stamp };
            let stored = self.order(store, start, false, Some(reserved.hint())).await?.decided()?;
            if stored.reply.is_empty() {
                hold_ms = hold_ms.max(worked.as_millis().try_into().unwrap_or(u16::MAX)).saturating_mul(2);
            } else if let Reply::Error(error) = stored.reply()? {
                return Err(Error::Usage(error.to_string()));
            } else {
                return Ok(Changed { version: stored.version, result });
            }
        }
    }
}
