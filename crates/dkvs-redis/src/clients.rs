//! The registry of connections, for `CLIENT LIST`, timeouts and the connection limit.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dkvs_auth::{Credential, DatabaseLimit, Keys};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::address::Address;
use crate::invalidations::Invalidations;

/// The user name of a client without a credential.
pub(crate) const DEFAULT_USER: &str = "default";

/// Time allowed for a client to finish a partial request, to read its replies, or to authenticate.
const STALL_MAX: Duration = Duration::from_secs(60);

/// The upper bound of the random first id. It is low enough that ids fit 32 bits for a long time.
const FIRST_ID_END: u64 = 1 << 30;

pub(crate) struct Clients {
    /// The number from which connection ids count up.
    id_base: u64,
    open: Mutex<Open>,
    accepted: AtomicU64,
    rejected: AtomicU64,
}

/// The connections by their ids.
#[derive(Default)]
struct Open {
    present: BTreeMap<u64, Arc<Client>>,
    /// Connections whose clients disconnected while commands were waiting. Each counts against the connection limit
    /// until a new client needs its slot.
    left: BTreeMap<u64, Arc<Client>>,
    /// Connections from `left` that lost their slots to new clients, and are still finishing their writes.
    displaced: BTreeMap<u64, Arc<Client>>,
}

/// A connection's entry in the registry.
pub(crate) struct Client {
    pub(crate) id: u64,
    pub(crate) address: SocketAddr,
    pub(crate) local: SocketAddr,
    /// The front end's address, as `SENTINEL` reports it to this client.
    pub(crate) announced: Address,
    pub(crate) since: Instant,
    /// Cancelled to close the connection at once.
    pub(crate) closed: CancellationToken,
    /// Cancelled when a new client takes over this connection's slot.
    pub(crate) displaced: CancellationToken,
    pub(crate) invalidations: Invalidations,
    pub(crate) about: Mutex<About>,
}

/// The mutable part of a [`Client`].
pub(crate) struct About {
    /// The credential with which the client has authenticated itself.
    pub(crate) credential: Option<Credential>,
    pub(crate) name: Bytes,
    pub(crate) library: Bytes,
    pub(crate) library_version: Bytes,
    /// The last command.
    pub(crate) command: &'static str,
    /// The selected database.
    pub(crate) db: u8,
    /// The RESP version.
    pub(crate) version: u8,
    /// Length of the current request, set only by `CLIENT INFO` and `CLIENT LIST`.
    pub(crate) request_len: usize,
    /// The number of commands queued by `MULTI`.
    pub(crate) queued: Option<usize>,
    /// The numbers of channels, patterns and shard channels.
    pub(crate) subscriptions: [usize; 3],
    /// Set while tracking is on: the id of the connection that receives the invalidations, or 0 without a redirect.
    pub(crate) redirect: Option<u64>,
    /// `CLIENT NO-EVICT`: whether it stays connected while it reads no replies and others need the memory.
    pub(crate) has_no_evict: bool,
    /// Whether it has sent `MONITOR`.
    pub(crate) is_monitor: bool,
    pub(crate) state: Activity,
    /// When `state` was last set.
    pub(crate) changed: Instant,
}

/// Which side the connection is waiting for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activity {
    /// Between requests.
    Idle,
    /// The client owes the rest of a request, or has to read its replies.
    Stalled,
    /// The front end is running commands.
    Busy,
}

impl Clients {
    /// Ids count up from `random`, so that those of different front ends rarely collide.
    pub(crate) fn new(random: u64) -> Self {
        let (open, accepted, rejected) = Default::default();
        Self { id_base: random % FIRST_ID_END, open, accepted, rejected }
    }

