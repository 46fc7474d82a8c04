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
//! A name is looked up again only when its server is silent. Meanwhile a server corrects its peers' addresses from its
//! traffic with them ([`Addresses::note_found_at`], [`Addresses::note_address_taken`]).

mod host_name;

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fmt, io};

use dkvs_core::ring::servers::{ServerEntry, ServerIndex, ServerList, ServerName};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use self::host_name::HostName;
use crate::port::preferred;

/// Finds the address of a server, and may block.
pub type Resolver = Arc<dyn Fn(&ServerName) -> io::Result<SocketAddr> + Send + Sync>;

/// How long startup waits for the first lookups. Resolvers retry a lost query after 5 s, so more would rarely help.
const FIRST_MAX: Duration = Duration::from_secs(2);

/// The current addresses of a ring's servers, in the ring's order. Clones share them.
#[derive(Clone)]
pub struct Addresses {
    slots: Arc<[AddressSlot]>,
    /// The resolver and the known names, kept for servers that join later.
    names: Arc<Names>,
    /// The addresses of this process's servers, which override what their names resolve to.
    own: Arc<[(ServerName, SocketAddr)]>,
}

#[derive(Clone)]
enum AddressSlot {
    Fixed(SocketAddr),
    Named(Arc<HostName>),
}

/// The host names in use. All lists that are derived from the same list share them.
struct Names {
    resolver: Resolver,
    known: Mutex<BTreeMap<ServerName, Weak<HostName>>>,
}

/// Fixed addresses, for servers whose names are not meant to be resolved.
impl From<Vec<SocketAddr>> for Addresses {
    fn from(addresses: Vec<SocketAddr>) -> Self {
        let slots = addresses.into_iter().map(AddressSlot::Fixed).collect();
        Self { slots, ..Self::none(Arc::new(system_resolver)) }
    }
}

impl fmt::Debug for Addresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.slots.iter().map(AddressSlot::current)).finish()
    }
}

impl Addresses {
    /// Resolves all names concurrently with the OS resolver. Returns within two seconds; slower lookups finish in the
    /// background.
    pub async fn look_up(servers: &ServerList) -> Self {
        Self::look_up_with(servers, Arc::new(system_resolver)).await
    }

    /// Like [`Addresses::look_up`], but with another resolver.
    pub async fn look_up_with(servers: &ServerList, resolver: Resolver) -> Self {
        let now = Instant::now();
        let none = Self::none(resolver);
        let slots: Arc<[AddressSlot]> = servers.iter().map(|entry| none.slot(&entry.name)).collect();
        let lookups: Vec<_> = slots.iter().filter_map(AddressSlot::look_up).collect();
        for ended in lookups {
            let _ = timeout_at(now + FIRST_MAX, ended).await;
        }
        Self { slots, ..none }
    }

    /// The addresses of `servers`, except that each server in `detours` is reached at the address given there.
    #[must_use]
    pub fn with_detours(servers: &ServerList, detours: &[(ServerName, SocketAddr)]) -> Self {
        Self { own: detours.into(), ..Self::none(Arc::new(system_resolver)) }.shared(servers, &[])
    }

    /// The addresses for a client in this server's process. It shares what the server learns about host names, and
    /// finds the `own` servers of the process where they listen.
    #[must_use]
    pub fn shared(&self, servers: &ServerList, own: &[(ServerName, SocketAddr)]) -> Self {
        let own = own.iter().filter(|(name, _)| name.ip().is_none()).chain(&*self.own).cloned().collect();
        let shared = Self { own, ..self.clone() };
        Self { slots: servers.iter().map(|entry| shared.resolving(&entry.name)).collect(), ..shared }
    }

    /// The address of a server with a host name that was given to [`Addresses::shared`].
    #[must_use]
    pub fn own(&self, server: &ServerName) -> Option<SocketAddr> {
        self.own.iter().find(|(name, _)| name == server).map(|(_, address)| *address)
    }

    /// Applies a membership change from `before`, which `self` must match, to `now`. Servers in both lists keep their
    /// addresses. New names are resolved in the background.
    #[must_use]
    pub fn follow(&self, before: &ServerList, now: &ServerList) -> Self {
        let slot_of = |ServerEntry { name, .. }: &ServerEntry| match before.position(name) {
            Some(known) => self.slots[known.as_usize()].clone(),
            None => self.resolving(name),
        };
        Self { slots: now.iter().map(slot_of).collect(), ..self.clone() }
    }

    /// How many servers there are.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "a ring is never empty")]
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// The last known address of a server.
    ///
    /// # Errors
    /// The reason why its name has no address yet.
    pub fn current(&self, server: ServerIndex) -> Result<SocketAddr, Arc<io::Error>> {
        self.slots[server.as_usize()].current()
    }

    /// Resolves a silent server's name again in the background, unless it was looked up recently.
    pub fn look_again(&self, server: ServerIndex) {
        drop(self.slots[server.as_usize()].look_up());
    }

    /// Records that a server with a host name has proved to be at this address. It is reached there from now on.
    pub fn note_found_at(&self, server: ServerIndex, address: SocketAddr) {
        if let Some(name) = &self.host_name(server) {
            name.note_found_at(address);
        }
    }

    /// Records that another server has answered at this address. A server with a host name then has no address, until
    /// its name resolves differently, or it [is found](Addresses::note_found_at).
    pub fn note_address_taken(&self, server: ServerIndex, address: SocketAddr) {
        if let Some(name) = &self.host_name(server) {
            name.note_address_taken(address);
        }
    }

