//! The real [`Socket`]: a UDP socket and a TCP listener on one port number.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use parking_lot::Mutex;
use quinn_udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSocketState};
use socket2::{Domain, Protocol, SockRef, TcpKeepalive, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::{TcpListener, TcpStream};

use crate::socket::{EachDatagram, Socket};

/// Socket buffer size requested for each direction: enough for a burst of a few thousand datagrams. The kernel caps it.
const KERNEL_BUFFER_LEN: usize = 4 << 20;

/// Receive buffers per system call. With receive offload (GRO), each holds a batch of consecutive datagrams from one
/// sender.
const BUFFERS: usize = 8;
const BUFFER_LEN: usize = 64 * 1024;

/// Attempts to find a port number that is free for both UDP and TCP.
const PORT_TRIES: usize = 64;

/// Detects dead peers, so that no request is sent on a dead pooled connection.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(15)).with_interval(Duration::from_secs(5));

/// A UDP socket and, on a server, a TCP listener with the same address.
pub struct Port {
    /// Registered for read readiness only. Tokio's `UdpSocket` also registers for write readiness, which the kernel
    /// signals after every datagram sent. That would cost a wakeup per message, and sends never wait here.
    udp: AsyncFd<std::net::UdpSocket>,
    state: UdpSocketState,
    listener: Option<TcpListener>,
    local_addr: SocketAddr,
    received: Mutex<Received>,
}

/// Batches of datagrams received from the kernel. Each call of [`Socket::try_recv`] delivers one batch.
struct Received {
    buffers: Vec<u8>,
    metas: [RecvMeta; BUFFERS],
    /// The buffers not yet delivered.
    left: std::ops::Range<usize>,
}

impl std::fmt::Debug for Port {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Port({})", self.local_addr)
    }
}

/// A port that is bound but not yet registered with a runtime, so it can move to another thread.
#[derive(Debug)]
pub struct Bound {
    udp: std::net::UdpSocket,
    listener: std::net::TcpListener,
    local_addr: SocketAddr,
}

impl Bound {
    /// Binds UDP and TCP to one address. With port 0, finds a port that is free for both.
    ///
    /// # Errors
    /// Any error from binding; most often the address is in use.
    pub fn new(address: SocketAddr) -> io::Result<Self> {
        let mut tries = if address.port() == 0 { PORT_TRIES } else { 1 };
        loop {
            tries -= 1;
            let udp = bind_udp(address)?;
            let local_addr = udp.local_addr()?;
            match bind_tcp(local_addr) {
                Ok(listener) => return Ok(Self { udp, listener, local_addr }),
                Err(error) if tries == 0 => return Err(error),
                Err(_) => {}
            }
        }
    }

    /// The bound address.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Registers the port with the current runtime.
    ///
    /// # Errors
    /// When the runtime cannot register the sockets.
    pub fn open(self) -> io::Result<Port> {
        Port::new(self.udp, Some(TcpListener::from_std(self.listener)?))
    }
}

impl Port {
    /// Binds UDP and TCP to one address, on the current runtime; see [`Bound::new`].
    ///
    /// # Errors
    /// Fails like [`Bound::new`].
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        Bound::new(address)?.open()
    }

    /// A client-only port, in an address family that reaches all of `peers`.
    ///
    /// # Errors
    /// Any error from binding.
    pub fn for_calls(peers: &[SocketAddr]) -> io::Result<Self> {
        let any_v4 = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let udp = if peers.iter().all(SocketAddr::is_ipv4) {
            bind_udp(any_v4)
        } else {
            // A machine without IPv6 still reaches the peers with IPv4.
            bind_udp(SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0))).or_else(|_| bind_udp(any_v4))
        };
        Self::new(udp?, None)
    }

    fn new(udp: std::net::UdpSocket, listener: Option<TcpListener>) -> io::Result<Self> {
        let local_addr = udp.local_addr()?;
        let state = UdpSocketState::new((&udp).into())?;
        #[cfg(target_os = "linux")]
        discover_path_mtu(&udp, local_addr);
        #[expect(
            deprecated,
            reason = "it is unsound for types that change their descriptor; this one keeps it"
        )]
        let udp = AsyncFd::with_interest(udp, Interest::READABLE)?;
        let received = Received {
            buffers: vec![0; BUFFERS * BUFFER_LEN],
            metas: [RecvMeta::default(); BUFFERS],
            left: 0..0,
        };
        Ok(Self { udp, state, listener, local_addr, received: Mutex::new(received) })
    }

    fn serves_all_addresses(&self) -> bool {
        self.listener.is_some() && self.local_addr.ip().is_unspecified()
    }

    /// An IPv6 socket reaches IPv4 peers by their IPv4-mapped addresses.
    fn in_our_family(&self, to: SocketAddr) -> SocketAddr {
        match to.ip() {
            IpAddr::V4(v4) if self.local_addr.is_ipv6() => {
                SocketAddr::new(v4.to_ipv6_mapped().into(), to.port())
            }
            IpAddr::V4(_) | IpAddr::V6(_) => to,
        }
    }

    /// Fills the receive buffers with one system call.
    fn fill(&self, Received { buffers, metas, left }: &mut Received) -> io::Result<()> {
        let mut received = 0;
        let asked = self.udp.try_io(Interest::READABLE, |socket| {
            let mut chunks = buffers.chunks_exact_mut(BUFFER_LEN);
            let mut slices: [IoSliceMut<'_>; BUFFERS] =
                std::array::from_fn(|_| IoSliceMut::new(chunks.next().unwrap_or_default()));
            received = self.state.recv(socket.into(), &mut slices, metas)?;
            // A short batch means that the socket is drained. `WouldBlock` reports that to Tokio without another system
            // call. Reporting it in a second `try_io` could clear the readiness of a datagram that arrived in between.
            if received < BUFFERS.min(BATCH_SIZE) { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
        });
        *left = 0..received;
        if received == 0 { asked } else { Ok(()) }
    }
}

/// Makes the kernel refuse datagrams above the path MTU that routers report. `quinn_udp` has it ignore those reports,
/// because QUIC sends its own probes.
#[cfg(target_os = "linux")]
fn discover_path_mtu(udp: &std::net::UdpSocket, local_addr: SocketAddr) {
    use rustix::net::sockopt::{self, Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery};
    // If this fails, the interface's MTU still applies.
    let _ = sockopt::set_ip_mtu_discover(udp, Ipv4PathMtuDiscovery::DO);
    if local_addr.is_ipv6() {
        let _ = sockopt::set_ipv6_mtu_discover(udp, Ipv6PathMtuDiscovery::DO);
    }
}

/// Whether the kernel can send from this address. A link-local one would need its interface too.
fn can_be_source(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(v4) => !v4.is_multicast() && !v4.is_broadcast(),
        IpAddr::V6(v6) => !v6.is_multicast() && !v6.is_unicast_link_local(),
    }
}

