//! Serves a link on TCP. Messages travel on it in batches, called *records*. An empty record is a ping, or the answer
//! to one.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use dkvs_proto::frame::{Frame, Kind, end_frame, write_head};
use tokio::time::{Instant, Sleep, sleep};

use super::{OnLink, Served};
use crate::dyn_socket::DynStream;
use crate::event_loop::others_first;
use crate::link::local::{Reply, Said};
use crate::link::wire::{PROGRESS_LEN_MIN, Wire};
use crate::rpc::server::responder::Caller;
use crate::rpc::server::{Service, Serving};
use crate::seal::channels::Sender;
use crate::tcp::connections::{Awaited, StreamPermit};
use crate::tcp::framing::malformed;

/// The interval of heartbeats. A ping may be stuck behind requests, while the server does not read the link or while
/// the requests cross a slow path. The server then sends an empty record this often, in place of the ping's answer.
const HEARTBEAT: Duration = Duration::from_millis(100);

struct ServerLinkTask<'a, V> {
    serving: &'a Rc<Serving>,
    service: &'a Rc<V>,
    served: Served<'a>,
    from: SocketAddr,
    wire: Wire<DynStream>,
    is_registered: bool,
    /// The kind of request whose budget decides when the link stops being read.
    kind: Kind,
    /// Whether a ping waits for its answer. Any record will do.
    is_pinged: bool,
    heartbeat: Pin<Box<Sleep>>,
    /// When the last record was encrypted for sending. `received_len_then` is the number of bytes received by then.
    sealed_at: Instant,
    received_len_then: u64,
}

impl Serving {
    pub(in crate::rpc::server) async fn serve_link<V: Service>(
        self: &Rc<Self>,
        wire: Wire<DynStream>,
        permit: &StreamPermit,
        sender: Sender,
        from: SocketAddr,
        service: &Rc<V>,
    ) -> io::Result<()> {
        let served = Served::new(sender, false, self);
        let mut task = ServerLinkTask {
            serving: self,
            service,
            served,
            from,
            wire,
            is_registered: false,
            kind: Kind::ClientRequest,
            is_pinged: false,
            heartbeat: Box::pin(sleep(HEARTBEAT)),
            sealed_at: Instant::now(),
            received_len_then: 0,
        };
        loop {
            let awaited = if task.wire.is_within_record() { Awaited::Rest } else { Awaited::Request };
            permit.wait(awaited, poll_fn(|cx| task.poll_io(cx))).await?;
            // A busy link must not hold up the event loop.
            others_first().await;
        }
    }
}

impl<V: Service> ServerLinkTask<'_, V> {
    /// Writes a record, and reads once. Ready if either has made progress.
    fn poll_io(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let was_flushed = self.wire.is_flushed();
        let mut has_moved = self.wire.poll_flush(cx)?.is_ready() && !was_flushed;
        if self.wire.is_flushed() {
            // The first record is the answer to a ping, and empty.
            let replies = if self.wire.has_sealed() { self.served.take_record(cx) } else { Vec::new() };
            if std::mem::take(&mut self.is_pinged) || !replies.is_empty() {
                self.wire.seal(0, |into| replies.into_iter().for_each(|reply| write(reply, into)));
                self.sealed_at = Instant::now();
                self.received_len_then = self.wire.received_len();
                let _is_flushed = self.wire.poll_flush(cx)?;
                has_moved = true;
            }
        }
        // Without capacity the link is not read. The task is woken again when a record is flushed, or a request has
        // ended.
        if self.has_capacity() {
            if self.poll_receive(cx)?.is_ready() {
                self.is_pinged |= self.owes_sign_of_life();
                has_moved = true;
            }
        } else if self.wire.is_flushed() && self.heartbeat.as_mut().poll(cx).is_ready() {
            self.heartbeat.as_mut().reset(Instant::now() + HEARTBEAT);
            self.is_pinged = true;
            has_moved = true;
        }
        if has_moved { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    /// Whether bytes keep arriving, and the server has sent the caller nothing for a heartbeat's interval.
    fn owes_sign_of_life(&self) -> bool {
        let unconfirmed_len = self.wire.received_len() - self.received_len_then;
        unconfirmed_len >= PROGRESS_LEN_MIN as u64 && self.sealed_at.elapsed() >= HEARTBEAT
    }

    fn has_capacity(&self) -> bool {
        let link = &self.served.link;
        let budget = &self.serving.budgets(self.kind).stream_bytes;
        // Clients' requests wait for servers' requests. So a link that has carried a server's request is not held up by
        // the clients' budget for requests.
        let is_tight = budget.taken() > budget.limit() / 2 && link.in_progress.get() > 0;
        link.has_capacity(&self.serving.clients.stream_bytes) && !is_tight
    }

    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { serving, service, served, from, wire, is_registered, kind, is_pinged, .. } = self;
        let sender = served.link.sender;
        let received = wire.poll_receive(cx, |oldest, frames| {
            if !std::mem::replace(is_registered, true) {
                serving.links.register(&served.link);
            }
            *is_pinged |= frames.is_empty();
            let now = Instant::now();
            serving.sessions.borrow_mut().seen(sender.session, oldest, now);
            for frame in frames {
                if !frame.kind.is_request() {
                    return Err(malformed("an answer in place of a request"));
                }
                if frame.kind == Kind::ReplicaRequest {
                    *kind = frame.kind;
                }
                let caller = Caller::Link(OnLink::new(&served.link, false));
                serving.take_frame(now, *from, sender, frame, caller, service);
            }
            Ok(())
        });
        serving.wake_for_queue();
        received
    }
}

fn write(Reply { id, is_busy, said }: Reply, into: &mut Vec<u8>) {
    if is_busy {
        Frame::answer(Kind::Busy, id, &[]).write(into);
    }
    match said {
        Said::Encoded(kind, body) => Frame::answer(kind, id, &body).write(into),
        Said::Answer(answer) => {
            let start = into.len();
            write_head(answer.kind(), id, into);
            answer.encode_into(into);
            end_frame(&mut into[start..]);
        }
    }
}
