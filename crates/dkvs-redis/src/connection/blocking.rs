//! The commands that wait for data: the blocking pops such as `BLPOP`, and `XREAD` and `XREADGROUP`.
//!
//! In a bundle, a command that finds nothing stays with the bundle's writer, which serves it in the step that brings
//! its data. The connection only keeps the time, and watches its client:
//!
//! ```text
//!   try ──nothing──> wait at the writer ──┬── served ─────────────────> reply
//!                                         └── timeout ──> last try ───> reply
//! ```
//! A plain register has no writer, so there the connection tries again whenever a [queue](crate::keyspace::blocked)
//! wakes it. A queue counts its key's elements when it is created and after each change, so it misses no write.
//!
//! ```text
//!   try ──nothing──> join the queues of the keys ──> wait ──woken──> try again ──> reply
//!                                                     ^──────nothing─────┘
//! ```
//! Each try is an ordinary step: a [pop](crate::keyspace::pops) or a [read of streams](crate::keyspace::stream_reads).
//! So each element is delivered to one client.

use std::pin::pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dkvs_commands::{BlockingPop, Reply as OperationReply, StreamRead};
use dkvs_core::keyspace::{Keyspace, RegisterName};
use dkvs_resp::Reply;
use dkvs_transaction::Wait;
use dkvs_transaction::failure::Failure;
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt, poll};
use tokio::time::{Instant, sleep, timeout};

use super::tracked::{KeyUse, NO_COMMAND};
use super::{Connection, End};
use crate::commands::handlers::streams::reply_to;
use crate::commands::handlers::values::with_key;
use crate::commands::plan::{answer, finished};
use crate::commands::spec::{Answer, Spec};
use crate::keyspace::blocked::{KEYS_MAX, Wanted};
use crate::keyspace::pops::Popped;
use crate::keyspace::stream_reads;

/// How long a connection that its front end closes waits for what may just have been popped for it.
const LAST_TRY_MAX: Duration = Duration::from_millis(200);

/// A command that may wait, in its database.
struct Blocking {
    command: BlockingCommand,
    keyspace: Keyspace,
    begun: Instant,
    /// How long it may wait. `None` if it does not.
    timeout: Option<Duration>,
    /// Set while it waits at the writer of its bundle.
    at_writer: Option<AtWriter>,
}

struct AtWriter {
    wait: Wait,
    tried: BoxFuture<'static, Tried>,
}

enum BlockingCommand {
    Pop(BlockingPop),
    Read(StreamRead),
}

/// The data that a successful try has found.
enum Found {
    Elements(Box<Popped>),
    /// The replies of the streams.
    Entries(Vec<OperationReply>),
}

/// The result of a try; `None` if it has found nothing.
type Tried = Result<Option<Found>, Failure>;

impl Connection {
    pub(super) async fn run_blocking(
        &mut self,
        spec: &'static Spec,
        arguments: Vec<Bytes>,
    ) -> Result<(), End> {
        // The futures before and after the wait are boxed, to keep a waiting client small.
        Box::pin(self.flush_pipeline()).await?;
        let mut blocking = match Box::pin(self.parse_blocking(spec, &arguments)).await {
            Ok(blocking) => blocking,
            Err(failure) => return Box::pin(self.answer_to(spec.name, Err(failure))).await,
        };
        let ticket = self.session.front_end().blocked.ticket();
        if spec.reads_streams && spec.may_write(&arguments) {
            for key in blocking.command.keys() {
                self.session.caller.note_register_change(blocking.keyspace.db(), key);
            }
        }
        let mut tried = Box::pin(self.try_once(&mut blocking, None)).await?;
        self.show(spec, &arguments, tried.as_ref().err());
        // The time spent blocked does not count as latency.
        let took = blocking.begun.elapsed();
        let slow = self.if_slow(spec, &arguments, took);
        // The arguments would keep the input buffer alive during the wait.
        drop(arguments);
        if matches!(tried, Ok(None)) && blocking.timeout.is_some() {
            self.write().await?;
            tried = self.wait(&mut blocking, ticket).await?;
        }
        if let Some(command) = slow {
            self.log_slow(*command);
        }
        Box::pin(self.reply_to_blocking(spec, blocking.command, tried, took)).await
    }

