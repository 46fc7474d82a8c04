//! Resolves and caches the addresses of a ring's servers.
//!
//! A ring lists its servers by IP address or host name. A host name may not resolve for a while, and may later resolve
//! differently: machines are replaced, and containers get new addresses. [`Addresses`] keeps the latest result.
//!
//! ```text
//!   current ─────> the address found last, or why there is none yet
//!   look_again ──> a thread asks the resolver ──> the address, for `current`
//!   follow ──────> the addresses of another list of servers; known ones keep theirs
//! ```
//!
//! Invariants:
//! - no request waits for the resolver, which may take half a minute to time out;
//! - a failed lookup never removes a known address;
//! - a name is looked up by one thread at a time, and at most every 3 s.
//!
//! A name is looked up again only when its server is silent. If another server of the ring has taken over both address
//! and port by then, it answers instead, and the change goes unnoticed.

use std::fmt;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use dkvs_core::ring::servers::{ServerEntry, ServerIndex, ServerList, ServerName};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::lock;
use crate::port::preferred;

/// Finds the address of a server, and may block.
pub type Resolver = Arc<dyn Fn(&ServerName) -> io::Result<SocketAddr> + Send + Sync>;

/// Minimum interval between lookups of one name.
const PAUSE: Duration = Duration::from_secs(3);

/// How long startup waits for the first lookups. Resolvers retry a lost query after 5 s, so more would rarely help.
const FIRST_MAX: Duration = Duration::from_secs(2);

/// The current addresses of a ring's servers, in the ring's order. Clones share them.
#[derive(Clone)]
pub struct Addresses {
    places: Arc<[AddressSlot]>,
    /// For servers that join later.
    resolver: Resolver,
}

#[derive(Clone)]
enum AddressSlot {
    Fixed(SocketAddr),
    Named(Arc<Named>),
}

struct Named {
    name: ServerName,
    resolver: Resolver,
    state: Mutex<State>,
}

struct State {
    found: Result<SocketAddr, Arc<io::Error>>,
    is_looked_up: bool,
    again_at: Instant,
}

/// Fixed addresses, for servers whose names are not meant to be resolved.
impl From<Vec<SocketAddr>> for Addresses {
    fn from(addresses: Vec<SocketAddr>) -> Self {
        let places = addresses.into_iter().map(AddressSlot::Fixed).collect();
        Self { places, resolver: Arc::new(system_resolver) }
    }
}

impl fmt::Debug for Addresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.places.iter().map(AddressSlot::current)).finish()
    }
}

impl Addresses {
    /// Resolves all names concurrently with the OS resolver. Returns within two seconds; slower lookups finish in the
    /// background.
    pub async fn look_up(servers: &ServerList) -> Self {
        Self::look_up_with(servers, Arc::new(system_resolver)).await
    }

    /// [`Addresses::look_up`] with another resolver.
    pub async fn look_up_with(servers: &ServerList, resolver: Resolver) -> Self {
        let now = Instant::now();
        let places: Arc<[AddressSlot]> =
            servers.iter().map(|ServerEntry { name, .. }| AddressSlot::new(name, &resolver)).collect();
        let lookups: Vec<_> = places.iter().filter_map(AddressSlot::look_up).collect();
        for ended in lookups {
            let _ = timeout_at(now + FIRST_MAX, ended).await;
        }
        Self { places, resolver }
    }

    /// Applies a membership change from `before`, which `self` must match, to `now`. Servers in both lists keep their
    /// addresses. New names are resolved in the background.
    #[must_use]
    pub fn follow(&self, before: &ServerList, now: &ServerList) -> Self {
        let place = |ServerEntry { name, .. }: &ServerEntry| {
            if let Some(known) = before.position(name) {
                return self.places[known.as_usize()].clone();
            }
            let place = AddressSlot::new(name, &self.resolver);
            drop(place.look_up());
            place
        };
        Self { places: now.iter().map(place).collect(), resolver: self.resolver.clone() }
    }

    /// How many servers there are.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "a ring is never empty")]
    pub fn len(&self) -> usize {
        self.places.len()
    }

    /// The last known address of a server.
    ///
    /// # Errors
    /// The reason why its name has no address yet.
    pub fn current(&self, server: ServerIndex) -> Result<SocketAddr, Arc<io::Error>> {
        self.places[server.as_usize()].current()
    }

    /// Resolves a silent server's name again in the background, unless it was looked up recently.
    pub fn look_again(&self, server: ServerIndex) {
        drop(self.places[server.as_usize()].look_up());
    }
}

impl AddressSlot {
    /// A host name starts out unresolved.
    fn new(name: &ServerName, resolver: &Resolver) -> Self {
        if let Some(ip) = name.ip() {
            return Self::Fixed(SocketAddr::new(ip, name.port()));
        }
        let found = Err(Arc::new(no_address(name, "the resolver has not answered yet")));
        let state = Mutex::new(State { found, is_looked_up: false, again_at: Instant::now() });
        Self::Named(Arc::new(Named { name: name.clone(), resolver: resolver.clone(), state }))
    }

