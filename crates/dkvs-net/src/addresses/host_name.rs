//! The address of one server that has a host name.
//!
//! The address is the resolver's latest answer, unless traffic has shown that to be stale: DNS caches keep the address
//! of a container for half a minute after it has moved.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use dkvs_core::ring::servers::ServerName;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Resolver;

/// Minimum interval between lookups of one name.
pub(super) const PAUSE: Duration = Duration::from_secs(3);

pub(super) struct HostName {
    name: ServerName,
    resolver: Resolver,
    state: Mutex<Lookup>,
}

struct Lookup {
    resolved: Result<SocketAddr, Arc<io::Error>>,
    /// Why the resolved address is not in use.
    stale: Option<Stale>,
    is_lookup_running: bool,
    again_at: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stale {
    /// The server was silent at its resolved address, and has called from this one.
    Moved(SocketAddr),
    /// Another server has answered at the resolved address.
    Taken,
}

impl HostName {
    /// A name starts out unresolved.
    pub(super) fn new(name: ServerName, resolver: Resolver) -> Arc<Self> {
        let resolved = Err(no_address(&name, "the resolver has not answered yet"));
        let state = Lookup { resolved, stale: None, is_lookup_running: false, again_at: Instant::now() };
        Arc::new(Self { name, resolver, state: Mutex::new(state) })
    }

    pub(super) fn current(&self) -> Result<SocketAddr, Arc<io::Error>> {
        let state = self.state.lock();
        match state.stale {
            None => state.resolved.clone(),
            Some(Stale::Moved(address)) => Ok(address),
            Some(Stale::Taken) => Err(no_address(&self.name, "another server has taken over its address")),
        }
    }

    pub(super) fn stale_address(&self) -> Option<SocketAddr> {
        let state = self.state.lock();
        state.stale.and(state.resolved.clone().ok())
    }

    pub(super) fn note_found_at(&self, address: SocketAddr) {
        let mut state = self.state.lock();
        let is_as_resolved = state.resolved.as_ref().ok() == Some(&address);
        let stale = if is_as_resolved { None } else { Some(Stale::Moved(address)) };
        if std::mem::replace(&mut state.stale, stale) != stale && stale.is_some() {
            tracing::info!(server = %self.name, %address, "a server calls from another address than its name has");
        }
    }

    pub(super) fn note_address_taken(&self, address: SocketAddr) {
        if self.current().ok() == Some(address) {
            self.state.lock().stale = Some(Stale::Taken);
        }
    }

    /// Starts a lookup if one is due. The receiver completes when the lookup ends.
    pub(super) fn look_up(self: &Arc<Self>) -> Option<oneshot::Receiver<()>> {
        let now = Instant::now();
        let mut state = self.state.lock();
        if state.is_lookup_running || now < state.again_at {
            return None;
        }
        state.is_lookup_running = true;
        state.again_at = now + PAUSE;
        drop(state);
        let (ending, ended) = oneshot::channel();
        let in_thread = self.clone();
        // The lookup gets its own thread, because Tokio's blocking pool would delay the program's exit.
        let started = thread::Builder::new().name("dkvs-resolver".into()).spawn(move || {
            in_thread.learn((in_thread.resolver)(&in_thread.name));
            // The caller may have stopped waiting.
            let _ = ending.send(());
        });
        if let Err(error) = started {
            self.learn(Err(error));
        }
        Some(ended)
    }

    /// Records the result of a lookup.
    fn learn(&self, found: io::Result<SocketAddr>) {
        let state = &mut *self.state.lock();
        state.is_lookup_running = false;
        match (found, &state.resolved) {
            (Ok(address), before) => {
                if let Ok(before) = before
                    && *before != address
                {
                    tracing::info!(server = %self.name, %before, %address, "a server has a new address");
                    state.stale.take_if(|stale| *stale == Stale::Taken);
                }
                state.stale.take_if(|stale| *stale == Stale::Moved(address));
                state.resolved = Ok(address);
            }
            // A failed lookup keeps the known address.
            (Err(_), Ok(_)) => {}
            (Err(error), Err(_)) => state.resolved = Err(no_address(&self.name, &error.to_string())),
        }
    }
}

fn no_address(name: &ServerName, reason: &str) -> Arc<io::Error> {
    Arc::new(io::Error::new(io::ErrorKind::NotFound, format!("no address for {}: {reason}", name.host())))
}