    async fn parse_blocking(&mut self, spec: &Spec, arguments: &[Bytes]) -> Result<Blocking, Failure> {
        let begun = Instant::now();
        let command = BlockingCommand::parse(spec, arguments)?;
        let keyspace = self.keyspace(self.session.caller.db).await?;
        if command.is_move() && keyspace.shared_register().is_none() {
            return Err(Failure::needs_bundle(spec.name));
        }
        if keyspace == Keyspace::Quorum {
            return Err(self.session.front_end().refuse(&spec.name.to_uppercase()));
        }
        let timeout = command.timeout().filter(|_| !self.session.caller.is_in_exec);
        Ok(Blocking { command, keyspace, begun, timeout, at_writer: None })
    }

    /// `woken_by` is the key whose queue has woken the client, and `None` for the first try.
    async fn try_once(&mut self, blocking: &mut Blocking, woken_by: Option<Bytes>) -> Result<Tried, End> {
        let keyspace = blocking.keyspace;
        let front_end = self.session.caller.front_end.clone();
        let tracked = self.session.caller.tracked.clone();
        match &mut blocking.command {
            BlockingCommand::Pop(pop) if keyspace.shared_register().is_some() => {
                self.session.caller.note_register_change(keyspace.db(), b"");
                let (wait, popping) =
                    Popped::take_in_bundle(&front_end.registers, keyspace.db(), pop, blocking.begun, tracked);
                if blocking.timeout.is_none() {
                    wait.time_out();
                }
                let mut tried = popping
                    .map_ok(|popped| popped.is_final().then(|| Found::Elements(Box::new(popped))))
                    .boxed();
                let first_try = async {
                    tokio::select! {
                        biased;
                        tried = &mut tried => Some(tried),
                        () = wait.until_blocked(), if blocking.timeout.is_some() => None,
                    }
                };
                let ended = self.unless_closed(first_try).await?;
                blocking.at_writer = ended.is_none().then_some(AtWriter { wait, tried });
                Ok(ended.unwrap_or(Ok(None)))
            }
            BlockingCommand::Pop(pop) => {
                // As in Redis, a value of another type is an error on the first try, but is ignored after a wake-up.
                let ends = if woken_by.is_none() { Popped::is_final } else { Popped::has_elements };
                let name = |key: &Bytes| RegisterName { db: keyspace.db(), key: key.clone() };
                let claimed = |key: &Bytes| front_end.blocked.claimed(name(key), pop);
                let claims = match woken_by {
                    // A new client leaves one element for each client that is already waiting.
                    None => pop.keys.iter().map(|key| (key.clone(), claimed(key))).collect(),
                    Some(key) => vec![(key, 0)],
                };
                let popping = Popped::take_first(&front_end.registers, keyspace.db(), pop, claims);
                let popped = self.unless_closed(popping).await?;
                if let Ok(Some(popped)) = &popped {
                    self.session.caller.note_register_change(popped.name.db, &popped.name.key);
                }
                Ok(popped.map(|popped| popped.filter(ends).map(Box::new).map(Found::Elements)))
            }
            BlockingCommand::Read(read) => {
                let reading = stream_reads::try_read(&front_end.registers, keyspace, read, tracked.as_ref());
                let replies = self.attend(reading).await;
                Ok(replies.map(|replies| replies.map(Found::Entries)))
            }
        }
    }

    /// Awaits a pop, and ends the connection if its client has disconnected meanwhile. The popped elements are then put
    /// back.
    async fn unless_closed<A>(&mut self, popping: impl Future<Output = A>) -> Result<A, End> {
        let popped = self.attend(popping).await;
        // Inside `EXEC` the connection stays open, because the remaining commands must run even without a client.
        if !self.session.caller.is_in_exec && poll!(pin!(self.until_closed())).is_ready() {
            return Err(End::Asked);
        }
        Ok(popped)
    }

