//! Any [`Socket`] behind one type, so that the transport and all code above it are compiled once.
//!
//! The type erasure costs a virtual call for each system call, and an allocation for each wait and each TCP connection.

use std::io;
use std::net::{IpAddr, SocketAddr};

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::socket::{EachDatagram, Socket};

/// A [`Socket`] whose type is chosen at run time.
pub struct DynSocket(pub(crate) Box<dyn BoxedSocket>);

/// A TCP connection of a [`DynSocket`].
pub(crate) type DynStream = Box<dyn Connection>;

/// What [`Socket::Stream`] requires, as one trait.
pub(crate) trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// [`Socket`] with boxed futures and connections, as a trait object needs them.
pub(crate) trait BoxedSocket: Send + Sync {
    fn local_addr(&self) -> SocketAddr;
    fn send_from(
        &self,
        local: Option<IpAddr>,
        to: SocketAddr,
        bytes: &[u8],
        segment_len: usize,
    ) -> io::Result<()>;
    fn readable(&self) -> BoxFuture<'_, io::Result<()>>;
    fn try_recv_at(&self, each: &mut EachDatagram<'_>) -> io::Result<()>;
    fn connect(&self, to: SocketAddr) -> BoxFuture<'_, io::Result<DynStream>>;
    fn accept(&self) -> BoxFuture<'_, io::Result<(DynStream, SocketAddr)>>;
}

impl<S: Socket> From<S> for DynSocket {
    fn from(socket: S) -> Self {
        Self(Box::new(socket))
    }
}

impl<S: Socket> BoxedSocket for S {
    fn local_addr(&self) -> SocketAddr {
        Socket::local_addr(self)
    }

    fn send_from(
        &self,
        local: Option<IpAddr>,
        to: SocketAddr,
        bytes: &[u8],
        segment_len: usize,
    ) -> io::Result<()> {
        Socket::send_from(self, local, to, bytes, segment_len)
    }

    fn readable(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(Socket::readable(self))
    }

    fn try_recv_at(&self, each: &mut EachDatagram<'_>) -> io::Result<()> {
        Socket::try_recv_at(self, each)
    }

    fn connect(&self, to: SocketAddr) -> BoxFuture<'_, io::Result<DynStream>> {
        Box::pin(async move {
            let stream: DynStream = Box::new(Socket::connect(self, to).await?);
            Ok(stream)
        })
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<(DynStream, SocketAddr)>> {
        Box::pin(async move {
            let (stream, from) = Socket::accept(self).await?;
            let stream: DynStream = Box::new(stream);
            Ok((stream, from))
        })
    }
}
