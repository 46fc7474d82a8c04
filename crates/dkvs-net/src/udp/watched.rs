//! A UDP socket whose thread is woken only when datagrams have come.
//!
//! Tokio's own `UdpSocket` also waits for room to send. The kernel reports such room whenever a datagram has left. This
//! would wake the sender once more for each message, and nobody waits for room here.

use std::io;

use quinn_udp::UdpSockRef;
use tokio::io::Interest;

#[cfg(unix)]
type Watch = tokio::io::unix::AsyncFd<std::net::UdpSocket>;

/// Other systems have no such choice.
#[cfg(not(unix))]
type Watch = tokio::net::UdpSocket;

pub(crate) struct Watched(Watch);

impl Watched {
    /// Watches a socket that does not block, from the current runtime.
    #[cfg_attr(
        unix,
        expect(
            deprecated,
            reason = "it is unsound for types that change their descriptor; this one keeps it"
        )
    )]
    pub(crate) fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        #[cfg(unix)]
        return Watch::with_interest(socket, Interest::READABLE).map(Self);
        #[cfg(not(unix))]
        return Watch::from_std(socket).map(Self);
    }

    pub(crate) fn socket(&self) -> UdpSockRef<'_> {
        #[cfg(unix)]
        return self.0.get_ref().into();
        #[cfg(not(unix))]
        return (&self.0).into();
    }

    /// Waits until there may be datagrams.
    pub(crate) async fn readable(&self) -> io::Result<()> {
        self.0.readable().await.map(drop)
    }

    /// Takes datagrams if there may be some. `take` returns `WouldBlock` if it has left none.
    pub(crate) fn try_take(&self, take: impl FnOnce(UdpSockRef<'_>) -> io::Result<()>) -> io::Result<()> {
        #[cfg(unix)]
        return self.0.try_io(Interest::READABLE, |socket| take(socket.into()));
        #[cfg(not(unix))]
        return self.0.try_io(Interest::READABLE, || take((&self.0).into()));
    }
}