    /// Waits until the command has its data, or its timeout has passed.
    async fn wait(&mut self, blocking: &mut Blocking, ticket: u64) -> Result<Tried, End> {
        let front_end = self.session.caller.front_end.clone();
        let reserved =
            blocking.command.wanted().and_then(|wanted| Ok((front_end.blocked.reserve(&wanted)?, wanted)));
        let (_memory, wanted) = match (reserved, blocking.at_writer.take()) {
            (Ok(reserved), at_writer) => {
                blocking.at_writer = at_writer;
                reserved
            }
            (Err(failure), Some(at_writer)) => {
                return Ok(self.try_last(at_writer).await.and_then(|found| found.ok_or(failure).map(Some)));
            }
            (Err(failure), None) => return Ok(Err(failure)),
        };
        let _blocked = front_end.config.metrics.blocked.charge(1);
        if blocking.keyspace.shared_register().is_some() {
            drop(wanted);
            return self.wait_in_bundle(blocking).await;
        }
        let waiter = front_end.blocked.join(&front_end.registers, wanted, blocking.keyspace.db(), ticket);
        // The timeout interrupts only a wait, never a try, whose result may be the only record of what it has popped.
        while let Some(woken) = self.wait_for(waiter.woken(), blocking.deadline()).await? {
            if blocking.command.may_write()
                && let Some(failure) = self.confirm_client().await?
            {
                return Ok(Err(failure));
            }
            let tried = match woken {
                Ok(key) => Box::pin(self.try_once(blocking, Some(key))).await?,
                Err(failure) => Err(failure),
            };
            if !matches!(tried, Ok(None)) {
                return Ok(tried);
            }
        }
        // A try that ends long after the timeout may have missed what has arrived in time.
        let is_overdue =
            blocking.deadline().is_some_and(|deadline| deadline.elapsed() > front_end.cluster.timeout());
        if is_overdue && !front_end.absences().is_recent() {
            return Box::pin(self.try_once(blocking, None)).await;
        }
        Ok(Ok(None))
    }

    async fn wait_in_bundle(&mut self, blocking: &mut Blocking) -> Result<Tried, End> {
        loop {
            let BlockingCommand::Read(read) = &blocking.command else {
                let at_writer =
                    blocking.at_writer.take().expect("a pop that has found nothing is at the writer");
                return self.wait_at_writer(at_writer, blocking.deadline()).await;
            };
            // A read waits only after its first try, which has replaced each `$` with an id.
            let registers = &self.session.front_end().registers;
            let (wait, found) =
                stream_reads::await_entries(registers, blocking.keyspace.db(), read, blocking.begun);
            let tried = found.map_ok(|replies| replies.map(Found::Entries)).boxed();
            let is_cached =
                read.group.is_none() && self.session.caller.tracked.as_ref().is_some_and(|it| it.is_cached);
            let tried = match self.wait_at_writer(AtWriter { wait, tried }, blocking.deadline()).await? {
                // An ordinary try makes do with fewer entries at a limit, and lets tracking know of its keys.
                Err(failure) if failure.is_limit() => Box::pin(self.try_once(blocking, None)).await?,
                Ok(Some(_)) if is_cached => Box::pin(self.try_once(blocking, None)).await?,
                tried => return Ok(tried),
            };
            if !matches!(tried, Ok(None)) {
                return Ok(tried);
            }
        }
    }

    async fn wait_at_writer(
        &mut self,
        mut at_writer: AtWriter,
        deadline: Option<Instant>,
    ) -> Result<Tried, End> {
        let tried = match self.wait_for(&mut at_writer.tried, deadline).await {
            Ok(Some(tried)) => tried,
            Ok(None) => self.try_last(at_writer).await,
            Err(end) if self.stop.is_cancelled() => {
                match timeout(LAST_TRY_MAX, self.try_last(at_writer)).await {
                    Ok(found @ Ok(Some(_))) => found,
                    _ => return Err(end),
                }
            }
            Err(end) => return Err(end),
        };
        // The elements go back if the client has left meanwhile, perhaps while this server was absent.
        let can_go_back = matches!(&tried, Ok(Some(Found::Elements(popped))) if popped.can_go_back());
        if can_go_back && let Some(failure) = self.confirm_client().await? {
            return Ok(Err(failure));
        }
        self.unless_closed(async { tried }).await
    }

    /// Ends the wait at the writer, which may just have served the command. A nil needs this try's barrier: a writer
    /// that is cut off cannot know that the keys are still empty.
    async fn try_last(&mut self, AtWriter { wait, tried }: AtWriter) -> Tried {
        wait.time_out();
        self.attend(tried).await
    }

