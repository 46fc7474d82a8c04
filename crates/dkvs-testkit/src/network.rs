//! An in-memory network in which a test controls each link. An idle link costs nothing.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dkvs_net::Socket;
use tokio::io::{DuplexStream, duplex};
use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::io::InspectWriter;

const LATENCY: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    Whole,
    Cut,
    /// A firewall drops new connections.
    NoTcp,
    /// Datagrams that leave now take this long.
    Slow(Duration),
}

#[derive(Debug, Default)]
pub struct Network {
    inboxes: Mutex<BTreeMap<SocketAddr, Arc<Inbox>>>,
    links: Mutex<BTreeMap<(SocketAddr, SocketAddr), Link>>,
    /// How often each address has sent datagrams.
    sends: Mutex<BTreeMap<SocketAddr, usize>>,
    sent: Arc<Mutex<Sent>>,
}

/// All traffic so far. A message is a datagram, a new TCP connection, or a write to one.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sent {
    pub messages: usize,
    pub bytes: usize,
}

type Stream = InspectWriter<DuplexStream, Box<dyn FnMut(&[u8]) + Send + Sync>>;

impl Sent {
    fn add(&mut self, message: &[u8]) {
        self.messages += 1;
        self.bytes += message.len();
    }
}

#[derive(Debug, Default)]
struct Inbox {
    datagrams: Mutex<VecDeque<(SocketAddr, Vec<u8>)>>,
    streams: Mutex<VecDeque<(DuplexStream, SocketAddr)>>,
    news: Notify,
}

#[derive(Debug)]
pub struct Port {
    network: Arc<Network>,
    address: SocketAddr,
    inbox: Arc<Inbox>,
}

impl Network {
    /// Binds an address, replacing any earlier port on it.
    pub fn port(self: &Arc<Self>, address: SocketAddr) -> Port {
        let inbox = Arc::<Inbox>::default();
        lock(&self.inboxes).insert(address, inbox.clone());
        Port { network: self.clone(), address, inbox }
    }

    /// Sets both directions of a link. Open TCP connections are unaffected.
    pub fn set(&self, a: SocketAddr, b: SocketAddr, link: Link) {
        lock(&self.links).extend([((a, b), link), ((b, a), link)]);
    }

    pub fn sends(&self, from: SocketAddr) -> usize {
        lock(&self.sends).get(&from).copied().unwrap_or(0)
    }

    pub fn sent(&self) -> Sent {
        *lock(&self.sent)
    }

    fn counted(&self, stream: DuplexStream) -> Stream {
        let sent = self.sent.clone();
        InspectWriter::new(stream, Box::new(move |bytes| lock(&sent).add(bytes)))
    }

    fn way(&self, from: SocketAddr, to: SocketAddr) -> io::Result<(Arc<Inbox>, Duration)> {
        let latency = match lock(&self.links).get(&(from, to)) {
            None | Some(Link::Whole | Link::NoTcp) => Some(LATENCY),
            Some(Link::Slow(latency)) => Some(*latency),
            Some(Link::Cut) => None,
        };
        let inbox = lock(&self.inboxes).get(&to).cloned();
        inbox.zip(latency).ok_or(io::ErrorKind::HostUnreachable.into())
    }
}

impl Socket for Port {
    type Stream = Stream;

    fn local_addr(&self) -> SocketAddr {
        self.address
    }

    fn send(&self, to: SocketAddr, bytes: &[u8], segment_len: usize) -> io::Result<()> {
        *lock(&self.network.sends).entry(self.address).or_default() += 1;
        bytes.chunks(segment_len).for_each(|datagram| lock(&self.network.sent).add(datagram));
        let (inbox, latency) = self.network.way(self.address, to)?;
        let datagrams: Vec<_> =
            bytes.chunks(segment_len).map(|bytes| (self.address, bytes.to_vec())).collect();
        tokio::spawn(async move {
            sleep(latency).await;
            lock(&inbox.datagrams).extend(datagrams);
            inbox.news.notify_waiters();
        });
        Ok(())
    }

    async fn readable(&self) -> io::Result<()> {
        while lock(&self.inbox.datagrams).is_empty() {
            self.inbox.news.notified().await;
        }
        Ok(())
    }

    fn try_recv(&self, each: &mut dyn FnMut(SocketAddr, &mut [u8])) -> io::Result<()> {
        let (from, mut datagram) =
            lock(&self.inbox.datagrams).pop_front().ok_or(io::ErrorKind::WouldBlock)?;
        each(from, &mut datagram);
        Ok(())
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<Stream> {
        lock(&self.network.sent).add(&[]);
        if lock(&self.network.links).get(&(self.address, to)) == Some(&Link::NoTcp) {
            std::future::pending::<()>().await;
        }
        let ((inbox, _), (ours, theirs)) = (self.network.way(self.address, to)?, duplex(1 << 16));
        lock(&inbox.streams).push_back((theirs, self.address));
        inbox.news.notify_waiters();
        Ok(self.network.counted(ours))
    }

    async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        loop {
            if let Some((stream, from)) = lock(&self.inbox.streams).pop_front() {
                return Ok((self.network.counted(stream), from));
            }
            self.inbox.news.notified().await;
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