    fn current(&self) -> Result<SocketAddr, Arc<io::Error>> {
        match self {
            Self::Fixed(address) => Ok(*address),
            Self::Named(named) => lock(&named.state).found.clone(),
        }
    }

    /// Starts a lookup if one is due. The receiver completes when the lookup ends.
    fn look_up(&self) -> Option<oneshot::Receiver<()>> {
        let Self::Named(named) = self else { return None };
        let now = Instant::now();
        let mut state = lock(&named.state);
        if state.is_looked_up || now < state.again_at {
            return None;
        }
        (state.is_looked_up, state.again_at) = (true, now + PAUSE);
        drop(state);
        let (ending, ended) = oneshot::channel();
        let in_thread = named.clone();
        // Not Tokio's blocking pool, which would delay the program's exit.
        let started = thread::Builder::new().name("dkvs-resolver".into()).spawn(move || {
            in_thread.learn((in_thread.resolver)(&in_thread.name));
            // The caller may have stopped waiting.
            let _ = ending.send(());
        });
        if let Err(error) = started {
            named.learn(Err(error));
        }
        Some(ended)
    }
}

impl Named {
    /// Records the result of a lookup.
    fn learn(&self, found: io::Result<SocketAddr>) {
        let mut state = lock(&self.state);
        state.is_looked_up = false;
        match (found, &state.found) {
            (Ok(address), before) => {
                if let Ok(before) = before
                    && *before != address
                {
                    tracing::info!(server = %self.name, %before, %address, "a server has a new address");
                }
                state.found = Ok(address);
            }
            (Err(_), Ok(_)) => {}
            (Err(error), Err(_)) => state.found = Err(Arc::new(no_address(&self.name, &error.to_string()))),
        }
    }
}

fn no_address(name: &ServerName, reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("no address for {}: {reason}", name.host()))
}

fn system_resolver(name: &ServerName) -> io::Result<SocketAddr> {
    preferred((&*name.host().to_string(), name.port()).to_socket_addrs()?)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use dkvs_core::ring::servers::parse;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_resolver_that_hangs_holds_up_neither_the_start_nor_other_names() {
        let servers = parse("192.0.2.1 1 1\nfast.test 2 1\nslow.test 3 1\n", "test").unwrap();
        let [fixed, fast, slow] = servers.indices().collect::<Vec<_>>()[..] else { panic!("three servers") };
        let (answer, answers) = mpsc::channel::<()>();
        let answers = Mutex::new(answers);
        let resolver = move |name: &ServerName| {
            if name.port() == 3 {
                lock(&answers).recv().map_err(io::Error::other)?;
            }
            Ok(SocketAddr::from(([127, 0, 0, 1], name.port())))
        };
        let addresses = Addresses::look_up_with(&servers, Arc::new(resolver)).await;
        let shown = |server| addresses.current(server).map_err(|error| error.to_string());
        assert_eq!(shown(fixed), Ok("192.0.2.1:1".parse().unwrap()));
        assert_eq!(shown(slow), Err("no address for slow.test: the resolver has not answered yet".into()));
        answer.send(()).unwrap();
        while shown(slow).is_err() || shown(fast).is_err() {
            thread::yield_now();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_stays_until_another_one_is_found() {
        let servers = parse("a.test 1 1\n", "test").unwrap();
        let found = Arc::new(Mutex::new(Some(1)));
        let in_resolver = found.clone();
        let resolver = move |_: &ServerName| {
            let last = lock(&in_resolver).ok_or(io::ErrorKind::NotFound)?;
            Ok(SocketAddr::from(([127, 0, 0, last], 1)))
        };
        let addresses = Addresses::look_up_with(&servers, Arc::new(resolver)).await;
        let place = &addresses.places[0];
        while place.current().is_err() {
            thread::yield_now();
        }
        for (now, shown) in [(None, 1), (Some(2), 2), (Some(3), 3)] {
            *lock(&found) = now;
            assert!(place.look_up().is_none(), "it was looked up a moment ago");
            tokio::time::advance(PAUSE).await;
            place.look_up().unwrap().await.unwrap();
            assert_eq!(place.current().unwrap(), SocketAddr::from(([127, 0, 0, shown], 1)));
        }
    }

    #[tokio::test]
    async fn known_servers_keep_their_addresses_when_others_come_and_go() {
        let list = |text| parse(text, "test").unwrap();
        let before = list("a.test 1 1\n192.0.2.1 1 1\n");
        let resolver = |name: &ServerName| Ok(SocketAddr::from(([127, 0, 0, 1], name.port())));
        let addresses = Addresses { resolver: Arc::new(resolver), ..vec![place(7), place(8)].into() };
        let now = list("192.0.2.2 5 1\na.test 1 1\nb.test 6 1\n");
        let followed = addresses.follow(&before, &now);
        while followed.places.iter().any(|place| place.current().is_err()) {
            thread::yield_now();
        }
        let found: Vec<_> = now.indices().map(|server| followed.current(server).unwrap()).collect();
        assert_eq!(found, ["192.0.2.2:5".parse().unwrap(), place(8), place(6)]);
    }

    fn place(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }
}