    /// Awaits `event` while the client is there, and sends it its invalidations. Returns `None` at the `deadline`.
    async fn wait_for<A>(
        &mut self,
        event: impl Future<Output = A>,
        deadline: Option<Instant>,
    ) -> Result<Option<A>, End> {
        let mut event = pin!(event);
        let time_left =
            || deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()));
        loop {
            if self.input.is_empty() {
                // A client may wait for hours, and needs no buffer meanwhile.
                self.input = BytesMut::new();
            }
            let client = self.session.client.clone();
            tokio::select! {
                biased;
                () = self.until_gone() => return Err(End::Closed),
                event = &mut event, if !time_left().is_zero() => return Ok(Some(event)),
                () = sleep(time_left()) => return Ok(None),
                () = client.invalidations.until_any() => {
                    // The try that finds data registers the command's keys for tracking again, so no invalidation has
                    // to wait for the command's reply.
                    Box::pin(self.deliver_invalidations(NO_COMMAND)).await?;
                    Box::pin(self.write()).await?;
                }
            }
        }
    }

    async fn reply_to_blocking(
        &mut self,
        spec: &Spec,
        command: BlockingCommand,
        mut tried: Tried,
        took: Duration,
    ) -> Result<(), End> {
        let is_pop = matches!(command, BlockingCommand::Pop(_));
        if self.may_track() {
            let may_write = spec.may_write(&[]);
            let key_use = KeyUse { may_read: !may_write, may_write };
            let caller = &self.session.caller;
            self.track_keys(command.keys().iter(), key_use, caller.db, caller.tracked.as_ref());
            self.deliver_invalidations(self.command_number()).await?;
        }
        let answer = self.answer_of(command, &mut tried).await;
        self.count_answer(spec, &[], &answer, took);
        self.answer_to(spec.name, answer).await?;
        if is_pop {
            // The popped elements exist nowhere else, so the reply is sent now, whatever follows in the pipeline.
            self.write().await?;
        }
        if let Ok(Some(Found::Elements(popped))) = tried
            && !self.presence.is_unreachable()
        {
            popped.delivered();
        }
        Ok(())
    }

    async fn answer_of(&mut self, command: BlockingCommand, tried: &mut Tried) -> Answer {
        let front_end = self.session.front_end();
        match (tried, command) {
            (Err(failure), _) => Err(failure.clone()),
            (Ok(Some(Found::Elements(moved))), command) if command.is_move() => answer(&moved.reply),
            (Ok(Some(Found::Elements(popped))), BlockingCommand::Pop(pop)) => {
                let finish = Box::new(|replies: &[OperationReply]| answer(&replies[0]));
                let elements = finished(front_end, finish, [popped.reply.clone()]).await?;
                Ok(with_key(popped.name.key.clone(), elements, pop.count.is_some()))
            }
            (Ok(Some(Found::Entries(replies))), BlockingCommand::Read(read)) => {
                let finish = Box::new(move |replies: &[OperationReply]| reply_to(&read, replies));
                finished(front_end, finish, std::mem::take(replies)).await
            }
            (Ok(_), _) => Ok(Reply::NullArray),
        }
    }
}

impl Blocking {
    /// `None` if it waits for ever.
    fn deadline(&self) -> Option<Instant> {
        self.begun.checked_add(self.timeout?)
    }
}

impl BlockingCommand {
    fn parse(spec: &Spec, arguments: &[Bytes]) -> Result<Self, Failure> {
        let too_many = |what| Failure::limit(format_args!("{what} cannot have more than {KEYS_MAX} keys"));
        if spec.reads_streams {
            let read = StreamRead::parse(&arguments[0], &arguments[1..])?;
            if read.keys.len() > KEYS_MAX { Err(too_many("a read of streams")) } else { Ok(Self::Read(read)) }
        } else {
            let pop = BlockingPop::parse(&arguments[0], &arguments[1..])?;
            if pop.keys.len() > KEYS_MAX { Err(too_many("a blocking pop")) } else { Ok(Self::Pop(pop)) }
        }
    }

    fn keys(&self) -> &[Bytes] {
        match self {
            Self::Pop(pop) => &pop.keys,
            Self::Read(read) => &read.keys,
        }
    }

    fn may_write(&self) -> bool {
        match self {
            Self::Pop(_) => true,
            Self::Read(read) => read.group.is_some(),
        }
    }

    fn is_move(&self) -> bool {
        matches!(self, Self::Pop(pop) if pop.is_move())
    }

    /// `None` for a read without `BLOCK`.
    fn timeout(&self) -> Option<Duration> {
        let ms = match self {
            Self::Pop(pop) => pop.timeout_ms.unwrap_or(0),
            Self::Read(read) => read.block_ms?,
        };
        Some(if ms == 0 { Duration::MAX } else { Duration::from_millis(ms) })
    }

    fn wanted(&self) -> Result<Wanted, Failure> {
        match self {
            Self::Pop(pop) => Ok(Wanted::elements(pop)),
            Self::Read(read) => Wanted::entries(read),
        }
    }
}
