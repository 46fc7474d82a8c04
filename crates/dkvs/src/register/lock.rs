//! Acquires a lock. A *contender* is a client that wants the lock. It joins the lock's queue, and watches its own
//! *standing*: holding, waiting, or outside the queue. [`LockCommand`] has the queue's rules.
//!
//! A release hands the lock to the next contender in the same change, and the owners notify only that contender. So a
//! handover takes one sync, however many wait.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use dkvs_commands::{Command, LockCommand, LockStanding, Reply};
use dkvs_driver::RegisterDriver;
use dkvs_driver::error::{Error, too_many_waiters};
use dkvs_driver::register::nonsense;
use dkvs_driver::watch::Watch;
use dkvs_driver::watch::state::{RegisterState, State};
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout_at};

use super::lease::{Contender, LockAnswer, LockGuard, RETRY_PAUSE, not_a_lock, standing};
use super::{Register, RegisterError};

const TTL_DEFAULT: Duration = Duration::from_secs(10);
const TTL_MIN: Duration = Duration::from_millis(100);
const TTL_MAX: Duration = Duration::from_secs(86_400);

/// A request for a lock. Await it to wait in the lock's queue, first come, first served. Drop it to leave the queue.
///
/// The request fails if the cluster cannot accept it. Once it is in the queue, it survives outages.
#[must_use = "a lock is requested when it is awaited"]
#[derive(Debug)]
pub struct Lock {
    register: RegisterDriver,
    ttl: Duration,
    label: String,
    waits: bool,
}

impl Register {
    /// Uses this register as a lock, or for leader election. It must have no other value.
    pub fn lock(&self) -> Lock {
        Lock { register: self.driver.clone(), ttl: TTL_DEFAULT, label: String::new(), waits: true }
    }

    /// The [label](Lock::label) of the lock's holder, and then that of each later one. `None` while it is free.
    pub fn watch_holder(&self) -> Watch<Option<String>> {
        self.driver.watch_as(&Command::Lock(LockCommand::Holder), true, None, |_, reply| {
            if let Reply::Bulk(label) = reply {
                return Ok(Some(String::from_utf8_lossy(&label).into_owned()));
            }
            if reply == Reply::Nil { Ok(None) } else { Err(not_a_lock()) }
        })
    }
}

impl Lock {
    /// Sets the lease, from 100 ms to a day; by default 10 s. If the holder dies, others wait this long.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Sets the text by which [observers](Register::watch_holder) identify the holder, such as a leader's address: one
    /// line of up to 256 bytes.
    pub fn label(mut self, label: impl Into<String>) -> Self {
        self.label = label.into();
        self
    }

    /// Fails with [`RegisterError::Conflict`] if the lock is held, instead of waiting.
    pub fn if_free(mut self) -> Self {
        self.waits = false;
        self
    }

    /// Waits for the lock until `end` completes, and then returns `None`. Unlike a dropped request, it has left the
    /// queue by then, so the program may exit.
    ///
    /// # Errors
    /// The same as when the request is awaited.
    pub async fn until(self, end: impl Future<Output = ()>) -> Result<Option<LockGuard>, RegisterError> {
        self.check().await?;
        let mut end = pin!(end);
        // The version of the first join. With it, the contender keeps its rank if it has to join again.
        let mut since = 0;
        loop {
            let mut contender = Contender::new(self.register.clone(), self.ttl);
            let join = self.join(&contender, since);
            // The first join is not interrupted, because the command to leave could overtake it.
            let first = contender.run(&join).await;
            let waiting = async {
                let joined = match first {
                    // Only a contender that has been in the queue before waits out an outage.
                    Err(error) if since > 0 && is_transient(&error) => persist(&contender, &join).await?,
                    joined => joined?,
                };
                since = if since > 0 { since } else { joined.version };
                self.await_lease(&contender, joined).await
            };
            let outcome = tokio::select! {
                biased;
                waited = waiting => waited.map(Some),
                () = &mut end => Ok(None),
            };
            match outcome {
                Ok(Some(granted)) if granted.standing == LockStanding::Holding => {
                    return Ok(Some(contender.hold(granted)));
                }
                // The holder's lease has expired, and the queue with it, so the loop joins again.
                Ok(Some(_)) => contender.has_left = true,
                Ok(None) | Err(_) => {
                    // If leaving fails, the contender's place blocks the others for one lease.
                    let _ = contender.leave().await;
                    return outcome.map(|_| None);
                }
            }
        }
    }
}

/// Operations for a contender in another process, such as an HTTP client. It chooses its own `id`, and keeps track of
/// its own lease. Each operation may be repeated, at any server.
#[doc(hidden)]
impl Lock {
    /// Takes the lock, or a place in its queue, and waits for up to `wait`. Returns the token if `id` holds the lock.
    /// Otherwise the place is kept for the next call.
    pub fn claim(self, id: u64, wait: Duration) -> BoxFuture<'static, Result<Option<u64>, RegisterError>> {
        Box::pin(self.claim_until(id, Instant::now() + wait))
    }

    /// Begins the lease anew. Returns false if `id` does not hold the lock.
    pub fn renew(self, id: u64) -> BoxFuture<'static, Result<bool, RegisterError>> {
        Box::pin(async move { Ok(self.run(id, LockCommand::Renew).await? == LockStanding::Holding) })
    }

    /// Gives up the lock or the place. Returns false if `id` had neither.
    pub fn leave(self, id: u64) -> BoxFuture<'static, Result<bool, RegisterError>> {
        Box::pin(async move { Ok(self.run(id, LockCommand::Leave).await? != LockStanding::Outside) })
    }
}

