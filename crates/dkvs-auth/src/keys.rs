//! The keys of one endpoint, which can be reloaded at run time.
//!
//! [`Keys::replace`] swaps a server's secrets for all clones, including those of its front ends. [`Keys::changes`]
//! notifies endpoints and front ends, which then disconnect the callers that are no longer accepted.
//!
//! The revoked names only grow. So servers can merge their sets in any order, and settings that lack a name do not
//! readmit its client.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use dkvs_proto::context::ContextKeys;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Credential, DatabaseLimit, Role, Secrets, is_client_name};

/// The most names that a cluster can revoke. All of them travel in one message.
pub const REVOKED_NAMES_MAX: usize = 10_000;

/// The name under which servers call each other.
const SERVER_NAME: &str = "server";

/// A secret counts as in use for this long after a caller presented a credential from it. Active callers handshake
/// twice in this time.
const IN_USE_FOR: Duration = Duration::from_secs(60);

/// The keys of one endpoint: the credential that it calls with, and the credentials that it accepts.
#[derive(Clone, Default)]
pub struct Keys(KeyHolder);

#[derive(Clone, Default)]
enum KeyHolder {
    /// No authentication.
    #[default]
    Open,
    /// A client, which accepts no calls.
    Client(Credential),
    Server(Arc<Shared>),
    /// A client inside a server's process, with its role and name.
    Beside(Arc<Shared>, Role, String),
}

struct Shared {
    accepted: watch::Sender<Accepted>,
    /// When a caller last presented a credential from each secret, by its number.
    shown: Mutex<BTreeMap<u16, Instant>>,
    /// The number of [`ClientHold`]s.
    holds: AtomicUsize,
}

/// Keeps clients out until it is dropped. See [`Keys::hold_clients`].
#[derive(Debug)]
pub struct ClientHold(Keys);

impl Drop for ClientHold {
    fn drop(&mut self) {
        if let KeyHolder::Server(shared) = &self.0.0 {
            shared.holds.fetch_sub(1, Ordering::SeqCst);
        }
    }
}

/// More names would exceed [`REVOKED_NAMES_MAX`], so none of them was revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a cluster can revoke at most {REVOKED_NAMES_MAX} names: take the new ones out of the setting revoked, and end \
     their credentials by rotating the secret (dkvs-server keygen --add)"
)]
pub struct TooManyRevoked;

/// Every credential derived from these secrets is accepted, unless its name is revoked.
struct Accepted {
    secrets: Secrets,
    /// The revoked names, in lower case. Servers keep no list of clients, so revoking `Shop` would otherwise silently
    /// miss `shop`.
    revoked: BTreeSet<String>,
    contexts: Arc<ContextKeys>,
}

impl Accepted {
    fn new(secrets: Secrets, revoked: BTreeSet<String>) -> Self {
        let revoked = revoked.into_iter().map(|name| name.to_ascii_lowercase()).collect();
        Self { contexts: Arc::new(secrets.contexts()), secrets, revoked }
    }

    fn credential(
        &self,
        role: Role,
        limit: Option<DatabaseLimit>,
        name: &str,
        secret: u16,
    ) -> Option<Credential> {
        let is_revoked = role != Role::Server
            && !self.revoked.is_empty()
            && self.revoked.contains(&name.to_ascii_lowercase());
        let credential = self.secrets.credential_of(role, limit, name, secret)?;
        if is_revoked {
            return None;
        }
        Some(credential)
    }
}

impl std::fmt::Debug for Keys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.0 {
            KeyHolder::Open => write!(f, "Keys(none)"),
            KeyHolder::Client(own) => write!(f, "Keys({own:?})"),
            KeyHolder::Server(shared) => {
                let accepted = shared.accepted.borrow();
                let numbers: Vec<u16> = accepted.secrets.numbers().collect();
                write!(f, "Keys(holders of secrets {numbers:?} but {:?})", accepted.revoked)
            }
            KeyHolder::Beside(_, role, name) => write!(f, "Keys({role} {name}, beside a server)"),
        }
    }
}

impl Keys {
    /// The keys of a cluster without secrets. Datagrams are encrypted, but anyone who can reach the port has full
    /// access.
    #[must_use]
    pub fn open() -> Self {
        Self(KeyHolder::Open)
    }

    /// The keys of a client with this credential.
    #[must_use]
    pub fn client(own: Credential) -> Self {
        Self(KeyHolder::Client(own))
    }

