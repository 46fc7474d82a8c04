//! The world, as the transport sees it: one port number with datagrams and streams.
//!
//! Everything above is generic over [`Socket`], so that the same code runs on real sockets, on sockets that
//! misbehave from a seed, and in a simulated network.

use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};

use tokio::io::{AsyncRead, AsyncWrite};

/// Takes a datagram's sender, the local address at which it has arrived, and its bytes.
pub type EachDatagram<'a> = dyn FnMut(SocketAddr, Option<IpAddr>, &mut [u8]) + 'a;

/// A port: UDP for datagrams and TCP under the same number for streams.
pub trait Socket: Send + Sync + 'static {
    /// A connection.
    type Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static;

    /// The address the port is bound to.
    fn local_addr(&self) -> SocketAddr;

    /// Sends `bytes` to `to`, cut into datagrams of `segment_len` bytes of which the last may be shorter.
    /// Never waits.
    ///
    /// # Errors
    /// An error is a lost datagram, whatever its kind: a full buffer, a filter's refusal, no route.
    fn send(&self, to: SocketAddr, bytes: &[u8], segment_len: usize) -> io::Result<()>;

    /// As [`Socket::send`], from a local address that [`Socket::try_recv_at`] has reported. `None` leaves the choice
    /// to the kernel.
    ///
    /// # Errors
    /// As [`Socket::send`].
    fn send_from(
        &self,
        _local: Option<IpAddr>,
        to: SocketAddr,
        bytes: &[u8],
        segment_len: usize,
    ) -> io::Result<()> {
        self.send(to, bytes, segment_len)
    }

    /// Waits until a datagram has arrived, or seems to have.
    ///
    /// # Errors
    /// Receiving goes on after an error.
    fn readable(&self) -> impl Future<Output = io::Result<()>> + Send;

    /// Hands some datagrams that have arrived to `each`, with their sender. `each` may change the bytes, because
    /// it opens a sealed datagram in its place. One call takes no more than a few
    /// dozen, so that others get their turn.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] when there are none. Another error concerns one datagram at most.
    fn try_recv(&self, each: &mut dyn FnMut(SocketAddr, &mut [u8])) -> io::Result<()>;

    /// As [`Socket::try_recv`], with the local address at which each datagram has arrived. Callers accept answers only
    /// from there. It is `None` if the port has no choice of addresses.
    ///
    /// # Errors
    /// As [`Socket::try_recv`].
    fn try_recv_at(&self, each: &mut EachDatagram<'_>) -> io::Result<()> {
        self.try_recv(&mut |from, datagram| each(from, None, datagram))
    }

    /// Opens a stream to a port.
    ///
    /// # Errors
    /// When no server accepts connections there.
    fn connect(&self, to: SocketAddr) -> impl Future<Output = io::Result<Self::Stream>> + Send;

    /// Waits for a caller to open a stream. A port that only calls waits for ever.
    ///
    /// # Errors
    /// When one connection failed or the process has no descriptors left; accepting goes on.
    fn accept(&self) -> impl Future<Output = io::Result<(Self::Stream, SocketAddr)>> + Send;
}
