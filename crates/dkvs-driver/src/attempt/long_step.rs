//! What a [transaction](super) needs from the owners while it runs for seconds or minutes.
//!
//! Such a transaction renews its *reservation*, which makes other writers wait. It fetches and uploads pages as its
//! code requests them, and renews their *pins*, which keep the owners from deleting them. None of this is needed for
//! safety. If the reservation expires, the commit fails with a conflict. If a pin expires, the owners delete those
//! pages, and then refuse their parents.

use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::tree::PageRequest;
use dkvs_core::causal::record::OpId;
use dkvs_proto::message::register::{Action, Effect, Outcome};
use dkvs_proto::page::{Page, PageId};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::{OpenAttempt, RegisterTransaction, Reservation};
use crate::error::Error;
use crate::register::pages::reader::PageReader;
use crate::register::pages::upload::Receivers;
use crate::register::propose::Executed;
use crate::register::{RegisterDriver, nonsense};

/// If this client dies, other writers wait this long. A proposer allows no more.
const LONG_HOLD_MS: u16 = 2_000;

/// The pause between renewals of the reservation. It is short enough that several in a row may fail.
const RENEWAL_PAUSE: Duration = Duration::from_millis(250);

/// The pause between renewals of pins. Owners keep a pin for ten seconds.
const PIN_PAUSE: Duration = Duration::from_secs(1);

/// The state of one long attempt.
pub(super) struct LongAttemptState {
    register: RegisterDriver,
    /// The owners that receive the uploads, and the id of their pin, which no page has. The first upload sets both.
    upload: Option<(Receivers, PageId)>,
    pinned_at: Instant,
    /// Keeps alive the task that renews the reservation. The task ends when this is dropped, or once another writer has
    /// changed the register.
    renewals: Option<oneshot::Sender<()>>,
}

impl RegisterTransaction {
    /// Fetches or uploads pages for a long attempt.
    ///
    /// # Errors
    /// Fails if the owners are unavailable. Nothing was done.
    pub async fn serve(&mut self, request: PageRequest) -> Result<Vec<Page>, Error> {
        let (long_step, reader) = self.long_step()?;
        long_step.serve(request, reader).await
    }

    /// Renews the pins of a long attempt. Returns `false` if the register has changed, so that the attempt needs a new
    /// snapshot.
    ///
    /// # Errors
    /// Fails if the owners are unavailable. Nothing was done.
    pub async fn keep_alive(&mut self) -> Result<bool, Error> {
        self.start = Instant::now();
        let (long_step, reader) = self.long_step()?;
        if long_step.is_outdated() {
            self.reserves = true;
            return Ok(false);
        }
        long_step.renew_pins(reader).await.map(|()| true)
    }

    fn long_step(&mut self) -> Result<(&mut LongAttemptState, &mut PageReader), Error> {
        let attempt = self.attempt.as_mut().ok_or_else(nonsense)?;
        Ok((attempt.long_step.as_deref_mut().ok_or_else(nonsense)?, &mut attempt.reader))
    }
}

impl LongAttemptState {
    /// Begins to renew the attempt's reservation, if it has one.
    pub(super) fn start(register: &RegisterDriver, attempt: &OpenAttempt) -> Self {
        let mut step =
            Self { register: register.clone(), upload: None, pinned_at: Instant::now(), renewals: None };
        if let Some(Reservation { reserved, stamp, .. }) = &attempt.reservation {
            step.renew(stamp.op, attempt.version, reserved.clone());
        }
        step
    }

    /// Keeps the register reserved, as long as it has this version.
    fn renew(&mut self, op: OpId, version: u64, mut reserved: Executed) {
        let register = self.register.clone();
        let (renewals, mut ended) = oneshot::channel();
        self.renewals = Some(renewals);
        self.register.driver.spawn(async move {
            // A renewal is never given up halfway, or it might reserve the register after the release.
            while matches!(reserved.outcome, Outcome::Reserved { version: held, .. } if held == version)
                && timeout(RENEWAL_PAUSE, &mut ended).await.is_err()
            {
                let action = long_reservation(op);
                // After a failover, this reserves the register at the next proposer.
                match register.submit(action, Instant::now(), false, Some(reserved.hint())).await {
                    Ok(renewed) => reserved = renewed,
                    Err(error) => tracing::debug!(%error, "a long step cannot renew its reservation now"),
                }
            }
            register.release(&reserved, op, Instant::now()).await;
        });
    }

    /// Whether the register has changed, so that the attempt cannot commit.
    fn is_outdated(&self) -> bool {
        self.renewals.as_ref().is_some_and(oneshot::Sender::is_closed)
    }

    async fn serve(&mut self, request: PageRequest, reader: &mut PageReader) -> Result<Vec<Page>, Error> {
        let (root, pages, effect) = match request {
            PageRequest::Fetch(ids) => return reader.ask(&ids, Bytes::new()).await,
            PageRequest::Upload(pages, effect) => (None, pages, effect),
            // The commit needs a pin that is named after the root.
            PageRequest::UploadRoot(page, effect) => (Some(page.id()), vec![page], effect),
        };
        let (receivers, pin) = match &mut self.upload {
            Some(upload) => upload,
            None => {
                let pin = self.register.driver.page_ids().next(0);
                self.upload.insert((Receivers::of(&self.register).await?, pin))
            }
        };
        receivers.effect = effect;
        receivers.write(root.unwrap_or(*pin), pages).await.map(|()| Vec::new())
    }

    /// Renews the pins of the snapshot and of the uploaded pages, if that is due.
    async fn renew_pins(&mut self, reader: &mut PageReader) -> Result<(), Error> {
        if self.pinned_at.elapsed() < PIN_PAUSE {
            return Ok(());
        }
        self.pinned_at = Instant::now();
        reader.renew_pin().await?;
        let Some((receivers, pin)) = &mut self.upload else { return Ok(()) };
        // A write of no pages renews the pin. It is sent as a removal, so that a nearly full disk accepts it.
        receivers.effect = Effect::Removal;
        receivers.write(*pin, Vec::new()).await
    }
}

/// The request that takes or renews the reservation of a long step.
pub(super) fn long_reservation(op: OpId) -> Action {
    Action::ReserveLong { op, hold_ms: LONG_HOLD_MS }
}
