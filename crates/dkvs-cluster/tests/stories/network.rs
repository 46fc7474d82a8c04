//! An in-memory network in which a story controls each link.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dkvs_net::Socket;
use tokio::io::{DuplexStream, duplex};
use tokio::sync::Notify;
use tokio::time::sleep;

const LATENCY: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Link {
    Whole,
    Cut,
    /// A firewall drops new connections.
    NoTcp,
    /// Datagrams that leave now take this long.
    Slow(Duration),
}

#[derive(Default)]
pub(crate) struct Network {
    inboxes: Mutex<BTreeMap<SocketAddr, Arc<Inbox>>>,
    links: Mutex<BTreeMap<(SocketAddr, SocketAddr), Link>>,
    /// How often each address has sent datagrams.
    sends: Mutex<BTreeMap<SocketAddr, usize>>,
}

#[derive(Default)]
struct Inbox {
    datagrams: Mutex<VecDeque<(SocketAddr, Vec<u8>)>>,
    streams: Mutex<VecDeque<(DuplexStream, SocketAddr)>>,
    news: Notify,
}

pub(crate) struct Port {
    network: Arc<Network>,
    address: SocketAddr,
    inbox: Arc<Inbox>,
}

impl Network {
    /// Binds an address, replacing any earlier port on it.
    pub(crate) fn port(self: &Arc<Self>, address: SocketAddr) -> Port {
        let inbox = Arc::<Inbox>::default();
        self.inboxes.lock().unwrap().insert(address, inbox.clone());
        Port { network: self.clone(), address, inbox }
    }

    /// Sets both directions of a link. Open TCP connections are unaffected.
    pub(crate) fn set(&self, a: SocketAddr, b: SocketAddr, link: Link) {
        self.links.lock().unwrap().extend([((a, b), link), ((b, a), link)]);
    }

    pub(crate) fn sends(&self, from: SocketAddr) -> usize {
        self.sends.lock().unwrap().get(&from).copied().unwrap_or(0)
    }

    fn way(&self, from: SocketAddr, to: SocketAddr) -> io::Result<(Arc<Inbox>, Duration)> {
        let latency = match self.links.lock().unwrap().get(&(from, to)) {
            None | Some(Link::Whole | Link::NoTcp) => Some(LATENCY),
            Some(Link::Slow(latency)) => Some(*latency),
            Some(Link::Cut) => None,
        };
        let inbox = self.inboxes.lock().unwrap().get(&to).cloned();
        inbox.zip(latency).ok_or(io::ErrorKind::HostUnreachable.into())
    }
}

impl Socket for Port {
    type Stream = DuplexStream;

    fn local_addr(&self) -> SocketAddr {
        self.address
    }

    fn send(&self, to: SocketAddr, bytes: &[u8], segment_len: usize) -> io::Result<()> {
        *self.network.sends.lock().unwrap().entry(self.address).or_default() += 1;
        let (inbox, latency) = self.network.way(self.address, to)?;
        let datagrams: Vec<_> =
            bytes.chunks(segment_len).map(|bytes| (self.address, bytes.to_vec())).collect();
        tokio::spawn(async move {
            sleep(latency).await;
            inbox.datagrams.lock().unwrap().extend(datagrams);
            inbox.news.notify_waiters();
        });
        Ok(())
    }

    async fn readable(&self) -> io::Result<()> {
        while self.inbox.datagrams.lock().unwrap().is_empty() {
            self.inbox.news.notified().await;
        }
        Ok(())
    }

    fn try_recv(&self, each: &mut dyn FnMut(SocketAddr, &mut [u8])) -> io::Result<()> {
        let (from, mut datagram) =
            self.inbox.datagrams.lock().unwrap().pop_front().ok_or(io::ErrorKind::WouldBlock)?;
        each(from, &mut datagram);
        Ok(())
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<DuplexStream> {
        if self.network.links.lock().unwrap().get(&(self.address, to)) == Some(&Link::NoTcp) {
            std::future::pending::<()>().await;
        }
        let ((inbox, _), (ours, theirs)) = (self.network.way(self.address, to)?, duplex(1 << 16));
        inbox.streams.lock().unwrap().push_back((theirs, self.address));
        inbox.news.notify_waiters();
        Ok(ours)
    }

    async fn accept(&self) -> io::Result<(DuplexStream, SocketAddr)> {
        loop {
            if let Some(accepted) = self.inbox.streams.lock().unwrap().pop_front() {
                return Ok(accepted);
            }
            self.inbox.news.notified().await;
        }
    }
}
