//! A stream from anybody: what comes on an accepted connection, and what a server answers on one that a caller opened.
//!
//! Endpoints read it with the code they always run, on streams in memory and with a clock that jumps to whatever is
//! waited for. The other end holds a credential, so it is understood. Answers are also played with the ids that are
//! waited for. Some connections bring all at once and are closed, some bring it bit by bit and then fall silent; a
//! server gets both kinds side by side.
//!
//! Besides not panicking, an endpoint has to come to an end with each of them, answer what was asked, no put with two
//! answers, and then serve a well-formed request.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::{Mutex as SyncMutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dkvs_net::scripted::{Heard, Scripted};
use dkvs_net::{Arrived, CallOptions, Endpoint, EndpointConfig, Keys, Responder, Server, Service, Socket};
use dkvs_proto::frame::{EXPIRY_LEN, FRAME_HEADER_LEN, Frame, FrameHeader, Kind, OLDEST_LEN};
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Failure, PutDone, Token};
use dkvs_proto::message::replica::ReplicaAnswer;
use dkvs_proto::message::{Answer, Refusal, Request};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Mutex, Notify, mpsc, oneshot};
use tokio::task::{LocalSet, spawn_local, yield_now};
use tokio::time::{Instant, sleep, timeout};

const ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 1);
const QUESTION: Request = Request::Admin(AdminRequest::Status);
/// Longer than whatever an endpoint should wait for.
const TOO_LONG: Duration = Duration::from_secs(50);

#[derive(Clone, Copy, PartialEq)]
enum Manner {
    AtOnceThenClosed,
    BitByBitThenSilent,
}

/// The session of every other end.
const SESSION: u64 = 1;

/// Says something on an opened connection, and returns what it hears until the endpoint closes it.
async fn talk(stream: impl AsyncRead + AsyncWrite, bytes: Bytes, manner: Manner) -> Vec<u8> {
    let (mut from, mut to) = split(stream);
    let mut heard = Vec::new();
    let saying = async {
        let bit_len = match manner {
            Manner::AtOnceThenClosed => bytes.len().max(1),
            Manner::BitByBitThenSilent => 1 + bytes.len() / 8,
        };
        for bit in bytes.chunks(bit_len) {
            // The endpoint may have closed the connection.
            let _ = to.write_all(bit).await;
            let _ = to.flush().await;
            yield_now().await;
        }
        if manner == Manner::AtOnceThenClosed {
            let _ = to.shutdown().await;
        }
    };
    let _ = tokio::join!(saying, from.read_to_end(&mut heard));
    heard
}

/// A port with the streams that were handed to it: to accept, or to connect to. Every request by datagram is answered
/// with "ask by stream".
struct PlayedPort {
    streams: Mutex<mpsc::UnboundedReceiver<DuplexStream>>,
    other_end: SyncMutex<OtherEnd>,
    news: Notify,
    _until_dropped: oneshot::Sender<()>,
}

struct OtherEnd {
    process: Scripted,
    /// Datagrams to the endpoint.
    said: VecDeque<Vec<u8>>,
}

impl PlayedPort {
    fn other_end(&self) -> std::sync::MutexGuard<'_, OtherEnd> {
        self.other_end.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Socket for PlayedPort {
    type Stream = DuplexStream;

    fn local_addr(&self) -> SocketAddr {
        ADDRESS
    }

    fn send(&self, _: SocketAddr, bytes: &[u8], _: usize) -> io::Result<()> {
        let OtherEnd { process, said } = &mut *self.other_end();
        match process.hears(ADDRESS, bytes) {
            Heard::Hello(answer) => said.push_back(answer),
            Heard::Messages(messages) => said.extend(messages.iter().filter_map(|message| {
                process.says(ADDRESS, 0, &[Frame::answer(Kind::UseStream, message.id, &[])])
            })),
            Heard::Answer | Heard::Nothing => {}
        }
        self.news.notify_one();
        Ok(())
    }

    async fn readable(&self) -> io::Result<()> {
        self.news.notified().await;
        Ok(())
    }

    fn try_recv(&self, each: &mut dyn FnMut(SocketAddr, &mut [u8])) -> io::Result<()> {
        let said = std::mem::take(&mut self.other_end().said);
        if said.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        said.into_iter().for_each(|mut datagram| each(ADDRESS, &mut datagram));
        Ok(())
    }

    async fn connect(&self, _: SocketAddr) -> io::Result<DuplexStream> {
        self.streams.lock().await.try_recv().map_err(|_| io::ErrorKind::ConnectionRefused.into())
    }

    async fn accept(&self) -> io::Result<(DuplexStream, SocketAddr)> {
        match self.streams.lock().await.recv().await {
            Some(stream) => Ok((stream, ADDRESS)),
            None => std::future::pending().await,
        }
    }
}

/// One side of the transport, and what it is given to read.
struct Playing<E> {
    side: E,
    /// Whether the endpoint accepts streams. Otherwise it opens them.
    is_server: bool,
    streams: mpsc::UnboundedSender<DuplexStream>,
    all_dropped: oneshot::Receiver<()>,
}

impl<E> Playing<E> {
    fn start(is_server: bool, start: impl FnOnce(PlayedPort) -> E) -> Self {
        let (streams, to_come) = mpsc::unbounded_channel();
        let (until_dropped, all_dropped) = oneshot::channel();
        let other_end = OtherEnd { process: Scripted::new(Keys::open(), SESSION), said: VecDeque::new() };
        let port = PlayedPort {
            streams: Mutex::new(to_come),
            other_end: SyncMutex::new(other_end),
            news: Notify::new(),
            _until_dropped: until_dropped,
        };
        Self { side: start(port), is_server, streams, all_dropped }
    }

