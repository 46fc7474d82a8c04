//! Seeded fault injection for any [`Socket`], real or simulated.
//!
//! The wrapper drops or duplicates datagrams in both directions. TCP recovers from such faults itself, so connections
//! are either left alone or blocked altogether.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;

use dkvs_net::socket::{EachDatagram, Socket};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The faults to inject. Probabilities are from 0 to 1, and apply to each datagram in each direction.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// The probability that a datagram is lost.
    pub loss: f64,
    /// The probability that a datagram arrives twice.
    pub duplication: f64,
    /// Refuses all outbound TCP connections, like a firewall.
    pub blocks_streams: bool,
}

/// A socket behind a bad network.
#[derive(Debug)]
pub struct FaultySocket<S> {
    inner: S,
    faults: Faults,
    random: Mutex<StdRng>,
}

impl<S: Socket> FaultySocket<S> {
    /// Wraps `inner`. The same seed and the same traffic give the same faults.
    pub fn new(inner: S, faults: Faults, seed: u64) -> Self {
        Self { inner, faults, random: Mutex::new(StdRng::seed_from_u64(seed)) }
    }

    /// How many times the next datagram arrives: 0, 1 or 2.
    fn copies(&self) -> usize {
        let mut random = self.random.lock().expect("nothing panics while it draws");
        if random.random_bool(self.faults.loss) {
            0
        } else {
            1 + usize::from(random.random_bool(self.faults.duplication))
        }
    }
}

impl<S: Socket> Socket for FaultySocket<S> {
    type Stream = S::Stream;

    fn local_addr(&self) -> SocketAddr {
        self.inner.local_addr()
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
        for datagram in bytes.chunks(segment_len.max(1)) {
            for _ in 0..self.copies() {
                self.inner.send_from(local, to, datagram, datagram.len())?;
            }
        }
        Ok(())
    }

    async fn readable(&self) -> io::Result<()> {
        self.inner.readable().await
    }

    fn try_recv(&self, each: &mut dyn FnMut(SocketAddr, &mut [u8])) -> io::Result<()> {
        self.try_recv_at(&mut |from, _, datagram| each(from, datagram))
    }

    fn try_recv_at(&self, each: &mut EachDatagram<'_>) -> io::Result<()> {
        self.inner.try_recv_at(&mut |from, local, datagram| {
            for _ in 0..self.copies() {
                each(from, local, &mut datagram.to_vec());
            }
        })
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<S::Stream> {
        if self.faults.blocks_streams {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        self.inner.connect(to).await
    }

    async fn accept(&self) -> io::Result<(S::Stream, SocketAddr)> {
        self.inner.accept().await
    }
}
