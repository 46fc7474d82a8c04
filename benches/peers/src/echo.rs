//! The cost of datagrams alone: three servers that send each datagram back, and a client that waits for two
//! of them.
//!
//! A get from two of three servers cannot be cheaper than this. Both sides hand whole runs of datagrams to
//! the system and take whole runs from it (segmentation offload).

use std::io::{ErrorKind, IoSliceMut};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use hdrhistogram::Histogram;
use quinn_udp::{RecvMeta, Transmit, UdpSockRef, UdpSocketState};

use crate::SERVERS;
use crate::load::{Client, Load, Op, Sample};
use crate::process::{Process, free_ports};
use crate::rounds::System;

/// Room for a value and a small header.
const DATAGRAM_LEN: usize = 128;

/// Longest run of datagrams.
const RUN_LEN_MAX: usize = 64 * 1024;

/// After this silence, the client counts its datagrams as lost.
const SILENCE_MAX: Duration = Duration::from_millis(100);

/// How many answers make an operation.
const ANSWERS: usize = 2;

pub(crate) struct Echo {
    servers: Vec<Process>,
    addresses: Vec<SocketAddrV4>,
}

impl Echo {
    pub(crate) fn start() -> Result<Self> {
        let (addresses, program) = (free_ports(SERVERS)?, std::env::current_exe()?);
        let start = |address: &SocketAddrV4| {
            Process::start(Command::new(&program).args(["echo", &address.port().to_string()]))
        };
        Ok(Self { servers: addresses.iter().map(start).collect::<Result<_>>()?, addresses })
    }
}

impl System for Echo {
    fn servers(&self) -> &[Process] {
        &self.servers
    }

    fn run(&mut self, load: Load, time: Duration) -> Result<Sample> {
        let Load { op: Op::Get, client: Client::Native { in_flight } } = load else {
            bail!("an echo stands for native gets only")
        };
        Ok(Sample::new(&ask(&self.addresses, in_flight, time)?, time))
    }
}

/// Sends back everything that arrives, until the process is killed.
pub(crate) fn serve(port: u16) -> Result<()> {
    let socket = Socket::bind(port)?;
    let mut buffer = vec![0; RUN_LEN_MAX];
    loop {
        if let Some(run) = socket.receive(&mut buffer)? {
            socket.send(run.from, &buffer[..run.len], run.datagram_len)?;
        }
    }
}

/// One operation in flight.
struct Question {
    id: usize,
    answers: usize,
    begun: Instant,
}

/// Keeps `outstanding` questions in flight, each to all servers. The remainder of an id names its question,
/// so that a late answer does not count for the next question.
fn ask(servers: &[SocketAddrV4], outstanding: usize, time: Duration) -> Result<Histogram<u64>> {
    let socket = Socket::bind(0)?;
    socket.udp.set_read_timeout(Some(SILENCE_MAX))?;
    let mut latencies = Histogram::new(3)?;
    let mut buffer = vec![0; RUN_LEN_MAX];
    let mut datagrams = Vec::new();
    let start = Instant::now();
    let mut now = start;
    let mut questions: Vec<_> =
        (0..outstanding).map(|id| Question { id, answers: 0, begun: start }).collect();
    let add = |question: &Question, datagrams: &mut Vec<u8>| {
        datagrams.extend(question.id.to_le_bytes());
        datagrams.resize(datagrams.len().next_multiple_of(DATAGRAM_LEN), 0);
    };
    questions.iter().for_each(|question| add(question, &mut datagrams));
    while now - start < time {
        if !datagrams.is_empty() {
            servers.iter().try_for_each(|&server| socket.send(server.into(), &datagrams, DATAGRAM_LEN))?;
            datagrams.clear();
        }
        let Some(run) = socket.receive(&mut buffer)? else {
            questions.iter().for_each(|question| add(question, &mut datagrams));
            now = Instant::now();
            continue;
        };
        now = Instant::now();
        for datagram in buffer[..run.len].chunks(run.datagram_len) {
            let Some(id) = datagram.first_chunk().map(|id| usize::from_le_bytes(*id)) else { continue };
            let question = &mut questions[id % outstanding];
            question.answers += usize::from(question.id == id);
            if question.answers == ANSWERS {
                latencies.record(u64::try_from((now - question.begun).as_nanos())?)?;
                *question = Question { id: id + outstanding, answers: 0, begun: now };
                add(question, &mut datagrams);
            }
        }
    }
    Ok(latencies)
}

/// Datagrams that arrived together.
struct DatagramBatch {
    from: SocketAddr,
    len: usize,
    datagram_len: usize,
}

/// A socket that waits.
struct Socket {
    udp: UdpSocket,
    state: UdpSocketState,
}

impl Socket {
    fn bind(port: u16) -> Result<Self> {
        let udp = UdpSocket::bind((Ipv4Addr::LOCALHOST, port))?;
        let state = UdpSocketState::new(UdpSockRef::from(&udp))?;
        udp.set_nonblocking(false)?;
        Ok(Self { udp, state })
    }

    /// Waits for datagrams. There are none when the read timeout has passed.
    fn receive(&self, buffer: &mut [u8]) -> Result<Option<DatagramBatch>> {
        let mut metas = [RecvMeta::default()];
        // With more than one buffer, the system would wait until all of them are filled.
        let mut buffers = [IoSliceMut::new(buffer)];
        match self.state.recv(UdpSockRef::from(&self.udp), &mut buffers, &mut metas) {
            Ok(_) => {
                let [RecvMeta { addr: from, len, stride, .. }] = metas;
                Ok(Some(DatagramBatch { from, len, datagram_len: stride.max(1) }))
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn send(&self, to: SocketAddr, datagrams: &[u8], datagram_len: usize) -> Result<()> {
        for run in datagrams.chunks(datagram_len * self.state.max_gso_segments().max(1)) {
            let segment_size = (run.len() > datagram_len).then_some(datagram_len);
            let transmit = Transmit { destination: to, ecn: None, contents: run, segment_size, src_ip: None };
            self.state.try_send(UdpSockRef::from(&self.udp), &transmit)?;
        }
        Ok(())
    }
}
