//! A *session*: the task that keeps one request waiting (*parked*) at an owner, for all keys that this client watches
//! there. The owner answers with *notices* of their changes, which go to each key's *feed*, the task that follows that
//! key.
//!
//! After any failure it begins a new session, which adds all keys again. Meanwhile their feeds get no notices from this
//! owner.

use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::Backoff;
use dkvs_net::CallOptions;
use dkvs_proto::codec::encoded_len;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Failure};
use dkvs_proto::message::watch::{Notice, Notices, PARKED_MAX, Watch};
use dkvs_proto::message::{Answer, Refusal};
use tokio::time::{Instant, sleep, timeout};

use super::shared::{Feed, Owner, SessionKeys};
use crate::driver::Driver;
use crate::error::QuorumKind;

/// A session ends if its owner is silent for this long, or for the client's timeout if that is longer.
const SILENCE_MIN: Duration = Duration::from_secs(1);

/// Bounds of the pause after a failure, which doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The removal of a key is delayed this long, so that it can share a request with other additions and removals.
const REMOVAL_DELAY: Duration = Duration::from_millis(200);

/// Keeps a feed in the sessions of some owners until it is dropped.
pub(super) struct Registration {
    driver: Driver,
    ring: RingId,
    pub(super) owners: Vec<ServerIndex>,
    id: u64,
}

struct Session {
    driver: Driver,
    owner: Owner,
    backoff: Backoff,
}

/// Why a session has ended.
enum SessionEnd {
    /// The session has no keys left.
    Empty,
    /// The owner has too many watchers.
    Full,
    Lost,
}

impl Registration {
    pub(super) fn new(driver: &Driver, feed: &Arc<Feed>, ring: RingId, owners: Vec<ServerIndex>) -> Self {
        let mut registry = driver.inner.watching.registry.lock();
        let id = registry.next_id();
        for &server in &owners {
            let keys = registry.sessions.entry((ring, server)).or_insert_with(|| {
                driver.spawn(
                    Session {
                        driver: driver.clone(),
                        owner: (ring, server),
                        backoff: Backoff::new(PAUSE_MIN, PAUSE_MAX),
                    }
                    .run(),
                );
                SessionKeys::default()
            });
            keys.feeds.insert(id, feed.clone());
            keys.edited.notify_one();
        }
        Self { driver: driver.clone(), ring, owners, id }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut registry = self.driver.inner.watching.registry.lock();
        for &server in &self.owners {
            let Some(keys) = registry.sessions.get_mut(&(self.ring, server)) else { continue };
            if let Some(feed) = keys.feeds.remove(&self.id) {
                feed.status.lock().notices.clear();
            }
            // The owner knows only the keys that were sent to it.
            if self.id < keys.unsent {
                keys.removed.push(self.id);
            }
            keys.edited.notify_one();
        }
    }
}

impl Session {
    async fn run(mut self) {
        loop {
            let end = self.exchange().await;
            let is_outdated = self.driver.ring().id() != self.owner.0;
            self.with_keys(|keys| {
                let is_full = matches!(end, SessionEnd::Full);
                // The feeds whose keys were sent lose this owner's notice. A full owner or a new ring affects all
                // feeds.
                let affected = if is_full || is_outdated { u64::MAX } else { keys.unsent };
                for (_, feed) in keys.feeds.range(..affected) {
                    feed.hear(self.owner.1, is_full.then_some(Notice::Full));
                }
                keys.unsent = 0;
                keys.removed.clear();
            });
            if !matches!(end, SessionEnd::Empty) {
                sleep(self.backoff.pause()).await;
                self.backoff.grow();
            }
            if let Entry::Occupied(keys) =
                self.driver.inner.watching.registry.lock().sessions.entry(self.owner)
                && keys.get().feeds.is_empty()
            {
                return drop(keys.remove());
            }
        }
    }