fn bind_udp(address: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let socket = socket2::Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.ip() == IpAddr::V6(Ipv6Addr::UNSPECIFIED) {
        socket.set_only_v6(false)?;
    }
    // A smaller buffer only means more retransmissions under bursts.
    let _ = socket.set_recv_buffer_size(KERNEL_BUFFER_LEN);
    let _ = socket.set_send_buffer_size(KERNEL_BUFFER_LEN);
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

fn bind_tcp(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    let socket = socket2::Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.ip() == IpAddr::V6(Ipv6Addr::UNSPECIFIED) {
        socket.set_only_v6(false)?;
    }
    // Connections in TIME_WAIT must not block a restart.
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(1_024)?;
    Ok(socket.into())
}

/// Turns on `TCP_NODELAY` and keepalives. That fails only on a connection that was reset, which its first use reports.
fn tuned(stream: TcpStream) -> TcpStream {
    let _ = stream.set_nodelay(true);
    let _ = SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE);
    stream
}

impl Socket for Port {
    type Stream = TcpStream;

    fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    fn send(&self, to: SocketAddr, bytes: &[u8], segment_len: usize) -> io::Result<()> {
        self.send_from(None, to, bytes, segment_len)
    }

    fn send_from(
        &self,
        local: Option<IpAddr>,
        to: SocketAddr,
        bytes: &[u8],
        segment_len: usize,
    ) -> io::Result<()> {
        let to = self.in_our_family(to);
        // Segmentation offload (GSO) where the kernel has it; otherwise one datagram per system call.
        let batch_len = segment_len * self.state.max_gso_segments().max(1);
        for batch in bytes.chunks(batch_len.max(1)) {
            let transmit = Transmit {
                destination: to,
                ecn: None,
                contents: batch,
                segment_size: (batch.len() > segment_len).then_some(segment_len),
                src_ip: local,
            };
            // The send bypasses Tokio, which would not try before it has seen the socket writable.
            self.state.try_send(self.udp.get_ref().into(), &transmit)?;
        }
        Ok(())
    }

    async fn readable(&self) -> io::Result<()> {
        if self.received.lock().left.is_empty() { self.udp.readable().await.map(drop) } else { Ok(()) }
    }

    fn try_recv(&self, each: &mut dyn FnMut(SocketAddr, &mut [u8])) -> io::Result<()> {
        self.try_recv_at(&mut |from, _, datagram| each(from, datagram))
    }

    fn try_recv_at(&self, each: &mut EachDatagram<'_>) -> io::Result<()> {
        let mut received = self.received.lock();
        if received.left.is_empty() {
            self.fill(&mut received)?;
        }
        let Received { buffers, metas, left } = &mut *received;
        let Some(at) = left.next() else { return Err(io::ErrorKind::WouldBlock.into()) };
        let meta = metas[at];
        let from = SocketAddr::new(meta.addr.ip().to_canonical(), meta.addr.port());
        let batch = &mut buffers[at * BUFFER_LEN..][..meta.len];
        let local = meta.dst_ip.filter(|ip| self.serves_all_addresses() && can_be_source(*ip));
        for datagram in batch.chunks_mut(meta.stride.max(1)) {
            each(from, local, datagram);
        }
        Ok(())
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<TcpStream> {
        TcpStream::connect(to).await.map(tuned)
    }

    async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let Some(listener) = &self.listener else { return std::future::pending().await };
        let (stream, from) = listener.accept().await?;
        Ok((tuned(stream), from))
    }
}

/// Resolves an IP address or a host name, preferring IPv4.
///
/// # Errors
/// When the name has no address.
pub async fn resolve(host: &str, port: u16) -> io::Result<SocketAddr> {
    preferred(tokio::net::lookup_host((host, port)).await?)
}

/// The first IPv4 address, or else the first address.
pub(crate) fn preferred(addresses: impl Iterator<Item = SocketAddr>) -> io::Result<SocketAddr> {
    addresses
        .min_by_key(SocketAddr::is_ipv6)
        .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no address"))
}
