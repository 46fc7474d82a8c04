//! Holds a lock: renews its lease, reports when it is lost, and releases it. A *contender* is a client that holds the
//! lock or waits in its queue, and its *standing* says which of the two, if any.
//!
//! The holder measures a lease from when its request was sent, on the monotonic clock. The servers measure it from when
//! they run the request, which is later. So the holder gives up before anybody else can get the lock, unless its
//! process is frozen.

use std::sync::Arc;
use std::time::Duration;

use dkvs_commands::{Command, LockCommand, LockStanding, Reply};
use dkvs_driver::RegisterDriver;
use dkvs_driver::error::Error;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::RegisterError;

pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A holder renews after a third of its lease, and gives up when a fifth is left.
const RENEWAL_PART: u32 = 3;
const MARGIN_PART: u32 = 5;

/// A lock that is held. A task renews its lease until the guard is released or dropped.
///
/// A holder that is frozen cannot notice that its lease has ended. Only the [token](LockGuard::token) protects against
/// it.
#[must_use = "the lock is released when the guard is dropped"]
#[derive(Debug)]
pub struct LockGuard {
    token: u64,
    lease: Arc<Lease>,
    /// Dropping it releases the lock.
    hold: oneshot::Sender<()>,
    released: oneshot::Receiver<Result<LockAnswer, Error>>,
}

#[derive(Debug)]
struct Lease {
    /// When the holder must give up. Once this time has passed, it is never extended.
    until: Mutex<Instant>,
    shortened: Notify,
}

/// A place in a lock's queue. It is given up in the background if it is dropped.
pub(super) struct Contender {
    register: RegisterDriver,
    ttl: Duration,
    pub(super) id: u64,
    pub(super) has_left: bool,
}

/// The answer to a contender's command.
#[derive(Clone, Copy, Debug)]
pub(super) struct LockAnswer {
    pub(super) standing: LockStanding,
    pub(super) version: u64,
    /// When the command was sent. On the servers, the contender's lease begins later.
    pub(super) asked: Instant,
}

impl LockGuard {
    /// The fencing token, which is above those of all earlier holders. Send it with each write that the lock protects,
    /// and let the receiver refuse a token below the highest that it has seen.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Whether the lock is [lost](LockGuard::lost).
    #[must_use]
    pub fn is_lost(&self) -> bool {
        *self.lease.until.lock() <= Instant::now()
    }

    /// Completes when the lease could not be renewed, and only a fifth of it is left: stop the work then. It also
    /// completes when a renewal finds that the lock was deleted.
    pub async fn lost(&self) {
        self.lease.ended().await;
    }

    /// Hands the lock to the next contender. A dropped guard does so too, but only if the runtime keeps running.
    ///
    /// # Errors
    /// [`RegisterError::Conflict`] if the lock was no longer held. After other errors, the lock is freed when its lease
    /// ends.
    pub async fn release(self) -> Result<(), RegisterError> {
        drop(self.hold);
        let closed = |_| Error::Usage("the runtime of the client has ended".into());
        let was_held = self.released.await.map_err(closed)??.standing == LockStanding::Holding;
        if was_held { Ok(()) } else { Err(RegisterError::Conflict { version: None }) }
    }
}

impl Lease {
    async fn ended(&self) {
        loop {
            let shortened = self.shortened.notified();
            let until = *self.until.lock();
            if until <= Instant::now() {
                return;
            }
            let _ = timeout_at(until, shortened).await;
        }
    }

    /// Moves the end of the lease to `next`. Returns false if the lease has ended.
    fn set(&self, next: Instant) -> bool {
        let mut until = self.until.lock();
        if *until > Instant::now() && std::mem::replace(&mut *until, next) > next {
            self.shortened.notify_waiters();
        }
        *until > Instant::now()
    }
}

impl Contender {
    pub(super) fn new(register: RegisterDriver, ttl: Duration) -> Self {
        Self { id: register.driver.unique_id(), register, ttl, has_left: false }
    }

    /// A contender in another process. Only that process may give up its place.
    pub(super) fn remote(register: RegisterDriver, ttl: Duration, id: u64) -> Self {
        Self { id, register, ttl, has_left: true }
    }

    pub(super) async fn run(&self, command: &LockCommand) -> Result<LockAnswer, Error> {
        let asked = Instant::now();
        let ran = self.register.run(&Command::Lock(command.clone())).await?;
        Ok(LockAnswer { standing: standing(&ran.result)?, version: ran.version, asked })
    }

    pub(super) async fn leave(mut self) -> Result<LockAnswer, Error> {
        let left = self.run(&LockCommand::Leave(self.id)).await;
        self.has_left = true;
        left
    }

    pub(super) fn renewal_after(&self, asked: Instant) -> Instant {
        asked + self.ttl / RENEWAL_PART
    }

    fn end_after(&self, asked: Instant) -> Instant {
        asked + self.ttl - self.ttl / MARGIN_PART
    }

    pub(super) fn hold(self, granted: LockAnswer) -> LockGuard {
        let lease =
            Arc::new(Lease { until: Mutex::new(self.end_after(granted.asked)), shortened: Notify::new() });
        let (hold, mut dropped) = oneshot::channel();
        let (tell, released) = oneshot::channel();
        let guard = LockGuard { token: granted.version, lease: lease.clone(), hold, released };
        self.register.driver.clone().spawn(async move {
            tokio::select! {
                biased;
                _ = &mut dropped => {}
                // A lost lock is released only when the guard is dropped, so that the holder has the rest of the lease
                // to stop its work.
                () = lease.ended() => drop(dropped.await),
                () = self.renew(&lease, granted.asked) => drop(dropped.await),
            }
            drop(tell.send(self.leave().await));
        });
        guard
    }

    /// Renews the lease periodically. Returns once the lock is lost.
    async fn renew(&self, lease: &Lease, mut asked: Instant) {
        loop {
            sleep_until(self.renewal_after(asked)).await;
            let until = match self.run(&LockCommand::Renew(self.id)).await {
                Ok(renewed) if renewed.standing == LockStanding::Holding => {
                    asked = renewed.asked;
                    self.end_after(asked)
                }
                Ok(_) | Err(Error::Usage(_) | Error::Rejected(_)) => Instant::now(),
                Err(_) => {
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
            };
            if !lease.set(until) {
                return;
            }
        }
    }
}

impl Drop for Contender {
    fn drop(&mut self) {
        if !self.has_left {
            let last = Self { register: self.register.clone(), has_left: true, ..*self };
            self.register.driver.spawn(async { drop(last.leave().await) });
        }
    }
}

pub(super) fn standing(reply: &Reply) -> Result<LockStanding, Error> {
    LockStanding::of(reply).ok_or_else(not_a_lock)
}

pub(super) fn not_a_lock() -> Error {
    Error::Usage("the register has a value that is no lock: choose another name, or delete it".into())
}