    /// Runs one session at the owner.
    async fn exchange(&mut self) -> SessionEnd {
        let (ring, owner) = self.owner;
        let session = self.driver.inner.watching.registry.lock().next_id();
        let mut last = Watch {
            ring,
            owner,
            session,
            sequence: 0,
            revision: 0,
            heard: 0,
            add: Vec::new(),
            remove: Vec::new(),
        };
        loop {
            last.sequence += 1;
            let mut request = last.clone();
            // An *edit* here is a request that adds or removes keys. It is answered at once, and any other is parked.
            let is_edit = self.fill(&mut request);
            if !is_edit && self.with_keys(|keys| keys.feeds.is_empty() && keys.removed.is_empty()) {
                return SessionEnd::Empty;
            }
            last.revision += u64::from(is_edit);
            request.revision = last.revision;
            let answered = tokio::select! {
                biased;
                answered = self.ask(request, is_edit) => answered,
                () = self.until_edited(), if !is_edit => continue,
            };
            let Notices { number, notices } = match answered {
                Ok(notices) => notices,
                Err(end) => return end,
            };
            last.heard = number;
            self.backoff.reset();
            self.with_keys(|keys| {
                for (id, notice) in notices {
                    if let Some(feed) = keys.feeds.get(&id) {
                        feed.hear(owner, Some(notice));
                    }
                }
            });
        }
    }

    /// Moves as many additions and removals of keys into a request as fit a datagram. Returns whether the request has
    /// any.
    fn fill(&self, request: &mut Watch) -> bool {
        let mut left = self.driver.endpoint().batch_capacity().bytes;
        self.with_keys(|keys| {
            request.remove =
                keys.removed.split_off(keys.removed.len().saturating_sub(left / size_of::<u64>() / 2));
            left -= encoded_len(&request.remove);
            for (&id, feed) in keys.feeds.range(keys.unsent..) {
                let len = encoded_len(&(id, &feed.topic.interest));
                if len > left && !request.add.is_empty() {
                    break;
                }
                left = left.saturating_sub(len);
                request.add.push((id, feed.topic.interest.clone()));
                keys.unsent = id + 1;
            }
        });
        !request.add.is_empty() || !request.remove.is_empty()
    }

    async fn until_edited(&self) {
        self.until(|keys| has_unsent(keys) || !keys.removed.is_empty()).await;
        let _ = timeout(REMOVAL_DELAY, self.until(has_unsent)).await;
    }

    async fn until(&self, is_so: fn(&SessionKeys) -> bool) {
        while let Some(edited) =
            self.with_keys(|keys| if is_so(keys) { None } else { Some(keys.edited.clone()) })
        {
            edited.notified().await;
        }
    }

    async fn ask(&self, request: Watch, is_edit: bool) -> Result<Notices, SessionEnd> {
        let driver = &self.driver;
        let snapshot = self.driver.snapshot();
        let server = self.owner.1;
        if snapshot.ring.id() != request.ring {
            return Err(SessionEnd::Lost);
        }
        let silence = driver.timeout().max(SILENCE_MIN);
        let options = CallOptions {
            silence: Some(silence),
            ..CallOptions::until(Instant::now() + PARKED_MAX + 2 * silence)
        };
        let call = driver
            .call(&snapshot, server, ClientRequest::Watch(request), options, true)
            .map_err(|_| SessionEnd::Lost)?;
        match call.parked(!is_edit).await.map(|answered| answered.answer) {
            Ok(Answer::Client(ClientAnswer::Watched(notices))) => return notices.ok_or(SessionEnd::Lost),
            Ok(Answer::Client(ClientAnswer::Failed(Failure::Refused(Refusal::Overloaded)))) => {
                return Err(SessionEnd::Full);
            }
            Ok(Answer::Client(ClientAnswer::Failed(failure))) => {
                let (_, error) = snapshot.failed(server, QuorumKind::Read, failure);
                // The error is ignored: if following the ring fails, so do the reads of the feeds, and they report it.
                let _ = Box::pin(driver.follow(&snapshot, error, Instant::now() + silence)).await;
            }
            Ok(_) | Err(_) => snapshot.look_again(server),
        }
        Err(SessionEnd::Lost)
    }

    fn with_keys<A>(&self, work: impl FnOnce(&mut SessionKeys) -> A) -> A {
        let mut registry = self.driver.inner.watching.registry.lock();
        work(registry.sessions.get_mut(&self.owner).expect("only its task removes a session"))
    }
}

fn has_unsent(keys: &SessionKeys) -> bool {
    keys.feeds.range(keys.unsent..).next().is_some()
}
