//! The real [`Socket`]: a UDP socket and a TCP listener on one port number.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Mutex;
use std::time::Duration;

use quinn_udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSocketState};
use socket2::{Domain, Protocol, SockRef, TcpKeepalive, Type};
use tokio::net::{TcpListener, TcpStream};

use crate::lock;
use crate::socket::{EachDatagram, Socket};
use crate::udp::watched::Watched;

/// Kernel buffer asked for in each direction, in bytes: room for a burst of some thousand datagrams. The
/// kernel grants what its own limit allows.
const KERNEL_BUFFER_LEN: usize = 4 << 20;

/// Receive buffers filled by one system call, and the length of each: with receive offload, a buffer holds a
/// run of datagrams from one sender.
const BUFFERS: usize = 8;
const BUFFER_LEN: usize = 64 * 1024;

/// How often a free UDP port is looked for that is free in TCP too.
const PORT_TRIES: usize = 64;

/// Finds peers whose machines are gone, so that no request is sent on a dead connection that was kept.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(15)).with_interval(Duration::from_secs(5));

/// A UDP socket and, on a server, a TCP listener with the same address.
pub struct Port {
    udp: Watched,
    state: UdpSocketState,
    listener: Option<TcpListener>,
    local_addr: SocketAddr,
    received: Mutex<Received>,
}

/// Runs of datagrams that the kernel has handed over. Each call of [`Socket::try_recv`] passes one of them
/// on.
struct Received {
    buffers: Vec<u8>,
    metas: [RecvMeta; BUFFERS],
    /// The datagrams that have not been passed on.
    left: std::ops::Range<usize>,
}

impl std::fmt::Debug for Port {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Port({})", self.local_addr)
    }
}

/// A port that is bound and not in use yet. It can be moved to the thread that will use it.
#[derive(Debug)]
pub struct Bound {
    udp: std::net::UdpSocket,
    listener: std::net::TcpListener,
    local_addr: SocketAddr,
}

impl Bound {
    /// Binds both lanes to one address. With port 0, finds a port that is free in both.
    ///
    /// # Errors
    /// As the operating system has them; most often the address is in use.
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

    /// The address that was found.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// The port, for the current runtime.
    ///
    /// # Errors
    /// When the runtime does not take the sockets.
    pub fn open(self) -> io::Result<Port> {
        Port::new(self.udp, Some(TcpListener::from_std(self.listener)?))
    }
}

impl Port {
    /// Binds both lanes to one address, for the current runtime; see [`Bound::new`].
    ///
    /// # Errors
    /// As [`Bound::new`].
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        Bound::new(address)?.open()
    }

    /// A port for calling only, that can reach all of `peers`.
    ///
    /// # Errors
    /// As the operating system has them.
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
        let udp = Watched::new(udp)?;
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

    /// A socket of the IPv6 family reaches IPv4 addresses under their mapped form.
    fn in_our_family(&self, to: SocketAddr) -> SocketAddr {
        match to.ip() {
            IpAddr::V4(v4) if self.local_addr.is_ipv6() => {
                SocketAddr::new(v4.to_ipv6_mapped().into(), to.port())
            }
            IpAddr::V4(_) | IpAddr::V6(_) => to,
        }
    }

    /// Takes datagrams from the kernel, as many as there are buffers for.
    fn fill(&self, Received { buffers, metas, left }: &mut Received) -> io::Result<()> {
        let mut received = 0;
        let asked = self.udp.try_take(|socket| {
            let mut chunks = buffers.chunks_exact_mut(BUFFER_LEN);
            let mut slices: [IoSliceMut<'_>; BUFFERS] =
                std::array::from_fn(|_| IoSliceMut::new(chunks.next().unwrap_or_default()));
            received = self.state.recv(socket, &mut slices, metas)?;
            // A batch that is not full has emptied the socket. `WouldBlock` tells Tokio so, without a second
            // question to the kernel. A second `try_io` would be too late for it: that one could discard the
            // event of a datagram that has come in between.
            if received < BUFFERS.min(BATCH_SIZE) { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
        });
        *left = 0..received;
        if received == 0 { asked } else { Ok(()) }
    }
}

/// Has the kernel refuse datagrams above the MTU that a router has reported. `quinn_udp` makes it ignore such reports,
/// because QUIC sends probes of its own.
#[cfg(target_os = "linux")]
fn discover_path_mtu(udp: &std::net::UdpSocket, local_addr: SocketAddr) {
    use rustix::net::sockopt::{self, Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery};
    // Without the options, the MTU of the interface still counts.
    let _ = sockopt::set_ip_mtu_discover(udp, Ipv4PathMtuDiscovery::DO);
    if local_addr.is_ipv6() {
        let _ = sockopt::set_ipv6_mtu_discover(udp, Ipv6PathMtuDiscovery::DO);
    }
}

/// Whether the kernel sends from this address. A link-local one would need its interface too.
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
    // Connections of a server that has just stopped linger; they must not keep it from starting again.
    #[cfg(unix)]
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(1_024)?;
    Ok(socket.into())
}

/// Sets the options of a connection. That fails only if it was reset, which its first use reports.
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
        // Segmentation offload where the kernel has it; otherwise one datagram a call.
        let run_len = segment_len * self.state.max_gso_segments().max(1);
        for run in bytes.chunks(run_len.max(1)) {
            let transmit = Transmit {
                destination: to,
                ecn: None,
                contents: run,
                segment_size: (run.len() > segment_len).then_some(segment_len),
                src_ip: local,
            };
            // Not through Tokio, which would not try before it has heard that the socket takes something.
            self.state.try_send(self.udp.socket(), &transmit)?;
        }
        Ok(())
    }

    async fn readable(&self) -> io::Result<()> {
        if lock(&self.received).left.is_empty() { self.udp.readable().await } else { Ok(()) }
    }

    fn try_recv(&self, each: &mut dyn FnMut(SocketAddr, &mut [u8])) -> io::Result<()> {
        self.try_recv_at(&mut |from, _, datagram| each(from, datagram))
    }

    fn try_recv_at(&self, each: &mut EachDatagram<'_>) -> io::Result<()> {
        let mut received = lock(&self.received);
        if received.left.is_empty() {
            self.fill(&mut received)?;
        }
        let Received { buffers, metas, left } = &mut *received;
        let Some(at) = left.next() else { return Err(io::ErrorKind::WouldBlock.into()) };
        let meta = metas[at];
        let from = SocketAddr::new(meta.addr.ip().to_canonical(), meta.addr.port());
        let run = &mut buffers[at * BUFFER_LEN..][..meta.len];
        let local = meta.dst_ip.filter(|ip| self.serves_all_addresses() && can_be_source(*ip));
        run.chunks_mut(meta.stride.max(1)).for_each(|datagram| each(from, local, datagram));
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

/// Finds the address of a server named by an IP address or a host name. IPv4 is preferred where a name has
/// both.
///
/// # Errors
/// When the name has no address.
pub async fn resolve(host: &str, port: u16) -> io::Result<SocketAddr> {
    preferred(tokio::net::lookup_host((host, port)).await?)
}

/// The first IPv4 address, or the first one if there are only others.
pub(crate) fn preferred(addresses: impl Iterator<Item = SocketAddr>) -> io::Result<SocketAddr> {
    addresses
        .min_by_key(SocketAddr::is_ipv6)
        .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no address"))
}
