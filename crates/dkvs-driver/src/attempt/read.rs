//! Begins an [attempt](super) by taking its snapshot: from a direct read, a reservation or a guess.

use dkvs_commands::transaction::{AttemptPages, Changes, StepKind};
use dkvs_commands::{Command, Reply, Slot};
use dkvs_core::register::Value;
use dkvs_core::register::bundle::is_bundle;
use dkvs_core::register::state::Reading;
use dkvs_proto::message::register::{Action, Outcome};
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::forecast::SnapshotSource;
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
            let RegisterDriver { driver, name, timeout, .. } = &self.register;
            let is_bundle = is_bundle(name);
            let deadline = driver.allow_for_start(self.start + *timeout);
            driver.with_registers(deadline).await?;
            let source = std::mem::take(&mut self.forecast.source);
            let Taken { value, clock, version, timekeeper, reservation } =
                match (source, self.forecast.written) {
                    (SnapshotSource::Guess(value), Some(version)) => self.guess(value, version),
                    (SnapshotSource::Read, _) => self.read_directly().await?,
                    (SnapshotSource::Reservation | SnapshotSource::Guess(_), _) => self.reserve().await?,
                };
            let began = Instant::now();
            let slot = Slot::new(value, clock.now);
            let new = || Box::new(PageReader::new(self.register.clone(), None));
            let mut reader = self.previous_reader.take().unwrap_or_else(new);
            reader.move_to(slot.value.as_ref());
            reader.catch_up(slot.value.as_ref()).await;
            let mut attempt =
                OpenAttempt { version, began, timekeeper, reservation, reader, long_step: None };
            if self.kind == StepKind::Long {
                attempt.long_step = Some(Box::new(LongAttemptState::start(&self.register, &attempt)));
            }
            let is_guess = attempt.timekeeper.is_none();
            self.attempt = Some(attempt);
            Ok(RegisterSnapshot { slot, clock, version, is_guess, is_bundle })
        })
    }

    /// The pages of the tree that the present attempt has made, before it commits these changes.
    pub fn pages_after(&self, changes: &Changes) -> Option<AttemptPages> {
        Some(self.attempt.as_ref()?.reader.attempt_pages().with_new_pages(changes.new_pages()))
    }

    /// Reads the time that a snapshot would have now.
    pub async fn read_clock(&self) -> Result<Reading, Error> {
        Ok(self.read_directly().await?.clock)
    }

    /// This client's own time. No result may depend on it.
    pub fn own_clock(&self) -> Reading {
        let driver = &self.register.driver;
        Reading { earliest: driver.earliest_ms(), ..Reading::anonymous(driver.wall_ms()) }
    }

    fn guess(&self, value: Option<Value>, version: u64) -> Taken {
        Taken { value, clock: self.own_clock(), version, timekeeper: None, reservation: None }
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
