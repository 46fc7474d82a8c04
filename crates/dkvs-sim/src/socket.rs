//! A port on the simulated network: turmoil's UDP and TCP under one number, with network faults in between.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use dkvs_net::Socket;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use turmoil::net::{TcpListener, TcpStream, UdpSocket};

use crate::network_faults::{Inbox, NetworkFaults};
use crate::tcp::Tcp;
use crate::trace::{Trace, now};

/// The longest datagram that UDP allows.
const DATAGRAM_LEN_MAX: usize = 65_535;

/// Datagrams taken in one call. The limit keeps other tasks from starving.
const BURST: usize = 32;

/// A connection looks this often whether a full uplink has room.
const UPLINK_PAUSE: Duration = Duration::from_millis(10);

/// A port of a simulated host.
pub struct SimSocket {
    udp: UdpSocket,
    /// Datagrams that a network fault has delayed.
    inbox: Arc<Inbox>,
    /// The listener of a server. Clients have none.
    tcp: Option<TcpListener>,
    local: SocketAddr,
    network_faults: Arc<NetworkFaults>,
    trace: Arc<Trace>,
    buffer: Mutex<Vec<u8>>,
}

impl std::fmt::Debug for SimSocket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SimSocket({})", self.local)
    }
}

impl SimSocket {
    /// Binds a server's port on the host at `ip`.
    ///
    /// # Errors
    /// Fails if the port is taken.
    pub async fn listen(
        ip: IpAddr,
        port: u16,
        network_faults: Arc<NetworkFaults>,
        trace: Arc<Trace>,
    ) -> io::Result<Self> {
        let udp = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
        let tcp = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
        Self::new(ip, udp, Some(tcp), network_faults, trace)
    }

    /// Binds a port for outgoing calls.
    ///
    /// # Errors
    /// Fails if no port is free.
    pub async fn for_calls(
        ip: IpAddr,
        network_faults: Arc<NetworkFaults>,
        trace: Arc<Trace>,
    ) -> io::Result<Self> {
        let udp = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
        Self::new(ip, udp, None, network_faults, trace)
    }

    fn new(
        ip: IpAddr,
        udp: UdpSocket,
        tcp: Option<TcpListener>,
        network_faults: Arc<NetworkFaults>,
        trace: Arc<Trace>,
    ) -> io::Result<Self> {
        let local = SocketAddr::new(ip, udp.local_addr()?.port());
        let buffer = Mutex::new(vec![0; DATAGRAM_LEN_MAX]);
        Ok(Self { udp, inbox: network_faults.listen(local), tcp, local, network_faults, trace, buffer })
    }

    fn stream(&self, inner: TcpStream, from: IpAddr) -> SimStream {
        SimStream {
            inner: Tcp::new(inner),
            network_faults: self.network_faults.clone(),
            from,
            to: self.local.ip(),
            pause: None,
        }
    }
}

impl Socket for SimSocket {
    type Stream = SimStream;

    fn local_addr(&self) -> SocketAddr {
        self.local
    }

    fn send(&self, to: SocketAddr, bytes: &[u8], segment_len: usize) -> io::Result<()> {
        for datagram in bytes.chunks(segment_len.max(1)) {
            for flight in self.network_faults.fate(now(), self.local.ip(), to.ip(), datagram) {
                if flight.delay.is_zero() {
                    self.udp.try_send_to(&flight.bytes, to)?;
                } else {
                    self.network_faults.delay(flight.delay, self.local, to, flight.bytes);
                }
            }
        }
        Ok(())
    }

    async fn readable(&self) -> io::Result<()> {
        tokio::select! {
            biased;
            readable = self.udp.readable() => readable,
            () = self.inbox.arrived() => Ok(()),
        }
    }

    fn try_recv(&self, each: &mut dyn FnMut(SocketAddr, &mut [u8])) -> io::Result<()> {
        let mut each = |from: SocketAddr, datagram: &mut [u8]| {
            self.trace.note_bytes(now(), datagram, || {
                format!(
                    "{from} -> {}: {} bytes, crc {:08x}",
                    self.local,
                    datagram.len(),
                    crc32fast::hash(datagram)
                )
            });
            each(from, datagram);
        };
        let mut received = 0;
        while received < BURST
            && let Some((from, mut datagram)) = self.inbox.take()
        {
            received += 1;
            each(from, &mut datagram);
        }
        let mut buffer = self.buffer.lock().unwrap_or_else(PoisonError::into_inner);
        while received < BURST {
            match self.udp.try_recv_from(&mut buffer) {
                Ok((len, from)) => each(from, &mut buffer[..len]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && received > 0 => break,
                Err(error) => return Err(error),
            }
            received += 1;
        }
        Ok(())
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<SimStream> {
        self.network_faults.breaks(self.local.ip(), to.ip())?;
        let stream = TcpStream::connect(to).await?;
        Ok(self.stream(stream, to.ip()))
    }

    async fn accept(&self) -> io::Result<(SimStream, SocketAddr)> {
        match &self.tcp {
            Some(tcp) => {
                let (stream, from) = tcp.accept().await?;
                Ok((self.stream(stream, from.ip()), from))
            }
            None => std::future::pending().await,
        }
    }
}

/// A connection that corrupts some of its bytes.
#[derive(Debug)]
pub struct SimStream {
    inner: Tcp,
    network_faults: Arc<NetworkFaults>,
    from: IpAddr,
    to: IpAddr,
    /// While the uplink is full.
    pause: Option<Pin<Box<Sleep>>>,
}

impl AsyncRead for SimStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.inner).poll_read(cx, buf))?;
        self.network_faults.wear(self.from, self.to, &mut buf.filled_mut()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for SimStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(cx));
            }
            self.pause = None;
            let len = self.network_faults.admit(self.to, buf.len());
            if len > 0 || buf.is_empty() {
                return Pin::new(&mut self.inner).poll_write(cx, &buf[..len]);
            }
            self.pause = Some(Box::pin(sleep(UPLINK_PAUSE)));
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.inner).poll_flush(cx))?;
        Poll::Ready(self.network_faults.breaks(self.to, self.from))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
