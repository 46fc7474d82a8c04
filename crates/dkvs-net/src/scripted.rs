//! A scripted peer for tests, which control every datagram that it sends.
//!
//! The peer *seals* (encrypts) and opens datagrams like a real port, but has no socket and follows no protocol rules:
//! it neither retransmits nor deduplicates. Its keys are derived from the id of its process, so they are not secret.

use std::io;
use std::net::SocketAddr;

use bytes::Bytes;
use dkvs_auth::Keys;
use dkvs_proto::datagram::{HEADER_LEN, TAG_LEN, read_contents};
use dkvs_proto::frame::{Frame, Kind};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;

use crate::rpc::lease::ExpiryClock;
use crate::seal::channels::{Arrival, Channels, Greeted};
use crate::seal::stream::{self, SealedStream, read_hello};

/// One process that sends and receives at one address.
pub struct Scripted(Channels);

/// A datagram, as a scripted peer understands it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Heard {
    /// A caller begins a handshake. Send these bytes back to complete it.
    Hello(Vec<u8>),
    /// The other side has answered the first message of our handshake.
    Answer,
    /// Messages, perhaps none.
    Messages(Vec<Message>),
    /// The datagram is invalid, or not for this process.
    Nothing,
}

/// A frame that owns its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The kind.
    pub kind: Kind,
    /// The id of the request.
    pub id: u64,
    /// When a request expires, on this peer's clock.
    pub expires: u64,
    /// The body.
    pub body: Bytes,
}

impl Scripted {
    /// A process with this session. It can call and be called.
    #[must_use]
    pub fn new(keys: Keys, session: u64) -> Self {
        let clock = ExpiryClock::new(session << 32);
        let random = StdRng::seed_from_u64(session);
        Self(Channels::new(keys, session, Some(clock), random, Instant::now()))
    }

    /// Makes this peer compatible with [simulated](crate::EndpointConfig::is_simulated) ports.
    #[must_use]
    pub fn simulated(self) -> Self {
        Self(self.0.simulated())
    }

    /// The datagram that begins a handshake with the port at `to`.
    pub fn hello(&mut self, to: SocketAddr) -> Vec<u8> {
        self.0.hello(to, Instant::now())
    }

    /// Handles a datagram from `from`.
    pub fn hears(&mut self, from: SocketAddr, datagram: &[u8]) -> Heard {
        self.0.begin_tick();
        match self.0.received(Instant::now(), from, &mut datagram.to_vec()) {
            Ok(Arrival::Hello(answer)) => Heard::Hello(answer),
            Ok(Arrival::Answer(_)) => Heard::Answer,
            Ok(Arrival::Sealed { contents, .. }) => {
                read_contents(contents).map_or(Heard::Nothing, |(_, frames)| {
                    let message = |&Frame { kind, id, expires, body }: &Frame<'_>| Message {
                        kind,
                        id,
                        expires,
                        body: Bytes::copy_from_slice(body),
                    };
                    Heard::Messages(frames.iter().map(message).collect())
                })
            }
            Err(_) => Heard::Nothing,
        }
    }

    /// A datagram with these messages for `to`. `None` if there was no handshake. `oldest` is the lowest request id
    /// that this peer still waits for.
    pub fn says(&mut self, to: SocketAddr, oldest: u64, frames: &[Frame<'_>]) -> Option<Vec<u8>> {
        let mut sealer = self.0.sealer(to, 1, Instant::now())?;
        let mut datagram = vec![0; HEADER_LEN];
        datagram.extend(oldest.to_be_bytes());
        for frame in frames {
            frame.write(&mut datagram);
        }
        datagram.extend([0; TAG_LEN]);
        sealer.seal(&mut datagram);
        Some(datagram)
    }

    /// Runs the client's handshake on a TCP connection, and returns the sealed stream.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the server does not answer the hello.
    pub async fn connect<T: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        stream: T,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + use<T>> {
        stream::connect(stream, self.0.hello_by_stream(0)).await
    }

    /// Runs the server's handshake on a TCP connection, and returns the sealed stream.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the hello is invalid.
    pub async fn accept<T: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        mut stream: T,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + use<T>> {
        let hello = read_hello(&mut stream).await?;
        let Greeted { answer, sender, keys, .. } =
            self.0.greeted_by_stream(Instant::now(), &hello).map_err(io::Error::other)?;
        stream.write_all(&answer).await?;
        Ok(SealedStream::new(stream, keys, sender.session))
    }
}
