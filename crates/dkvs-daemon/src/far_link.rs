//! The slow link between the two datacenters of a local cluster. SIGUSR1 cuts it, and SIGUSR2 restores it.
//!
//! Servers and front ends reach each far server through a proxy, which delays all bytes in both directions. A cut drops
//! datagrams and stalls connections, as a real one does. Other clients reach all servers directly.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dkvs_net::{Bound, Port, Socket};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::banner;
use crate::front_end_thread::FrontEndThread;

pub(crate) const ROUND_TRIP: Duration = Duration::from_millis(80);

/// The most bytes of one read from a connection, and the most such reads under way.
const CHUNK_LEN: usize = 64 << 10;
const CHUNKS_MAX: usize = 256;

/// The pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The running link. Dropping it ends all proxies.
pub(crate) struct FarLink {
    /// The address of each server's proxy, in the order of the servers.
    pub(crate) proxies: Vec<SocketAddr>,
    _thread: FrontEndThread,
}

#[derive(Clone)]
struct Proxy {
    port: Arc<Port>,
    server: SocketAddr,
    is_whole: watch::Receiver<bool>,
}

impl FarLink {
    pub(crate) async fn start(servers: Vec<SocketAddr>) -> io::Result<Self> {
        let thread = FrontEndThread::start("link").await?;
        let proxies = thread.runtime.spawn(async { open(servers) }).await??;
        Ok(Self { proxies, _thread: thread })
    }

    /// The banner's line.
    pub(crate) fn hint() -> String {
        let ms = ROUND_TRIP.as_millis();
        let process = std::process::id();
        format!("link    {ms} ms round trip; cut it: kill -USR1 {process}; restore it: kill -USR2 {process}")
    }
}

fn open(servers: Vec<SocketAddr>) -> io::Result<Vec<SocketAddr>> {
    let (switch, is_whole) = watch::channel(true);
    let mut cut = signal(SignalKind::user_defined1())?;
    let mut restore = signal(SignalKind::user_defined2())?;
    tokio::spawn(async move {
        loop {
            let is_whole = tokio::select! {
                _ = cut.recv() => false,
                _ = restore.recv() => true,
            };
            switch.send_replace(is_whole);
            banner::print(if is_whole { "The link is restored.\n" } else { "The link is cut.\n" });
        }
    });
    let open_one = |server| {
        let port = Arc::new(Bound::new((Ipv4Addr::LOCALHOST, 0).into())?.open()?);
        let proxy = Proxy { port: port.clone(), server, is_whole: is_whole.clone() };
        tokio::spawn(proxy.clone().carry_datagrams());
        tokio::spawn(proxy.carry_connections());
        Ok(port.local_addr())
    };
    servers.into_iter().map(open_one).collect()
}

impl Proxy {
    /// Forwards datagrams, and gives each caller a port of its own, as NAT does. Only this process calls, so few ports
    /// are needed.
    async fn carry_datagrams(self) {
        let mut callers = BTreeMap::<SocketAddr, Arc<Port>>::new();
        receive(&self.port, |caller, datagram| {
            if let Entry::Vacant(new) = callers.entry(caller) {
                let Ok(port) = Port::for_calls(&[self.server]).map(Arc::new) else { return };
                tokio::spawn(self.clone().carry_answers(port.clone(), caller));
                new.insert(port);
            }
            self.send_late(&callers[&caller], self.server, datagram);
        })
        .await;
    }

    async fn carry_answers(self, port: Arc<Port>, caller: SocketAddr) {
        receive(&port, |_, datagram| self.send_late(&self.port, caller, datagram)).await;
    }

    fn send_late(&self, port: &Arc<Port>, to: SocketAddr, datagram: &[u8]) {
        if *self.is_whole.borrow() && !datagram.is_empty() {
            let port = port.clone();
            let datagram = datagram.to_vec();
            tokio::spawn(async move {
                sleep(ROUND_TRIP / 2).await;
                port.send(to, &datagram, datagram.len())
            });
        }
    }

    async fn carry_connections(self) {
        loop {
            let Ok((caller, _)) = self.port.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let proxy = self.clone();
            tokio::spawn(async move {
                let (from_server, to_server) = split(proxy.port.connect(proxy.server).await?);
                let (from_caller, to_caller) = split(caller);
                tokio::try_join!(proxy.carry(from_caller, to_server), proxy.carry(from_server, to_caller))
            });
        }
    }

    /// Carries one direction of a connection to its end.
    async fn carry(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let (sent, mut under_way) = mpsc::channel(CHUNKS_MAX);
        let read = async move {
            let mut buffer = vec![0; CHUNK_LEN];
            while let len @ 1.. = from.read(&mut buffer).await? {
                sent.send((Instant::now() + ROUND_TRIP / 2, buffer[..len].to_vec()))
                    .await
                    .map_err(io::Error::other)?;
            }
            io::Result::Ok(())
        };
        let write = async {
            let mut is_whole = self.is_whole.clone();
            while let Some((due, bytes)) = under_way.recv().await {
                sleep_until(due).await;
                is_whole.wait_for(|is_whole| *is_whole).await.map(drop).map_err(io::Error::other)?;
                to.write_all(&bytes).await?;
            }
            to.shutdown().await
        };
        tokio::try_join!(read, write).map(drop)
    }
}

async fn receive(port: &Port, mut each: impl FnMut(SocketAddr, &[u8])) {
    loop {
        // Errors are ignored, because each loses at most one datagram.
        let _ =
            port.readable().await.and_then(|()| port.try_recv(&mut |from, datagram| each(from, datagram)));
        tokio::task::yield_now().await;
    }
}
