//! An in-memory network in which a test controls each link. An idle link costs nothing. A *link* is the path between
//! two addresses. A *far* link models the way to another datacenter.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dkvs_net::Socket;
use futures::StreamExt;
use tokio::io::{AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::io::{InspectWriter, ReaderStream};

const LATENCY: Duration = Duration::from_millis(1);

/// The buffer of a connection, in bytes.
const STREAM_LEN: usize = 1 << 16;

/// The most writes that a far connection has in flight.
const CHUNKS_MAX: usize = 1 << 10;

/// A connection passes a bottleneck in pieces of this length.
const SEGMENT_LEN: usize = 4 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    Whole,
    Cut,
    /// A firewall drops new connections.
    NoTcp,
    /// Datagrams that are sent from now on have this latency.
    Slow(Duration),
    /// Like `Slow`, but TCP connections that open from now on have the latency too, and stall while the link is cut.
    /// All bytes count as [far](Network::far_bytes).
    Far(Duration),
}

#[derive(Debug, Default)]
pub struct Network {
    inboxes: Mutex<BTreeMap<SocketAddr, Arc<Inbox>>>,
    links: Mutex<BTreeMap<(SocketAddr, SocketAddr), Link>>,
    /// How often each address has sent datagrams.
    sends: Mutex<BTreeMap<SocketAddr, usize>>,
    sent: Arc<Mutex<Sent>>,
    far_bytes: AtomicUsize,
    link_changes: Notify,
    bottleneck: Mutex<Option<Bottleneck>>,
    /// Admits connections to the bottleneck one at a time, in each direction.
    entry_locks: [tokio::sync::Mutex<()>; 2],
}

/// One wire that all far links share.
#[derive(Debug)]
struct Bottleneck {
    bytes_per_s: u32,
    queue: Duration,
    /// When the queue will be empty, for each direction: towards lower addresses, and towards higher ones.
    idle_at: [Instant; 2],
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

    /// Sets both directions of a link. Open TCP connections are unaffected, unless they are [far](Link::Far).
    pub fn set(&self, a: SocketAddr, b: SocketAddr, link: Link) {
        lock(&self.links).extend([((a, b), link), ((b, a), link)]);
        self.link_changes.notify_waiters();
    }

    /// Routes all far links through one bottleneck with this bandwidth in each direction. A datagram is lost if it
    /// would wait for longer than `queue`. Connections queue for the bottleneck, and lose nothing.
    pub fn narrow(&self, bytes_per_s: u32, queue: Duration) {
        *lock(&self.bottleneck) = Some(Bottleneck { bytes_per_s, queue, idle_at: [Instant::now(); 2] });
    }

    pub fn sends(&self, from: SocketAddr) -> usize {
        lock(&self.sends).get(&from).copied().unwrap_or(0)
    }

    pub fn sent(&self) -> Sent {
        *lock(&self.sent)
    }

    /// The bytes that have crossed far links so far.
    pub fn far_bytes(&self) -> usize {
        self.far_bytes.load(Ordering::Relaxed)
    }

    fn link(&self, from: SocketAddr, to: SocketAddr) -> Link {
        lock(&self.links).get(&(from, to)).copied().unwrap_or(Link::Whole)
    }

    /// The two ends of a far connection.
    fn far_ends(
        self: &Arc<Self>,
        pair: (SocketAddr, SocketAddr),
        latency: Duration,
    ) -> (DuplexStream, DuplexStream) {
        let ((ours, near), (far, theirs)) = (duplex(STREAM_LEN), duplex(STREAM_LEN));
        let ((from_near, to_near), (from_far, to_far)) = (split(near), split(far));
        tokio::spawn(self.clone().carry(pair, latency, from_near, to_far));
        tokio::spawn(self.clone().carry((pair.1, pair.0), latency, from_far, to_near));
        (ours, theirs)
    }

