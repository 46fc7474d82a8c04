//! Begins a run of a [transaction](super): takes its snapshot, by a guess, a direct read or a reservation.

use dkvs_commands::{Command, Reply, Slot};
use dkvs_core::register::Value;
use dkvs_core::register::bundle::is_bundle;
use dkvs_core::register::state::Reading;
use dkvs_proto::message::register::{Action, Outcome};
use futures::future::BoxFuture;

use super::forecast::SnapshotSource;
use super::long_step::{LONG_HOLD_MS, LongStep};
use super::snapshot::{RegisterSnapshot, with_clock};
use super::{Reservation, Transaction, TransactionRun};
use crate::error::Error;
use crate::register::pages::reader::PageReader;
use crate::register::{RegisterCore, nonsense};

impl Transaction {
    /// Takes a snapshot. A large collection comes as its descriptor.
    ///
    /// # Errors
    /// Without a majority of the owners. Nothing was done.
    pub fn read(&mut self) -> BoxFuture<'_, Result<RegisterSnapshot, Error>> {
        Box::pin(async move {
            self.register.check()?;
            // This ends the renewals of a long run that was given up.
            self.run = None;
            let RegisterCore { client, timeout, .. } = &self.register;
            let deadline = client.allow_for_start(self.start + *timeout);
            if is_bundle(&self.register.name) {
                client.with_bundles(deadline).await?;
            } else {
                client.with_registers(deadline).await?;
            }
            let has_pages = client.has_pages();
            let (value, clock, mut run) =
                match (std::mem::take(&mut self.forecast.source), self.forecast.written) {
                    (SnapshotSource::Guess(value), Some(version)) => (
                        value,
                        Reading::anonymous(self.register.client.wall_ms()),
                        TransactionRun::new(version, None),
                    ),
                    (SnapshotSource::Read, _) if self.has_register_clocks() => {
                        self.read_directly(has_pages).await?
                    }
                    (SnapshotSource::Read | SnapshotSource::Reservation | SnapshotSource::Guess(_), _) => {
                        self.reserve(has_pages).await?
                    }
                };
            let slot = Slot::new(value, clock.now);
            let snapshot = RegisterSnapshot {
                slot,
                clock,
                version: run.version,
                is_guess: run.timekeeper.is_none(),
                is_bundle: is_bundle(&self.register.name),
            };
            if has_pages {
                let new = || Box::new(PageReader::new(self.register.clone(), None));
                let reader = run.reader.insert(self.reader.take().unwrap_or_else(new));
                reader.move_to(snapshot.slot.value.as_ref());
                reader.catch_up(snapshot.slot.value.as_ref()).await;
            }
            if self.is_long {
                let long_step = run.long_step.insert(Box::new(LongStep::new(self.register.clone())));
                if let Some(Reservation { reserved, stamp, .. }) = &run.reservation {
                    long_step.renew(stamp.op, run.version, reserved.clone());
                }
            }
            self.run = Some(run);
            Ok(snapshot)
        })
    }

    async fn read_directly(
        &self,
        has_pages: bool,
    ) -> Result<(Option<Value>, Reading, TransactionRun), Error> {
        let command = match has_pages {
            true if is_bundle(&self.register.name) => Command::FetchClocked,
            true => Command::FetchStored,
            false => Command::FetchTimed,
        };
        let decided = self.register.read(&command).await?;
        let (value, clock) = with_clock(decided.reply()?)?;
        Ok((value, clock, TransactionRun::new(decided.version, Some(decided.source))))
    }

    async fn reserve(&mut self, has_pages: bool) -> Result<(Option<Value>, Reading, TransactionRun), Error> {
        self.enter_window().await?;
        let (stamp, waiting) = self.register.client.commit_stamp(&self.register.name);
        let op = stamp.op;
        let hold_ms = self.hold_ms;
        let action = if self.is_long {
            Action::ReserveLong { op, hold_ms: LONG_HOLD_MS }
        } else if has_pages {
            Action::ReserveStored { op, hold_ms }
        } else {
            Action::Reserve { op, hold_ms }
        };
        let reserved = self.submit(action, false, None).await?;
        let Outcome::Reserved { version, reply, now } = &reserved.outcome else { return Err(nonsense()) };
        let reply = Reply::decode(reply).ok_or_else(nonsense)?;
        let reply = if let Reply::Whole(value) = reply { Reply::Timed(value, *now) } else { reply };
        let (value, clock) = with_clock(reply)?;
        let run = TransactionRun::new(*version, Some(reserved.hint()));
        Ok((
            value,
            clock,
            TransactionRun { reservation: Some(Reservation { reserved, stamp, waiting }), ..run },
        ))
    }
}
