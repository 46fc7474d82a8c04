//! One connection: reads requests, runs them, and writes the replies.
//!
//! A client may send many requests without waiting. Those that have arrived are run side by side if they
//! have different keys, or share a read or a write. The others wait for each other
//! ([`Footprint`]). The replies leave in the order of the requests, with one write for all that are ready.
//!
//! Many clients send a whole pipeline before they read a reply. So a connection that cannot write goes on reading,
//! into its [`Backlog`]. It runs these requests only when the replies before them are sent.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dkvs_net::metrics::Outcome;
use dkvs_tls::Stream;
use futures::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest, Ready};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::codec::Decoder as _;
use tokio_util::sync::CancellationToken;

use crate::budget::STALL_MAX;
use crate::buffers::{Backlog, Output};
use crate::clients::State;
use crate::commands::{COMMANDS, checked, refused};
use crate::door::{Door, ROOM_UNIT};
use crate::failure::Failure;
use crate::footprint::Footprint;
use crate::protocol::{Decoder, ProtocolError, Reply, Version};
use crate::queue::Queue;
use crate::session::{Replies, Session};
use crate::spec::{Answer, Run, Running, Spec};

/// Bytes to read at once.
const READ_LEN: usize = 16 * 1024;
/// Bytes to read at once of a long request.
const READ_LEN_LONG: usize = 1024 * 1024;
/// A request up to this length needs no room from the door.
const SHORT_LEN: usize = 64 * 1024;

/// Replies are written at the latest when they have this many bytes.
const WRITE_LEN: usize = 256 * 1024;
/// A buffer of this length stays with its connection. There may be thousands of idle ones.
const KEPT_LEN: usize = 1024;

/// The most commands of a connection under way.
const COMMANDS_MAX: usize = 256;
/// Bytes of values that these commands may return together, about.
const VALUES_LEN: usize = 16 * 1024 * 1024;
/// The length that a value is expected to have before the first one is seen.
const VALUE_LEN_FIRST: usize = 256 * 1024;

/// Time between two looks at the connection while `WAIT` waits.
const GONE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Connection {
    stream: Stream<TcpStream>,
    decoder: Decoder,
    input: BytesMut,
    backlog: Backlog,
    output: Output,
    session: Session,
    /// The commands since `MULTI`.
    queue: Option<Queue>,
    under_way: VecDeque<UnderWay>,
    /// The longest reply of late.
    value_len: usize,
    /// Room for a long request, and for commands that wait for `EXEC`.
    room: Option<OwnedSemaphorePermit>,
}

/// A command whose reply is not written yet.
struct UnderWay {
    spec: &'static Spec,
    footprint: Footprint,
    running: Running,
    /// The time at which the command began, and began to wait for others.
    begun: Instant,
    /// `None` if the client wants no reply.
    version: Option<Version>,
}

/// What has happened at a connection whose replies wait.
enum Progress {
    /// All replies are sent.
    Sent,
    /// The client has taken or sent some bytes.
    Moved,
    /// The client sends no more.
    InputEnded,
}

/// The end of a connection.
enum End {
    /// The client or the door has closed it.
    Closed,
    /// The client speaks another protocol, or none.
    Protocol(ProtocolError),
    /// The client asked for it.
    Asked,
}

impl From<std::io::Error> for End {
    fn from(_: std::io::Error) -> Self {
        Self::Closed
    }
}

impl Connection {
    pub(crate) fn new(stream: Stream<TcpStream>, session: Session) -> Self {
        Self {
            stream,
            decoder: Decoder::default(),
            input: BytesMut::new(),
            backlog: Backlog::default(),
            output: Output::default(),
            session,
            queue: None,
            under_way: VecDeque::new(),
            value_len: VALUE_LEN_FIRST,
            room: None,
        }
    }