impl Lock {
    async fn claim_until(self, id: u64, end: Instant) -> Result<Option<u64>, RegisterError> {
        self.check().await?;
        let contender = Contender::remote(self.register.clone(), self.ttl, id);
        let mut joined = contender.run(&self.join(&contender, 0)).await?;
        let since = joined.version;
        while joined.standing != LockStanding::Holding {
            let Ok(waited) = timeout_at(end, self.await_lease(&contender, joined)).await else {
                return Ok(None);
            };
            joined = match waited? {
                granted if granted.standing == LockStanding::Holding => granted,
                // The holder's lease has expired, and the queue with it, so the contender joins again.
                _ => contender.run(&self.join(&contender, since)).await?,
            };
        }
        Ok(Some(joined.version))
    }

    async fn run(self, id: u64, command: fn(u64) -> LockCommand) -> Result<LockStanding, Error> {
        self.check().await?;
        Ok(Contender::remote(self.register, self.ttl, id).run(&command(id)).await?.standing)
    }

    /// Waits until the contender holds the lock with a known lease, or is no longer in the queue.
    async fn await_lease(
        &self,
        contender: &Contender,
        mut last: LockAnswer,
    ) -> Result<LockAnswer, RegisterError> {
        // The join was refused: the queue is full, or the lock is held and this request does not wait.
        if last.standing == LockStanding::Outside {
            let conflict = RegisterError::Conflict { version: Some(last.version) };
            return Err(if self.waits { too_many_waiters("the lock").into() } else { conflict });
        }
        loop {
            if last.standing == LockStanding::Waiting {
                (last.standing, last.version) = self.await_handover(contender, last.version).await?;
            }
            // The client knows only that its lease began after its last request. If that was long ago, it renews the
            // lease to learn how long it may hold the lock.
            if last.standing == LockStanding::Holding && Instant::now() >= contender.renewal_after(last.asked)
            {
                last = persist(contender, &LockCommand::Renew(contender.id)).await?;
            }
            if last.standing != LockStanding::Waiting {
                return Ok(last);
            }
        }
    }

    async fn check(&self) -> Result<(), Error> {
        let usage = |text: String| Err(Error::Usage(text));
        if !(TTL_MIN..=TTL_MAX).contains(&self.ttl) {
            return usage(format!("the lease of a lock is from 100 ms to a day, not {:?}", self.ttl));
        } else if !LockCommand::is_label(&self.label) {
            return usage(format!(
                "the label of a lock is one line of up to {} bytes",
                LockCommand::LABEL_LEN_MAX
            ));
        }
        self.register.check()?;
        let driver = &self.register.driver;
        driver.with_registers(Instant::now() + self.register.timeout).await.map(drop)
    }

    fn join(&self, contender: &Contender, since: u64) -> LockCommand {
        let ttl_ms = self.ttl.as_millis().try_into().unwrap_or(u64::MAX);
        LockCommand::Join { id: contender.id, ttl_ms, since, label: self.label.clone(), waits: self.waits }
    }

    /// Waits until a contender that was waiting at `version` has another standing. Returns that standing and its
    /// version.
    async fn await_handover(
        &self,
        contender: &Contender,
        version: u64,
    ) -> Result<(LockStanding, u64), Error> {
        let topic = self.register.topic(&Command::Lock(LockCommand::Standing(contender.id)), true);
        let waiting =
            State::Register(RegisterState { version, reply: LockStanding::Waiting.reply().encode() });
        let mut subscription = self.register.driver.subscribe(&topic, Some(waiting))?;
        loop {
            let state = match subscription.next().await {
                Ok(state) => state,
                Err(error) if error.ends_watch() => return Err(error),
                Err(_) => continue,
            };
            let standing = standing(&Reply::decode(&state.register().reply).ok_or_else(nonsense)?)?;
            if standing != LockStanding::Waiting {
                return Ok((standing, state.register().version));
            }
        }
    }
}

/// Repeats a command until an outage is over.
async fn persist(contender: &Contender, command: &LockCommand) -> Result<LockAnswer, Error> {
    loop {
        match contender.run(command).await {
            Err(error) if is_transient(&error) => sleep(RETRY_PAUSE).await,
            ran => return ran,
        }
    }
}

fn is_transient(error: &Error) -> bool {
    !matches!(error, Error::Usage(_) | Error::Rejected(_) | Error::Refused { .. })
}

impl IntoFuture for Lock {
    type Output = Result<LockGuard, RegisterError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async { Ok(self.until(pending()).await?.expect("only an end gives up")) })
    }
}