    /// Adds a connection. `None` if `max` clients are there already.
    pub(crate) fn add(
        &self,
        address: SocketAddr,
        local: SocketAddr,
        announced: Address,
        max: usize,
    ) -> Option<Arc<Client>> {
        let mut open = self.open.lock();
        if open.present.len() + open.left.len() >= max && !open.displace_oldest() {
            self.rejected.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        let id = self.id_base + self.accepted.fetch_add(1, Ordering::Relaxed) + 1;
        let now = Instant::now();
        let about = About {
            credential: None,
            name: Bytes::new(),
            library: Bytes::new(),
            library_version: Bytes::new(),
            command: "NULL",
            db: 0,
            version: 2,
            request_len: 0,
            queued: None,
            subscriptions: [0; 3],
            redirect: None,
            has_no_evict: false,
            is_monitor: false,
            state: Activity::Idle,
            changed: now,
        };
        let client = Arc::new(Client {
            id,
            address,
            local,
            announced,
            since: now,
            closed: CancellationToken::new(),
            displaced: CancellationToken::new(),
            invalidations: Invalidations::default(),
            about: Mutex::new(about),
        });
        open.present.insert(id, client.clone());
        Some(client)
    }

    /// Records that a client has disconnected while its commands are still running.
    pub(crate) fn note_left(&self, client: &Client) {
        let mut open = self.open.lock();
        if let Some(client) = open.present.remove(&client.id) {
            open.left.insert(client.id, client);
        }
    }

    pub(crate) fn remove(&self, id: u64) {
        let Open { present, left, displaced } = &mut *self.open.lock();
        for clients in [present, left, displaced] {
            clients.remove(&id);
        }
    }

    /// The clients that are still connected.
    pub(crate) fn all(&self) -> Vec<Arc<Client>> {
        self.open.lock().present.values().cloned().collect()
    }

    pub(crate) fn find(&self, id: u64) -> Option<Arc<Client>> {
        self.open.lock().present.get(&id).cloned()
    }

    pub(crate) fn len(&self) -> usize {
        self.open.lock().present.len()
    }

    /// The number of connections since the start.
    pub(crate) fn accepted(&self) -> u64 {
        self.accepted.load(Ordering::Relaxed)
    }

    /// The number of connections that the connection limit has rejected.
    pub(crate) fn rejected(&self) -> u64 {
        self.rejected.load(Ordering::Relaxed)
    }

    /// Closes the connections whose credentials are no longer accepted.
    pub(crate) fn close_refused(&self, credentials: &Keys) {
        for client in self.open.lock().all() {
            if client
                .about
                .lock()
                .credential
                .as_ref()
                .is_some_and(|credential| !credentials.accepts(credential))
            {
                client.closed.cancel();
            }
        }
    }

    /// Closes connections that have timed out, and reports to `credentials` which secrets are still in use, for the
    /// rotation of the cluster key.
    pub(crate) fn check(&self, idle_max: Option<Duration>, credentials: &Keys) {
        let open = Credential::open();
        for client in self.open.lock().all() {
            let about = client.about.lock();
            let About { state, changed, ref credential, .. } = *about;
            credentials.shown(credential.as_ref().unwrap_or(&open));
            let max = match state {
                Activity::Idle if credential.is_none() && !credentials.is_open() => Some(STALL_MAX),
                // A subscriber or a monitor only listens, so its silence means nothing.
                Activity::Idle if about.is_subscriber() || about.is_monitor => None,
                Activity::Idle => idle_max,
                Activity::Stalled => Some(STALL_MAX),
                Activity::Busy => None,
            };
            if let Some(max) = max.filter(|max| changed.elapsed() > *max) {
                // The client would mistake an error for the reply to its next request, so the reason is only logged.
                tracing::info!(
                    client = %client.address,
                    limit = ?max,
                    "closing a silent Redis connection: it may be idle for redis_idle_max_ms, and stall for a minute"
                );
                client.closed.cancel();
            }
        }
    }
}

impl Open {
    /// Frees the slot of the oldest disconnected client. Returns whether there was such a client.
    fn displace_oldest(&mut self) -> bool {
        let Some((id, oldest)) = self.left.pop_first() else { return false };
        oldest.displaced.cancel();
        self.displaced.insert(id, oldest);
        true
    }

    fn all(&self) -> impl Iterator<Item = &Arc<Client>> {
        self.present.values().chain(self.left.values()).chain(self.displaced.values())
    }
}

impl About {
    /// The databases of its credential. `None` for all.
    pub(crate) fn limit(&self) -> Option<DatabaseLimit> {
        self.credential.as_ref()?.limit()
    }

    pub(crate) fn is_subscriber(&self) -> bool {
        self.subscriptions != [0; 3]
    }

    /// Whether the client can distinguish a push message from a reply.
    pub(crate) fn takes_pushes(&self) -> bool {
        self.version == 3 || self.is_subscriber()
    }

    /// The [`redirect`](Self::redirect) as Redis reports it: -1 while tracking is off.
    pub(crate) fn redirect_number(&self) -> i64 {
        self.redirect.map_or(-1, u64::cast_signed)
    }

    /// The name of the client's credential.
    pub(crate) fn user(&self) -> &str {
        self.credential.as_ref().map_or(DEFAULT_USER, Credential::name)
    }
}

impl Client {
    pub(crate) fn enter(&self, state: Activity) {
        let mut about = self.about.lock();
        about.state = state;
        about.changed = Instant::now();
        about.request_len = 0;
    }

    /// The `CLIENT LIST` line. It has all of Redis's fields; those without a meaning here are zero.
    pub(crate) fn describe(&self) -> String {
        let about = self.about.lock();
        let About {
            name, library, library_version, command, db, version, request_len, queued, changed, ..
        } = &*about;
        let Self { id, address, local, since, .. } = self;
        let age = since.elapsed().as_secs();
        let idle = changed.elapsed().as_secs();
        let [sub, psub, ssub] = about.subscriptions;
        let marks = [
            (about.is_monitor, 'O'),
            (about.is_subscriber(), 'P'),
            (queued.is_some(), 'x'),
            (about.redirect.is_some(), 't'),
            (about.has_no_evict, 'e'),
        ];
        let flags = String::from_iter(marks.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)));
        let flags = if flags.is_empty() { "N" } else { &flags };
        let multi = queued.map_or("-1".into(), |queued| queued.to_string());
        let mut line =
            format!("id={id} addr={address} laddr={local} fd=0 name={} ", String::from_utf8_lossy(name));
        // Writing to a string does not fail.
        let _ = write!(
            line,
            "age={age} idle={idle} flags={flags} db={db} sub={sub} psub={psub} ssub={ssub} multi={multi} \
             qbuf={request_len} qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 \
             events=r cmd={command} user={} redir={} resp={version} lib-name={} lib-ver={}",
            about.user(),
            about.redirect_number(),
            String::from_utf8_lossy(library),
            String::from_utf8_lossy(library_version),
        );
        line
    }
}