    /// Serves the client until one of both sides ends the connection. After `stop` it still answers the requests
    /// that have arrived.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let end = loop {
            // Boxed, so that idle connections need no memory for it.
            if let Err(end) = Box::pin(self.run_arrived()).await {
                break end;
            }
            if let Err(end) = self.read(&stop).await {
                break end;
            }
        };
        let is_written = match end {
            End::Closed => return,
            End::Protocol(error) => Box::pin(self.refuse(&error)).await,
            End::Asked => Box::pin(self.finish()).await.is_ok(),
        };
        if is_written {
            let _ = self.stream.shutdown().await;
        }
    }

    /// Answers with the error after all other replies.
    async fn refuse(&mut self, error: &ProtocolError) -> bool {
        tracing::debug!(client = %self.session.client.address, %error, "closing a connection");
        if self.settle().await.is_err() {
            return false;
        }
        self.output.push(&Failure::other(error).into(), self.session.version);
        self.write().await.is_ok()
    }

    /// Runs all requests that have arrived, and writes their replies.
    async fn run_arrived(&mut self) -> Result<(), End> {
        let mut commands = 0;
        loop {
            self.decoder.set_strangers(self.session.is_strangers());
            match self.decoder.decode(&mut self.input) {
                Ok(Some(arguments)) => self.begin(arguments).await?,
                Ok(None) => break,
                Err(error) => return Err(End::Protocol(error)),
            }
            commands += 1;
            if self.session.is_ending {
                return Err(End::Asked);
            }
        }
        self.session.keys.door.count_commands(commands);
        self.finish().await?;
        Ok(())
    }

    /// Waits for more bytes. An idle connection has no buffers.
    async fn read(&mut self, stop: &CancellationToken) -> Result<(), End> {
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        self.output.shrink(KEPT_LEN);
        let has_begun = self.decoder.has_begun() || !self.input.is_empty();
        self.session.client.enter(if has_begun { State::Stalled } else { State::Idle });
        let len = self.take_room()?;
        if let Some(chunk) = self.backlog.pop() {
            self.input.extend_from_slice(&chunk);
            self.session.client.enter(State::Busy);
            // A long backlog must not keep other connections waiting.
            tokio::task::yield_now().await;
            return Ok(());
        }
        let Self { stream, input, .. } = self;
        let read = poll_fn(|cx| {
            input.reserve(len);
            let read = pin!(stream.read_buf(input)).poll(cx);
            if read.is_pending() && input.is_empty() {
                *input = BytesMut::new();
            }
            read
        });
        let read = tokio::select! {
            read = read => read?,
            () = stop.cancelled() => 0,
        };
        self.session.client.enter(State::Busy);
        if read == 0 { Err(End::Closed) } else { Ok(()) }
    }

    /// Takes room for the request that is arriving, or gives it back. Returns the number of bytes to read.
    fn take_room(&mut self) -> Result<usize, End> {
        let queued = self.queue.as_ref().map_or(0, |queue| queue.len);
        let needed = self.decoder.needed() + queued;
        if needed <= SHORT_LEN {
            self.room = None;
            return Ok(READ_LEN);
        }
        let needed = needed.div_ceil(ROOM_UNIT);
        let held = self.room.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        if needed > held {
            let more = u32::try_from(needed - held).unwrap_or(u32::MAX);
            let more = self.session.keys.door.room.clone().try_acquire_many_owned(more);
            let more = more.map_err(|_| End::Protocol(ProtocolError::TooBig("requests at the same time")))?;
            match &mut self.room {
                Some(room) => room.merge(more),
                None => self.room = Some(more),
            }
        }
        Ok(self.decoder.needed().clamp(READ_LEN, READ_LEN_LONG))
    }

    /// Writes the replies of all commands under way.
    async fn finish(&mut self) -> std::io::Result<()> {
        while let Some(first) = self.under_way.pop_front() {
            self.reply(first).await?;
            if self.output.len() >= WRITE_LEN {
                self.write().await?;
            }
        }
        self.write().await
    }

    async fn write(&mut self) -> std::io::Result<()> {
        if self.output.len() == 0 {
            return Ok(());
        }
        match poll_fn(|cx| Poll::Ready(self.output.poll_send(&mut self.stream, cx))).await {
            Poll::Ready(sent) => sent,
            // Boxed, so that idle connections need no memory for it.
            Poll::Pending => Box::pin(self.write_and_read_ahead()).await,
        }
    }

    /// Waits for the client to take its replies. Fails if it has stalled while others need the memory.
    async fn write_and_read_ahead(&mut self) -> std::io::Result<()> {
        let mut is_reading = !self.session.is_strangers();
        let Self { stream, output, backlog, session: Session { client, keys, .. }, .. } = self;
        let budget = &keys.door.budget;
        let _charge = budget.charge(output.len());
        client.enter(State::Stalled);
        let mut moved_at = Instant::now();
        loop {
            // One client's requests leave half of the budget to the replies of all.
            let wants_more = is_reading && backlog.len() < budget.limit() / 2;
            let (is_exhausted, unsent) = (budget.is_exhausted(), output.len());
            let progress = poll_fn(|cx| {
                if let Poll::Ready(sent) = output.poll_send(stream, cx) {
                    return Poll::Ready(sent.map(|()| Progress::Sent));
                }
                let read = if wants_more && !is_exhausted {
                    backlog.poll_fill(stream, budget, cx)
                } else {
                    Poll::Pending
                };
                match read {
                    // The client may have closed only its own direction.
                    Poll::Ready(Ok(0) | Err(_)) => Poll::Ready(Ok(Progress::InputEnded)),
                    Poll::Pending if output.len() == unsent => Poll::Pending,
                    Poll::Ready(Ok(_)) | Poll::Pending => Poll::Ready(Ok(Progress::Moved)),
                }
            });
            let evicted = async {
                sleep_until(moved_at + STALL_MAX).await;
                budget.exhausted().await;
            };
            let progress = tokio::select! {
                biased;
                progress = progress => progress?,
                () = budget.available(), if wants_more && is_exhausted => continue,
                () = evicted => {
                    keys.door.config.metrics.evicted();
                    tracing::warn!(
                        client = %client.address,
                        "a Redis client does not read its replies, so its connection is closed: others need the memory"
                    );
                    return Err(std::io::ErrorKind::TimedOut.into());
                }
            };
            match progress {
                Progress::Sent => break,
                Progress::Moved => {
                    moved_at = Instant::now();
                    client.enter(State::Stalled);
                }
                Progress::InputEnded => is_reading = false,
            }
        }
        client.enter(State::Busy);
        Ok(())
    }

    /// Waits for the oldest command, and appends its reply.
    async fn reply(&mut self, under_way: UnderWay) -> std::io::Result<()> {
        let UnderWay { spec, running, begun, version, .. } = under_way;
        let answer = if spec.name == "wait" { self.unless_gone(running).await? } else { running.await };
        if let Some(operation) = spec.operation() {
            self.session.keys.door.config.metrics.answered(operation, outcome(&answer), begun.elapsed());
        }
        let reply = answer.unwrap_or_else(Reply::from);
        self.value_len = reply.len().max(self.value_len - self.value_len / 8);
        if let Some(version) = version {
            self.output.push(&reply, version);
        }
        Ok(())
    }

    /// Waits for a command that may take for ever. It ends when the client closes the connection.
    async fn unless_gone(&mut self, mut running: Running) -> std::io::Result<Answer> {
        loop {
            if let Ok(answer) = timeout(GONE_CHECK_INTERVAL, &mut running).await {
                return Ok(answer);
            }
            let state = self.stream.get_ref().ready(Interest::READABLE).now_or_never().transpose()?;
            if state.is_some_and(Ready::is_read_closed) {
                return Err(std::io::ErrorKind::ConnectionReset.into());
            }
        }
    }

    /// Starts a command. It may still be under way when this returns.
    async fn begin(&mut self, arguments: Vec<Bytes>) -> Result<(), End> {
        if speaks_http(&arguments[0]) {
            tracing::warn!(
                client = %self.session.client.address,
                "a Redis client speaks HTTP, so its connection is closed: a web page may try to reach the keys"
            );
            return Err(End::Closed);
        }
        let spec = match checked(&arguments) {
            Ok(spec) => spec,
            Err((spec, failure)) => return self.reject(spec, failure).await,
        };
        if let Err(failure) = spec.check(&self.session) {
            return self.reject(Some(spec), failure).await;
        }
        self.session.client.about().command = spec.name;
        match (&mut self.queue, spec.run) {
            (Some(_), Run::Register) if spec.name == "watch" => {
                self.answer(Err(Failure::fixed("ERR WATCH inside MULTI is not allowed"))).await
            }
            (Some(_), Run::Register) => self.reject(Some(spec), refused(spec)).await,
            (Some(queue), Run::Keys(..) | Run::Session(_) | Run::Commands(_) | Run::Subcommand)
                if !matches!(spec.name, "quit" | "reset") =>
            {
                queue.push(spec, arguments).map_err(End::Protocol)?;
                self.session.client.about().queued = Some(queue.commands.len());
                self.answer(Ok(Reply::Status("QUEUED".into()))).await
            }
            _ => {
                if spec.name == "reset" {
                    self.queue = None;
                }
                self.execute(spec, arguments).await
            }
        }
    }

    /// Refuses a command. Then `EXEC` does nothing either.
    async fn reject(&mut self, spec: Option<&'static Spec>, failure: Failure) -> Result<(), End> {
        let is_exec = spec.is_some_and(|spec| matches!(spec.run, Run::Exec));
        let failure = match &mut self.queue {
            _ if is_exec => {
                self.queue = None;
                let text = failure.into_text();
                Failure::new(format!(
                    "EXECABORT Transaction discarded because of: {}",
                    text.trim_start_matches("ERR ")
                ))
            }
            Some(queue) => {
                queue.is_broken = true;
                failure
            }
            None => failure,
        };
        self.answer(Err(failure)).await
    }

    async fn execute(&mut self, spec: &'static Spec, arguments: Vec<Bytes>) -> Result<(), End> {
        match spec.run {
            Run::Keys(access, start) => {
                let begun = Instant::now();
                let mut footprint = Footprint::new(spec, access, &arguments);
                self.make_way(&mut footprint).await?;
                let running = start(&self.session.keys, &arguments);
                let running = running.unwrap_or_else(|failure| Box::pin(std::future::ready(Err(failure))));
                let version = self.wants_reply().then_some(self.session.version);
                self.under_way.push_back(UnderWay { spec, footprint, running, begun, version });
                Ok(())
            }
            Run::Session(run) => {
                self.settle().await?;
                let door = self.session.keys.door.clone();
                let answer = run(&mut self.session, &door, &arguments);
                self.answer(answer).await
            }
            Run::Commands(run) => self.answer(run(COMMANDS, &arguments)).await,
            Run::Register | Run::Subcommand => self.answer(Err(refused(spec))).await,
            Run::Multi if self.queue.is_some() => {
                self.answer(Err(Failure::fixed("ERR MULTI calls can not be nested"))).await
            }
            Run::Multi => {
                self.queue = Some(Queue::default());
                self.session.client.about().queued = Some(0);
                self.answer(Ok(Reply::OK)).await
            }
            Run::Discard => {
                let answer = match self.queue.take() {
                    Some(_) => Ok(Reply::OK),
                    None => Err(Failure::fixed("ERR DISCARD without MULTI")),
                };
                self.session.client.about().queued = None;
                self.answer(answer).await
            }
            Run::Exec => self.exec().await,
        }
    }

    /// Runs the commands since `MULTI`. Their replies are the elements of one list.
    async fn exec(&mut self) -> Result<(), End> {
        self.session.client.about().queued = None;
        let Some(queue) = self.queue.take() else {
            return self.answer(Err(Failure::fixed("ERR EXEC without MULTI"))).await;
        };
        if queue.is_broken {
            let text = "EXECABORT Transaction discarded because of previous errors.";
            return self.answer(Err(Failure::fixed(text))).await;
        }
        self.settle().await?;
        if self.wants_reply() {
            self.output.begin_array(queue.commands.len());
        }
        self.session.keys.is_batch = true;
        for (spec, arguments) in queue.commands {
            Box::pin(self.execute(spec, arguments)).await?;
        }
        self.session.keys.is_batch = false;
        self.settle().await
    }

    /// Appends a reply that is ready.
    async fn answer(&mut self, answer: Answer) -> Result<(), End> {
        self.settle().await?;
        if self.wants_reply() {
            self.output.push(&answer.unwrap_or_else(Reply::from), self.session.version);
        }
        if self.output.len() >= WRITE_LEN {
            self.write().await?;
        }
        Ok(())
    }

    /// Whether the client wants the reply to this command (`CLIENT REPLY`).
    fn wants_reply(&mut self) -> bool {
        let (wants, next) = match self.session.replies {
            Replies::On => (true, Replies::On),
            Replies::Off => (false, Replies::Off),
            Replies::SkipNext => (false, Replies::Skip),
            Replies::Skip => (false, Replies::On),
        };
        self.session.replies = next;
        wants
    }

    /// Waits for all commands under way.
    async fn settle(&mut self) -> Result<(), End> {
        while !self.under_way.is_empty() {
            self.retire().await?;
        }
        Ok(())
    }

    /// Waits for the oldest command.
    async fn retire(&mut self) -> Result<(), End> {
        if let Some(first) = self.under_way.pop_front() {
            self.reply(first).await?;
        }
        if self.output.len() >= WRITE_LEN {
            self.write().await?;
        }
        Ok(())
    }

    /// Waits until a command can run beside those that are left.
    async fn make_way(&mut self, footprint: &mut Footprint) -> Result<(), End> {
        let most = (VALUES_LEN / self.value_len.max(1)).clamp(1, COMMANDS_MAX);
        loop {
            footprint.begin_in(self.session.keys.door.reads.generation());
            let is_excluded = self.under_way.iter().any(|other| other.footprint.excludes(footprint));
            if self.under_way.len() < most && !is_excluded {
                return Ok(());
            }
            self.retire().await?;
        }
    }
}