    /// The keys of a server. It refuses clients whose names are in `revoked`, ignoring case.
    #[must_use]
    pub fn server(secrets: Secrets, revoked: BTreeSet<String>) -> Self {
        let accepted = watch::Sender::new(Accepted::new(secrets, revoked));
        Self(KeyHolder::Server(Arc::new(Shared {
            accepted,
            shown: Mutex::default(),
            holds: AtomicUsize::new(0),
        })))
    }

    /// Keys for a client inside this server's process, such as a front end. Its credential is derived from the server's
    /// active secret.
    #[must_use]
    pub fn of_client_beside(&self, role: Role, name: &str) -> Self {
        match &self.0 {
            KeyHolder::Server(shared) => Self(KeyHolder::Beside(shared.clone(), role, name.into())),
            KeyHolder::Open | KeyHolder::Client(_) | KeyHolder::Beside(..) => self.clone(),
        }
    }

    /// Replaces a server's secrets and adds to its revoked names, in all clones. Has no effect on other kinds of keys.
    pub fn replace(&self, secrets: Secrets, mut revoked: BTreeSet<String>) {
        if let KeyHolder::Server(shared) = &self.0 {
            shared.accepted.send_modify(|accepted| {
                revoked.append(&mut accepted.revoked);
                *accepted = Accepted::new(secrets, revoked);
            });
        }
    }

    /// Adds to a server's revoked names, in all clones. Skips names that no client can have, such as a front end's.
    #[doc(hidden)]
    pub fn revoke(&self, names: &[String]) -> Result<(), TooManyRevoked> {
        let KeyHolder::Server(shared) = &self.0 else { return Ok(()) };
        let names = names.iter().filter(|name| is_client_name(name));
        let mut added: BTreeSet<String> = names.map(|name| name.to_ascii_lowercase()).collect();
        let mut fits = true;
        shared.accepted.send_if_modified(|accepted| {
            added.retain(|name| !accepted.revoked.contains(name));
            if added.is_empty() {
                return false;
            }
            fits = accepted.revoked.len() + added.len() <= REVOKED_NAMES_MAX;
            if fits {
                accepted.revoked.append(&mut added);
            }
            fits
        });
        if fits { Ok(()) } else { Err(TooManyRevoked) }
    }

    /// A server's revoked names, sorted and in lower case.
    #[doc(hidden)]
    pub fn revoked(&self) -> Vec<String> {
        let KeyHolder::Server(shared) = &self.0 else { return Vec::new() };
        shared.accepted.borrow().revoked.iter().cloned().collect()
    }

    /// Accepts no new caller whose name could be revoked, until the result is dropped. A server that starts needs that
    /// time to learn what was revoked in its absence.
    #[doc(hidden)]
    pub fn hold_clients(&self) -> ClientHold {
        if let KeyHolder::Server(shared) = &self.0 {
            shared.holds.fetch_add(1, Ordering::SeqCst);
        }
        ClientHold(self.clone())
    }

    /// Subscribes to future changes of the secrets or the revoked names.
    #[must_use]
    pub fn changes(&self) -> Changes {
        match &self.0 {
            KeyHolder::Open | KeyHolder::Client(_) => Changes(None),
            KeyHolder::Server(shared) | KeyHolder::Beside(shared, ..) => {
                Changes(Some(shared.accepted.subscribe()))
            }
        }
    }

    /// Whether callers without a credential are accepted.
    #[must_use]
    pub fn is_open(&self) -> bool {
        match &self.0 {
            KeyHolder::Open => true,
            KeyHolder::Client(_) | KeyHolder::Beside(..) => false,
            KeyHolder::Server(shared) => shared.accepted.borrow().secrets.has_open(),
        }
    }

    /// Whether there are secrets, so that callers can present credentials.
    #[must_use]
    pub fn has_secrets(&self) -> bool {
        !matches!(self.0, KeyHolder::Open)
    }

    /// The credential for outgoing calls.
    #[must_use]
    pub fn own(&self) -> Credential {
        match &self.0 {
            KeyHolder::Open => Credential::open(),
            KeyHolder::Client(own) => own.clone(),
            KeyHolder::Server(shared) => {
                shared.accepted.borrow().secrets.own_credential(Role::Server, SERVER_NAME)
            }
            KeyHolder::Beside(shared, role, name) => {
                shared.accepted.borrow().secrets.own_credential(*role, name)
            }
        }
    }