    /// The address that a server's name resolves to, if it is considered stale. The caller should retry it now and
    /// then.
    #[must_use]
    pub fn stale_address(&self, server: ServerIndex) -> Option<SocketAddr> {
        self.host_name(server)?.stale_address()
    }

    fn none(resolver: Resolver) -> Self {
        let names = Arc::new(Names { resolver, known: Mutex::default() });
        Self { slots: Arc::default(), names, own: Arc::default() }
    }

    fn host_name(&self, server: ServerIndex) -> Option<&HostName> {
        if let AddressSlot::Named(name) = &self.slots[server.as_usize()] { Some(name) } else { None }
    }

    fn slot(&self, name: &ServerName) -> AddressSlot {
        let fixed = self.own(name).or_else(|| Some(SocketAddr::new(name.ip()?, name.port())));
        fixed.map_or_else(|| AddressSlot::Named(self.names.get(name)), AddressSlot::Fixed)
    }

    /// A slot whose name is looked up in the background.
    fn resolving(&self, name: &ServerName) -> AddressSlot {
        let slot = self.slot(name);
        drop(slot.look_up());
        slot
    }
}

impl Names {
    fn get(&self, name: &ServerName) -> Arc<HostName> {
        let mut known = self.known.lock();
        known.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let new = HostName::new(name.clone(), self.resolver.clone());
            known.retain(|_, other| other.strong_count() > 0);
            known.insert(name.clone(), Arc::downgrade(&new));
            new
        })
    }
}

impl AddressSlot {
    fn current(&self) -> Result<SocketAddr, Arc<io::Error>> {
        match self {
            Self::Fixed(address) => Ok(*address),
            Self::Named(name) => name.current(),
        }
    }

    fn look_up(&self) -> Option<oneshot::Receiver<()>> {
        if let Self::Named(name) = self { name.look_up() } else { None }
    }
}

fn system_resolver(name: &ServerName) -> io::Result<SocketAddr> {
    preferred((&*name.host().to_string(), name.port()).to_socket_addrs()?)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;

    use dkvs_core::ring::servers::parse;

    use super::host_name::PAUSE;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_resolver_that_hangs_holds_up_neither_the_start_nor_other_names() {
        let servers = parse("192.0.2.1 1 1\nfast.test 2 1\nslow.test 3 1\n", "test").unwrap();
        let [fixed, fast, slow] = servers.indices().collect::<Vec<_>>()[..] else { panic!("three servers") };
        let (answer, answers) = mpsc::channel::<()>();
        let answers = Mutex::new(answers);
        let resolver = move |name: &ServerName| {
            if name.port() == 3 {
                answers.lock().recv().map_err(io::Error::other)?;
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
            let last = in_resolver.lock().ok_or(io::ErrorKind::NotFound)?;
            Ok(SocketAddr::from(([127, 0, 0, last], 1)))
        };
        let addresses = Addresses::look_up_with(&servers, Arc::new(resolver)).await;
        let slot = &addresses.slots[0];
        while slot.current().is_err() {
            thread::yield_now();
        }
        for (now, shown) in [(None, 1), (Some(2), 2), (Some(3), 3)] {
            *found.lock() = now;
            assert!(slot.look_up().is_none(), "it was looked up a moment ago");
            tokio::time::advance(PAUSE).await;
            slot.look_up().unwrap().await.unwrap();
            assert_eq!(slot.current().unwrap(), SocketAddr::from(([127, 0, 0, shown], 1)));
        }
    }

    #[tokio::test]
    async fn known_servers_keep_their_addresses_when_others_come_and_go() {
        let list = |text| parse(text, "test").unwrap();
        let before = list("a.test 1 1\n192.0.2.1 1 1\n");
        let resolver = |name: &ServerName| Ok(SocketAddr::from(([127, 0, 0, 1], name.port())));
        let addresses = Addresses {
            slots: [address(7), address(8)].map(AddressSlot::Fixed).into(),
            ..Addresses::none(Arc::new(resolver))
        };
        let now = list("192.0.2.2 5 1\na.test 1 1\nb.test 6 1\n");
        let followed = addresses.follow(&before, &now);
        while followed.slots.iter().any(|slot| slot.current().is_err()) {
            thread::yield_now();
        }
        let found: Vec<_> = now.indices().map(|server| followed.current(server).unwrap()).collect();
        assert_eq!(found, ["192.0.2.2:5".parse().unwrap(), address(8), address(6)]);
    }

    #[tokio::test]
    async fn a_front_end_shares_where_its_server_has_found_a_peer() {
        let servers = parse("own.test 1 1\npeer.test 2 1\n", "test").unwrap();
        let [own, peer] = servers.indices().collect::<Vec<_>>()[..] else { panic!("two servers") };
        let resolver = |name: &ServerName| Ok(address(name.port()));
        let server = Addresses::look_up_with(&servers, Arc::new(resolver)).await;
        let front_end = server.shared(&servers, &[(servers[own].name.clone(), address(9))]);
        while server.current(peer).is_err() {
            thread::yield_now();
        }
        let found = || (front_end.current(peer).ok(), server.stale_address(peer));
        assert_eq!(front_end.current(own).unwrap(), address(9));
        server.note_address_taken(peer, address(2));
        assert_eq!(found(), (None, Some(address(2))));
        server.note_found_at(peer, address(3));
        server.note_address_taken(peer, address(2));
        assert_eq!(found(), (Some(address(3)), Some(address(2))), "a late refusal is of the old address");
        server.note_found_at(peer, address(2));
        assert_eq!(found(), (Some(address(2)), None));
    }

    fn address(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }
}
