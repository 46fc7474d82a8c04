//! The transport's interface to the network: UDP and TCP on one port number.
//!
//! The transport takes any [`Socket`], so the same code runs on real sockets, under fault injection, and in the
//! simulator. Internally the socket is a [`DynSocket`](crate::DynSocket).

use std::io;
use std::net::{IpAddr, SocketAddr};

use tokio::io::{AsyncRead, AsyncWrite};

/// A callback for a datagram's sender, the local address that it arrived on, and its bytes.
pub type EachDatagram<'a> = dyn FnMut(SocketAddr, Option<IpAddr>, &mut [u8]) + 'a;

/// A UDP socket and a TCP listener on the same port number.
pub trait Socket: Send + Sync + 'static {
    /// A TCP connection.
    type Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static;

    /// The address the port is bound to.
    fn local_addr(&self) -> SocketAddr;

    /// Sends `bytes` to `to` as datagrams of `segment_len` bytes; the last may be shorter. Never blocks.
    ///
    /// # Errors
    /// Any error counts as packet loss: a full buffer, a firewall, no route.
    fn send(&self, to: SocketAddr, bytes: &[u8], segment_len: usize) -> io::Result<()>;

    /// Like [`Socket::send`], but sends from a local address that [`Socket::try_recv_at`] has reported. `None` leaves
    /// the choice to the kernel.
    ///
    /// # Errors
    /// Fails like [`Socket::send`].
    fn send_from(
        &self,
        _local: Option<IpAddr>,
        to: SocketAddr,
        bytes: &[u8],
        segment_len: usize,
    ) -> io::Result<()> {
        self.send(to, bytes, segment_len)
    }

    /// Waits until a datagram has arrived. Wakeups may be spurious.
    ///
    /// # Errors
    /// Errors are not fatal: the caller keeps receiving.
    fn readable(&self) -> impl Future<Output = io::Result<()>> + Send;

    /// Passes received datagrams and their senders to `each`, which may decrypt them in place. One call delivers a few
    /// dozen at most, so that other work is not starved.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] when there are none. Another error concerns one datagram at most.
    fn try_recv(&self, each: &mut dyn FnMut(SocketAddr, &mut [u8])) -> io::Result<()>;

    /// Like [`Socket::try_recv`], but also passes the local address that each datagram arrived on. Callers accept
    /// answers only from that address. It is `None` if the port has no choice of addresses.
    ///
    /// # Errors
    /// Fails like [`Socket::try_recv`].
    fn try_recv_at(&self, each: &mut EachDatagram<'_>) -> io::Result<()> {
        self.try_recv(&mut |from, datagram| each(from, None, datagram))
    }

    /// Opens a TCP connection.
    ///
    /// # Errors
    /// When no server accepts connections there.
    fn connect(&self, to: SocketAddr) -> impl Future<Output = io::Result<Self::Stream>> + Send;

    /// Accepts a TCP connection. Never completes on a client-only port.
    ///
    /// # Errors
    /// When one connection failed or the process has no descriptors left. The caller keeps accepting.
    fn accept(&self) -> impl Future<Output = io::Result<(Self::Stream, SocketAddr)>> + Send;
}
