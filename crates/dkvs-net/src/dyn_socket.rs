//! Any [`Socket`] behind one type, so that the transport and all code above it are compiled once.
//!
//! The type erasure costs a virtual call for each system call, and an allocation for each wait and each TCP connection.

use std::any::Any;
use std::io;
use std::net::{IpAddr, SocketAddr};

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::socket::{EachDatagram, Socket};

/// A [`Socket`] whose type is chosen at run time.
pub struct DynSocket(Box<dyn BoxedSocket>);

/// A TCP connection of a [`DynSocket`].
pub(crate) type DynStream = Box<dyn Connection>;

/// What [`Socket::Stream`] requires, as one trait.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// [`Socket`] with boxed futures and connections, as a trait object needs them.
trait BoxedSocket: Send + Sync {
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

impl DynSocket {
    /// Boxes `socket`, unless it is a `DynSocket` already.
    pub fn new<S: Socket>(socket: S) -> Self {
        let socket: Box<dyn Any> = Box::new(socket);
        match socket.downcast::<Self>() {
            Ok(boxed) => *boxed,
            Err(socket) => Self(socket.downcast::<S>().expect("it was an S when it was boxed")),
        }
    }
}

impl std::fmt::Debug for DynSocket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "DynSocket({})", self.0.local_addr())
    }
}

impl Socket for DynSocket {
    type Stream = DynStream;

    fn local_addr(&self) -> SocketAddr {
        self.0.local_addr()
    }

    fn send(&self, to: SocketAddr, bytes: &[u8], segment_len: usize) -> io::Result<()> {
        self.0.send_from(None, to, bytes, segment_len)
    }

    fn send_from(
        &self,
        local: Option<IpAddr>,
        to: SocketAddr,
        bytes: &[u8],
        segment_len: usize,
    ) -> io::Result<()> {
        self.0.send_from(local, to, bytes, segment_len)
    }

    fn readable(&self) -> impl Future<Output = io::Result<()>> + Send {
        self.0.readable()
    }

    fn try_recv(&self, each: &mut dyn FnMut(SocketAddr, &mut [u8])) -> io::Result<()> {
        self.0.try_recv_at(&mut |from, _, datagram| each(from, datagram))
    }

    fn try_recv_at(&self, each: &mut EachDatagram<'_>) -> io::Result<()> {
        self.0.try_recv_at(each)
    }

    fn connect(&self, to: SocketAddr) -> impl Future<Output = io::Result<DynStream>> + Send {
        self.0.connect(to)
    }

    fn accept(&self) -> impl Future<Output = io::Result<(DynStream, SocketAddr)>> + Send {
        self.0.accept()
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
