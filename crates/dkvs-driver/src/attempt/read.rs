//! Begins an [attempt](super) by taking its snapshot: from a direct read, a reservation, or the client's own last
//! commit.

use dkvs_commands::transaction::StepKind;
use dkvs_commands::{Command, Reply, Slot};
use dkvs_core::register::Value;
use dkvs_core::register::bundle::is_bundle;
use dkvs_core::register::state::Reading;
use dkvs_proto::message::register::{Action, Outcome};
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::long_step::{LongAttemptState, long_reservation};
use super::{OpenAttempt, RegisterTransaction, Reservation};
use crate::error::Error;
use crate::register::pages::reader::PageReader;
use crate::register::shared::ProposerHint;
use crate::register::snapshot::{RegisterSnapshot, with_clock};
use crate::register::{RegisterDriver, nonsense};

/// A snapshot as its source returns it.
struct Taken {
    value: Option<Value>,
    clock: Reading,
    version: u64,
    timekeeper: Option<ProposerHint>,
    reservation: Option<Reservation>,
}

impl RegisterTransaction {
    /// Takes a snapshot. A large collection comes as its descriptor.
    ///
    /// # Errors
    /// Fails without a majority of the owners. Nothing was done.
    pub fn read(&mut self) -> BoxFuture<'_, Result<RegisterSnapshot, Error>> {
        Box::pin(async move {
            self.register.check()?;
            // This ends the renewals of a long attempt that was given up.
            self.attempt = None;
            let RegisterDriver { driver, timeout, .. } = &self.register;
            let deadline = driver.allow_for_start(self.start + *timeout);
            driver.with_registers(deadline).await?;
            let taken = if std::mem::take(&mut self.reserves) {
                self.reserve().await?
            } else {
                self.read_directly().await?
            };
            Ok(self.open(taken))
        })
    }

    /// Takes the result of this client's last commit as the snapshot, with the [time](crate::Driver::read_clock) of its
    /// own server. The end of the attempt checks that the register still has that version.
    pub fn assume(&mut self, value: Option<Value>, version: u64) -> RegisterSnapshot {
        let clock = self.register.driver.read_clock();
        self.open(Taken { value, clock, version, timekeeper: None, reservation: None })
    }

    fn open(&mut self, Taken { value, clock, version, timekeeper, reservation }: Taken) -> RegisterSnapshot {
        let new = || Box::new(PageReader::new(self.register.clone(), None));
        let mut reader = self.previous_reader.take().unwrap_or_else(new);
        reader.move_to(value.as_ref());
        let mut attempt =
            OpenAttempt { version, began: Instant::now(), timekeeper, reservation, reader, long_step: None };
        if self.kind == StepKind::Long {
            attempt.long_step = Some(Box::new(LongAttemptState::start(&self.register, &attempt)));
        }
        self.attempt = Some(attempt);
        RegisterSnapshot {
            slot: Slot::new(value, clock.now),
            clock,
            version,
            is_bundle: is_bundle(&self.register.name),
        }
    }

    async fn read_directly(&self) -> Result<Taken, Error> {
        let command =
            if is_bundle(&self.register.name) { Command::FetchClocked } else { Command::FetchStored };
        let decided = self.register.read(&command).await?;
        let (value, clock) = with_clock(decided.reply()?)?;
        Ok(Taken {
            value,
            clock,
            version: decided.version,
            timekeeper: Some(decided.source),
            reservation: None,
        })
    }

    async fn reserve(&mut self) -> Result<Taken, Error> {
        self.enter_window().await?;
        let (stamp, waiting) = self.register.driver.commit_stamp(&self.register.name);
        let action = match self.kind {
            StepKind::Short => Action::ReserveStored { op: stamp.op, hold_ms: self.hold_ms },
            StepKind::Long => long_reservation(stamp.op),
        };
        let reserved = self.submit(action, false, None).await?;
        let Outcome::Reserved { version, reply, .. } = &reserved.outcome else { return Err(nonsense()) };
        let reply = Reply::decode(reply).ok_or_else(nonsense)?;
        let (value, clock) = with_clock(reply)?;
        let (version, timekeeper) = (*version, Some(reserved.hint()));
        let reservation = Some(Reservation { reserved, stamp, waiting });
        Ok(Taken { value, clock, version, timekeeper, reservation })
    }
}