    /// The credential that a caller must hold if it claims this role, limit, name and number of a secret. `None` if
    /// that claim is not accepted.
    #[must_use]
    pub fn accepted(
        &self,
        role: Role,
        limit: Option<DatabaseLimit>,
        name: &str,
        secret: u16,
    ) -> Option<Credential> {
        match &self.0 {
            KeyHolder::Open => Some(Credential::open()).filter(|open| {
                let claimed = (role, limit, name, secret);
                claimed == (open.role, open.limit, open.name.as_str(), open.secret)
            }),
            KeyHolder::Client(_) | KeyHolder::Beside(..) => None,
            KeyHolder::Server(shared) => {
                let is_held =
                    shared.holds.load(Ordering::SeqCst) > 0 && role != Role::Server && is_client_name(name);
                if is_held { None } else { shared.accepted.borrow().credential(role, limit, name, secret) }
            }
        }
    }

    /// The keys that authenticate the *contexts*, or version vectors, in a server's answers.
    #[must_use]
    pub fn contexts(&self) -> Arc<ContextKeys> {
        static OPEN: LazyLock<Arc<ContextKeys>> = LazyLock::new(|| Arc::new(ContextKeys::open()));
        match &self.0 {
            KeyHolder::Open | KeyHolder::Client(_) => OPEN.clone(),
            KeyHolder::Server(shared) | KeyHolder::Beside(shared, ..) => {
                shared.accepted.borrow().contexts.clone()
            }
        }
    }

    /// Authenticates a client, and records its secret as in use. Front ends call this, because their protocols have no
    /// handshake.
    #[must_use]
    pub fn accepts(&self, credential: &Credential) -> bool {
        let Credential { role, limit, name, secret, .. } = credential;
        let is_accepted =
            self.accepted(*role, *limit, name, *secret).is_some_and(|accepted| accepted == *credential);
        if is_accepted {
            self.shown(credential);
        }
        is_accepted
    }

    /// Whether an inbound or outbound connection made with this credential may stay open.
    #[doc(hidden)]
    pub fn allow(&self, credential: &Credential) -> bool {
        match &self.0 {
            KeyHolder::Open | KeyHolder::Client(_) => true,
            KeyHolder::Server(shared) | KeyHolder::Beside(shared, ..) => {
                let Credential { role, limit, name, secret, .. } = credential;
                let accepted = shared.accepted.borrow().credential(*role, *limit, name, *secret);
                accepted.is_some_and(|accepted| accepted == *credential)
            }
        }
    }

    /// Waits until [`Keys::allow`] is false.
    #[doc(hidden)]
    pub async fn until_refused(&self, credential: &Credential) {
        let mut changes = self.changes();
        while self.allow(credential) {
            changes.next().await;
        }
    }

    /// Records that a caller has presented this valid credential. See [`Keys::secrets_in_use`].
    pub fn shown(&self, credential: &Credential) {
        if let KeyHolder::Server(shared) = &self.0 {
            shared.shown.lock().insert(credential.secret, Instant::now());
        }
    }

    /// The numbers of the secrets whose credentials callers have presented in the last minute.
    #[must_use]
    pub fn secrets_in_use(&self) -> Vec<u16> {
        let KeyHolder::Server(shared) = &self.0 else { return Vec::new() };
        let accepted: BTreeSet<u16> = shared.accepted.borrow().secrets.numbers().collect();
        let mut shown = shared.shown.lock();
        shown.retain(|number, last| accepted.contains(number) && last.elapsed() < IN_USE_FOR);
        shown.keys().copied().collect()
    }
}

/// A subscription to key replacements.
pub struct Changes(Option<watch::Receiver<Accepted>>);

impl Changes {
    /// Waits until the keys are replaced again.
    pub async fn next(&mut self) {
        if let Some(changes) = &mut self.0
            && changes.changed().await.is_ok()
        {
            return;
        }
        pending::<()>().await;
    }

    /// Returns whether the keys were replaced since the last call, and marks that change as seen.
    #[doc(hidden)]
    pub fn take_change(&mut self) -> bool {
        let Some(changes) = &mut self.0 else { return false };
        let has_come = changes.has_changed().unwrap_or(false);
        if has_come {
            changes.mark_unchanged();
        }
        has_come
    }
}