fn outcome(answer: &Answer) -> Outcome {
    match answer {
        Ok(Reply::Null) => Outcome::NotFound,
        Ok(_) => Outcome::Ok,
        Err(failure) => failure.outcome(),
    }
}

/// Whether a browser sends these lines. A web page can make it send any text to any port.
fn speaks_http(command: &[u8]) -> bool {
    command.eq_ignore_ascii_case(b"POST") || command.eq_ignore_ascii_case(b"Host:")
}

/// Serves a client, and closes the connection at once if somebody asks for it.
pub(crate) async fn serve(stream: TcpStream, session: Session, stop: CancellationToken) {
    let (client, door): (_, Arc<Door>) = (session.client.clone(), session.keys.door.clone());
    let _open = door.config.metrics.connected();
    let serving = async {
        client.enter(State::Stalled);
        match Stream::open(stream, door.config.tls.as_ref()).await {
            Ok(stream) => Connection::new(stream, session).run(stop).await,
            Err(error) => {
                tracing::debug!(client = %client.address, %error, "no encryption with a Redis client");
            }
        }
    };
    let _ = client.closed.run_until_cancelled(serving).await;
    door.clients.remove(client.id);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Thousands of connections may be idle, and each has such a task.
    #[test]
    fn the_task_of_a_connection_is_small() {
        const LEN_MAX: usize = 4_096;
        fn len<A, B, C, F: Future>(_: impl Fn(A, B, C) -> F) -> usize {
            size_of::<F>()
        }
        assert!(len(serve) <= LEN_MAX, "it has {} bytes", len(serve));
    }
}
