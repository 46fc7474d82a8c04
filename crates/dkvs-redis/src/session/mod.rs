//! The state of a connection, as its commands see it.

mod allowed;
mod caller;
mod recent_writes;
mod tracker;

use std::sync::Arc;

use dkvs_auth::{Credential, Role};
use dkvs_core::keyspace::RegisterName;
use dkvs_resp::Version;
use dkvs_transaction::jobs::watched::Watched;

pub(crate) use self::allowed::Allowed;
pub(crate) use self::caller::{Caller, FlushRight};
pub(crate) use self::tracker::{Tracker, TrackingMode};
use crate::clients::Client;
use crate::front_end::FrontEnd;
use crate::pubsub::Subscriber;

pub(crate) struct Session {
    pub(crate) client: Arc<Client>,
    pub(crate) version: Version,
    pub(crate) caller: Caller,
    /// Boxed, to keep the task of an idle connection small.
    pub(crate) watch: Option<Box<Watch>>,
    /// Present while the client has a subscription.
    pub(crate) subscriber: Option<Box<Subscriber>>,
    /// Present while `CLIENT TRACKING` is on.
    pub(crate) tracker: Option<Box<Tracker>>,
    pub(crate) replies: Replies,
    /// Whether the connection ends after the present reply.
    pub(crate) is_ending: bool,
    /// Whether the client has ever sent `MONITOR`, so that lines may wait for it.
    pub(crate) has_monitored: bool,
}

/// What the next `EXEC` depends on.
pub(crate) enum Watch {
    /// All commands must be for this register.
    Register(RegisterName, Watched),
    /// A `WATCH` has failed, so `EXEC` runs nothing.
    Failed {
        /// Whether the error has been sent. A new `WATCH` then starts afresh, since libraries send no `UNWATCH` first.
        is_error_sent: bool,
    },
}

/// The setting of `CLIENT REPLY`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replies {
    On,
    Off,
    /// The present command and the next one get no reply.
    SkipNext,
    /// The present command gets no reply.
    Skip,
}

impl Session {
    pub(crate) fn new(client: Arc<Client>, front_end: Arc<FrontEnd>) -> Self {
        Self {
            caller: Caller::new(front_end, client.id),
            client,
            version: Version::Two,
            watch: None,
            subscriber: None,
            tracker: None,
            replies: Replies::On,
            is_ending: false,
            has_monitored: false,
        }
    }

    pub(crate) fn front_end(&self) -> &FrontEnd {
        &self.caller.front_end
    }

    /// Returns the client's subscriptions, and makes it a subscriber if it is not one yet.
    pub(crate) fn subscriber(&mut self) -> &mut Subscriber {
        let FrontEnd { subscriptions, waiter_bytes, config, .. } = &*self.caller.front_end;
        self.subscriber.get_or_insert_with(|| {
            let metrics = config.metrics.clone();
            Box::new(Subscriber::new(
                self.client.clone(),
                self.caller.team(),
                subscriptions.clone(),
                waiter_bytes.clone(),
                metrics,
            ))
        })
    }

    pub(crate) fn stop_tracking(&mut self) {
        self.tracker = None;
        self.caller.tracked = None;
        self.client.about.lock().redirect = None;
    }

    /// Whether the client can distinguish a push message from a reply.
    pub(crate) fn takes_pushes(&self) -> bool {
        self.version == Version::Three || self.subscriber.is_some()
    }

    /// Whether the client is a RESP2 subscriber. It cannot distinguish a reply from a message, so it may send only a
    /// few commands.
    pub(crate) fn is_listening(&self) -> bool {
        self.version == Version::Two && self.subscriber.is_some()
    }

    /// Whether the client must still authenticate.
    pub(crate) fn must_authenticate(&self) -> bool {
        self.caller.role.is_none() && !self.front_end().config.credentials.is_open()
    }

    /// An admin sees all connections. Any other client sees those with its own credential, which is how job queues find
    /// their workers. The secret is not compared, so an application's connections still see each other while the
    /// cluster key is rotated.
    pub(crate) fn visible_clients(&self) -> Vec<Arc<Client>> {
        let mut clients = self.front_end().clients.all();
        let own = self.client.about.lock().credential.clone();
        if let Some(own) = own.filter(|own| own.role() < Role::Admin) {
            let is_own = |other: &Credential| {
                other.name() == own.name() && other.role() == own.role() && other.limit() == own.limit()
            };
            clients.retain(|client| client.about.lock().credential.as_ref().is_some_and(is_own));
        }
        clients
    }
}
