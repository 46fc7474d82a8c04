//! A UDP socket that is registered for read readiness only.
//!
//! Tokio's `UdpSocket` also registers for write readiness, which the kernel signals after every datagram sent. That
//! would cost a wakeup per message, and sends never wait here.

use std::io;

use quinn_udp::UdpSockRef;
use tokio::io::Interest;

#[cfg(unix)]
type Watch = tokio::io::unix::AsyncFd<std::net::UdpSocket>;

/// Other platforms cannot register for reads only.
#[cfg(not(unix))]
type Watch = tokio::net::UdpSocket;

pub(crate) struct Watched(Watch);

impl Watched {
    /// Registers a non-blocking socket with the current runtime.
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

    /// Runs `take` if the socket may be readable. `take` returns `WouldBlock` once it has drained the socket.
    pub(crate) fn try_take(&self, take: impl FnOnce(UdpSockRef<'_>) -> io::Result<()>) -> io::Result<()> {
        #[cfg(unix)]
        return self.0.try_io(Interest::READABLE, |socket| take(socket.into()));
        #[cfg(not(unix))]
        return self.0.try_io(Interest::READABLE, || take((&self.0).into()));
    }
}