    fn play(&self, bytes: &Bytes, manner: Manner) -> oneshot::Receiver<Vec<u8>> {
        let (near, far) = duplex(1 << 16);
        assert!(self.streams.send(near).is_ok(), "the endpoint holds its port");
        let (done, written) = oneshot::channel();
        let (bytes, is_server) = (bytes.clone(), self.is_server);
        spawn_local(async move {
            let mut process = Scripted::new(Keys::open(), SESSION);
            let heard = if is_server {
                talk(process.connect(far).await.expect("a server answers a hello"), bytes, manner).await
            } else {
                match process.accept(far).await {
                    Ok(stream) => talk(stream, bytes, manner).await,
                    // No call has used the connection.
                    Err(_) => Vec::new(),
                }
            };
            let _ = done.send(heard);
        });
        written
    }

    async fn end(self) {
        drop(self.side);
        assert!(timeout(TOO_LONG, self.all_dropped).await.is_ok(), "an endpoint that was dropped goes on");
    }
}

/// Answers each put with another context, so that one that was executed twice has two answers.
struct Counting(Cell<u64>);

impl Counting {
    fn answer(&self, request: &Request) -> Answer {
        match request {
            Request::Client(ClientRequest::Put(..)) => {
                self.0.set(self.0.get() + 1);
                let context = Token(Bytes::copy_from_slice(&self.0.get().to_be_bytes()));
                let (acked, stand_ins) = (Vec::new(), Vec::new());
                Answer::Client(ClientAnswer::Put(PutDone { acked, context, stand_ins }))
            }
            Request::Client(_) => Answer::Client(ClientAnswer::Failed(Failure::Refused(Refusal::NotOwner))),
            Request::Replica(_) => Answer::Replica(ReplicaAnswer::Same),
            Request::Admin(_) => Answer::Admin(AdminAnswer::Refused(Refusal::Stopping)),
        }
    }
}

impl Service for Counting {
    fn handle(self: &Rc<Self>, arrived: Arrived, reply: Responder) {
        let service = self.clone();
        spawn_local(async move {
            sleep(Duration::from_millis(1)).await;
            reply.send(&service.answer(&arrived.request));
        });
    }
}

/// A server that closes its port when it is dropped.
struct Serving(Server<Counting>);

impl Serving {
    fn start(port: PlayedPort) -> Self {
        let server = Server::new(port, EndpointConfig::default(), 1, |_| Rc::new(Counting(Cell::new(0))));
        let event_loop = server.clone();
        spawn_local(async move { event_loop.run().await });
        Self(server)
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        self.0.close_now();
    }
}

/// The frame at the start of `bytes`: its header and its length, which may be more than there is.
fn frame_at(bytes: &[u8]) -> Option<(FrameHeader, usize)> {
    let header = bytes.first_chunk::<FRAME_HEADER_LEN>().and_then(FrameHeader::parse)?;
    let between = if header.kind.is_request() { EXPIRY_LEN + OLDEST_LEN } else { 0 };
    Some((header, FRAME_HEADER_LEN + between + header.body_len))
}

/// The whole frames at the start of `bytes`, and what follows them.
fn read_frames(mut bytes: &[u8]) -> (Vec<Frame<'_>>, &[u8]) {
    let mut frames = Vec::new();
    while let Some((header, len)) = frame_at(bytes)
        && let Some((frame, rest)) = bytes.split_at_checked(len)
    {
        let body = &frame[len - header.body_len..];
        frames.push(Frame { kind: header.kind, id: header.id, expires: 0, body });
        bytes = rest;
    }
    (frames, bytes)
}

/// Checks that a server has answered the requests that it read, in order. `puts` are the answers that puts have had so
/// far.
fn check_answers(asked: &[u8], written: &[u8], puts: &mut BTreeMap<u64, Vec<u8>>) {
    let (answers, rest) = read_frames(written);
    assert!(rest.is_empty(), "a server wrote something else than frames");
    let (requests, _) = read_frames(asked);
    assert!(answers.len() <= requests.len(), "more answers than requests");
    for (request, answer) in requests.iter().zip(answers) {
        assert!(request.kind.is_request() && request.id == answer.id, "an answer to another request");
        match Answer::decode(answer.kind, answer.body) {
            Some(Ok(Answer::Client(ClientAnswer::Put(_)))) => {
                let first = puts.entry(answer.id).or_insert_with(|| answer.body.to_vec());
                assert_eq!(answer.body, *first, "a put was executed twice");
            }
            Some(answer) => assert!(answer.is_ok(), "a server wrote an answer that cannot be read"),
            None => assert!(
                matches!(answer.kind, Kind::Working | Kind::Overloaded) || answer.kind == Kind::Expired
            ),
        }
    }
}

/// A server accepts streams.
async fn serve(asked: &Bytes) {
    let playing = Playing::start(true, Serving::start);
    let streams =
        [Manner::AtOnceThenClosed, Manner::BitByBitThenSilent].map(|manner| playing.play(asked, manner));
    let mut puts = BTreeMap::new();
    for written in streams {
        let written = timeout(TOO_LONG, written).await.expect("a stream comes to its end");
        check_answers(asked, &written.unwrap_or_default(), &mut puts);
    }
    let (kind, body) = QUESTION.encode();
    let mut question = Vec::new();
    Frame { kind, id: u64::MAX, expires: 0, body: &body }.write_head(&mut question);
    question.extend([0; OLDEST_LEN]);
    question.extend(body);
    let written = playing.play(&question.into(), Manner::AtOnceThenClosed).await.unwrap_or_default();
    assert_eq!(read_frames(&written).0.len(), 1, "a well-formed request is answered, whatever was before it");
    playing.end().await;
}

/// A caller has its calls answered by streams: the one that was played, then those that get checksums and ids.
async fn call(played: &Bytes) {
    let playing = Playing::start(false, |port| Endpoint::start(port, EndpointConfig::default(), 1));
    let ask = || async {
        let options = CallOptions::until(Instant::now() + Duration::from_secs(1));
        playing.side.call_by_stream(ADDRESS, &QUESTION, options).await
    };
    // A first call is told nothing, and shows which ids the next ones will have.
    let written = playing.play(&Bytes::new(), Manner::AtOnceThenClosed);
    assert!(ask().await.is_err(), "an answer out of nothing");
    let written = written.await.unwrap_or_default();
    let (asked, _) = read_frames(&written);
    assert_eq!(asked.len(), 1, "a caller writes its request");

    let mut call = asked[0].id + 1;
    let given = [played.clone(), answering(played, call + 1), answering(played, call + 3)];
    let manners = [Manner::AtOnceThenClosed, Manner::AtOnceThenClosed, Manner::BitByBitThenSilent];
    let mut answers = Vec::new();
    for ((given, manner), calls) in given.iter().zip(manners).zip([1, 2, 2]) {
        let _written = playing.play(given, manner);
        for _ in 0..calls {
            answers.extend(ask().await.map(|answer| (call, answer)));
            call += 1;
        }
    }
    let given: Vec<_> = given.iter().flat_map(|given| read_frames(given).0).collect();
    for (call, answer) in answers {
        let mut to_it = given.iter().filter(|given| given.id == call);
        let is_it = |given: &Frame<'_>| Answer::decode(given.kind, given.body) == Some(Ok(answer.clone()));
        assert!(to_it.any(is_it), "an answer that nobody gave");
    }
    playing.end().await;
}

/// A stream of answers, to the call `id` and those after it.
fn answering(played: &[u8], mut id: u64) -> Bytes {
    let (mut stream, mut at) = (played.to_vec(), 0);
    while let Some((header, len)) = frame_at(&stream[at..]) {
        stream[at + 1..at + 9].copy_from_slice(&id.to_be_bytes());
        id += u64::from(header.kind != Kind::Working);
        at = (at + len).min(stream.len());
    }
    stream.into()
}

async fn play(played: Bytes) {
    serve(&played).await;
    call(&played).await;
}

thread_local! {
    static RUNTIME: Runtime =
        Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime needs no more");
}

pub(super) fn check(bytes: &[u8]) {
    RUNTIME.with(|runtime| runtime.block_on(LocalSet::new().run_until(play(Bytes::copy_from_slice(bytes)))));
}