    async fn carry(
        self: Arc<Self>,
        (a, b): (SocketAddr, SocketAddr),
        latency: Duration,
        from: ReadHalf<DuplexStream>,
        mut to: WriteHalf<DuplexStream>,
    ) -> io::Result<()> {
        let (sent, mut under_way) = mpsc::channel(CHUNKS_MAX);
        let network = self.clone();
        tokio::spawn(async move {
            let mut chunks = ReaderStream::with_capacity(from, STREAM_LEN);
            while let Some(Ok(mut bytes)) = chunks.next().await {
                while !bytes.is_empty() {
                    let (segment, passed_at) = network.pass_segment(a, b, &mut bytes).await;
                    if sent.send((passed_at + latency, segment)).await.is_err() {
                        return;
                    }
                }
            }
        });
        while let Some((due, bytes)) = under_way.recv().await {
            sleep_until(due).await;
            while self.link(a, b) == Link::Cut {
                self.link_changes.notified().await;
            }
            self.far_bytes.fetch_add(bytes.len(), Ordering::Relaxed);
            to.write_all(&bytes).await?;
        }
        to.shutdown().await
    }

    /// Feeds a connection's next segment into the bottleneck. Returns the segment, and when it will have passed.
    async fn pass_segment(&self, from: SocketAddr, to: SocketAddr, bytes: &mut Bytes) -> (Bytes, Instant) {
        let _guard = self.entry_locks[usize::from(from < to)].lock().await;
        let len = bytes.len().min(SEGMENT_LEN);
        let queued = lock(&self.bottleneck).as_mut().map(|wire| (wire.enqueue(from, to, len), wire.queue));
        let Some((passed_at, queue)) = queued else { return (std::mem::take(bytes), Instant::now()) };
        // As with TCP's congestion control, the senders keep the queue from running empty or overflowing.
        sleep(passed_at.saturating_duration_since(Instant::now() + queue / 2)).await;
        (bytes.split_to(len), passed_at)
    }

    /// How long a datagram takes through the bottleneck. `None` if it is lost there.
    fn pass_datagram(&self, from: SocketAddr, to: SocketAddr, len: usize) -> Option<Duration> {
        let now = Instant::now();
        let Some(wire) = &mut *lock(&self.bottleneck) else { return Some(Duration::ZERO) };
        if wire.idle_at[usize::from(from < to)] > now + wire.queue {
            return None; // The queue is full.
        }
        Some(wire.enqueue(from, to, len) - now)
    }

    fn counted(&self, stream: DuplexStream) -> Stream {
        let sent = self.sent.clone();
        InspectWriter::new(stream, Box::new(move |bytes| lock(&sent).add(bytes)))
    }

    fn way(&self, from: SocketAddr, to: SocketAddr) -> io::Result<(Arc<Inbox>, Duration)> {
        let latency = match self.link(from, to) {
            Link::Whole | Link::NoTcp => Some(LATENCY),
            Link::Slow(latency) | Link::Far(latency) => Some(latency),
            Link::Cut => None,
        };
        let inbox = lock(&self.inboxes).get(&to).cloned();
        inbox.zip(latency).ok_or(io::ErrorKind::HostUnreachable.into())
    }
}

impl Bottleneck {
    /// Queues `len` bytes, and returns when they will have passed.
    fn enqueue(&mut self, from: SocketAddr, to: SocketAddr, len: usize) -> Instant {
        let idle_at = &mut self.idle_at[usize::from(from < to)];
        let time = Duration::from_secs_f64(len as f64 / f64::from(self.bytes_per_s));
        *idle_at = Instant::now().max(*idle_at) + time;
        *idle_at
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
        let (inbox, mut latency) = self.network.way(self.address, to)?;
        if let Link::Far(_) = self.network.link(self.address, to) {
            let Some(queued) = self.network.pass_datagram(self.address, to, bytes.len()) else {
                return Ok(());
            };
            latency += queued;
            self.network.far_bytes.fetch_add(bytes.len(), Ordering::Relaxed);
        }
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
        let (ours, theirs) = match self.network.link(self.address, to) {
            Link::NoTcp => std::future::pending().await,
            Link::Far(latency) => {
                sleep(2 * latency).await;
                self.network.far_ends((self.address, to), latency)
            }
            Link::Whole | Link::Cut | Link::Slow(_) => duplex(STREAM_LEN),
        };
        let (inbox, _) = self.network.way(self.address, to)?;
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
