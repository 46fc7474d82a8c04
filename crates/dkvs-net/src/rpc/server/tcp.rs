//! Accepts TCP connections, and serves those that carry one call at a time.
//!
//! Memory for a request is allocated as its bytes arrive, because the announced length is untrusted. If the budget runs
//! out, the server discards the rest of the request and answers *overloaded*.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;
use dkvs_metrics::Permit;
use dkvs_proto::frame::{Frame, FrameHeader, Kind};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::responder::Caller;
use super::{Service, Serving};
use crate::counters::Counters;
use crate::dyn_socket::DynStream;
use crate::event_loop::others_first;
use crate::link::wire::{LINK_INDEX, Wire};
use crate::rpc::client::tcp::WORKING_PAUSE;
use crate::seal::channels::{Greeted, Sender};
use crate::seal::stream::{SealedStream, read_hello};
use crate::tcp::connections::{Awaited, StreamPermit};
use crate::tcp::framing::{BODY_CHUNK_LEN, FramePrefix, malformed, read_head, write_answer};
use crate::udp::datagrams::Datagrams;

/// Answers up to this length bypass the budget. Answers to puts are far shorter, so an executed put is never reported
/// as refused.
const SHORT_ANSWER_LEN: usize = 1 << 20;

/// Serves connections until the port is closed.
pub(super) async fn accept<V: Service>(serving: Rc<Serving>, service: Rc<V>) {
    let closed = serving.shared.closed.clone();
    loop {
        let accepted = tokio::select! {
            biased;
            () = closed.cancelled() => return,
            accepted = serving.shared.socket.accept() => accepted,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a TCP connection; trying again");
                // Usually the process is out of file descriptors. Give other tasks time to close some.
                sleep(WORKING_PAUSE).await;
                continue;
            }
        };
        let Some(stream_permit) = serving.streams.take() else {
            Counters::count(&serving.shared.counters.overloaded);
            continue;
        };
        let serving = serving.clone();
        let service = service.clone();
        let closed = closed.clone();
        tokio::task::spawn_local(async move {
            let served = tokio::select! {
                biased;
                () = closed.cancelled() => Ok(()),
                served = serving.serve_stream(stream, stream_permit, from, &service) => served,
            };
            if let Err(error) = served {
                tracing::debug!(%from, %error, "a TCP connection failed");
            }
        });
        // An evicted connection keeps its descriptor until its task has run.
        others_first().await;
    }
}

/// A request whose answer is not yet written. A graceful shutdown waits for it.
struct Unanswered<'a>(&'a Serving);

impl<'a> Unanswered<'a> {
    fn begin(serving: &'a Serving) -> Self {
        serving.begun();
        serving.on_streams.set(serving.on_streams.get() + 1);
        Self(serving)
    }
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        self.0.on_streams.set(self.0.on_streams.get() - 1);
        self.0.served();
    }
}

impl Serving {
    async fn serve_stream<V: Service>(
        self: &Rc<Self>,
        mut stream: DynStream,
        stream_permit: StreamPermit,
        from: SocketAddr,
        service: &Rc<V>,
    ) -> io::Result<()> {
        let hello = stream_permit.wait(Awaited::Request, read_hello(&mut stream)).await?;
        let greet = |datagrams: &mut Datagrams| datagrams.channels.greeted_by_stream(Instant::now(), &hello);
        let greeted = self.shared.with(greet).map_err(|junk| malformed(&junk.to_string()));
        let Greeted { answer, sender, credential, keys, index } = greeted?;
        stream_permit.wait(Awaited::Rest, stream.write_all(&answer)).await?;
        let serving = async {
            if index == LINK_INDEX {
                return self.serve_link(Wire::new(stream, keys), &stream_permit, sender, from, service).await;
            }
            // Protect the connection from eviction by newer ones until its first request has arrived.
            stream_permit.shield(true);
            let stream = SealedStream::new(stream, keys, sender.session);
            self.serve_requests(stream, &stream_permit, sender, from, service).await
        };
        tokio::select! {
            biased;
            () = self.shared.config.keys.until_refused(&credential) => {
                Err(malformed("its credential is no longer accepted"))
            }
            served = serving => served,
        }
    }

    async fn serve_requests<V: Service>(
        self: &Rc<Self>,
        mut stream: SealedStream<DynStream>,
        stream_permit: &StreamPermit,
        sender: Sender,
        from: SocketAddr,
        service: &Rc<V>,
    ) -> io::Result<()> {
        loop {
            let head = stream_permit.wait(Awaited::Request, read_head(&mut stream)).await?;
            let id = head.frame.id;
            // This permit covers the bytes of the request and of its answer, and is held until the answer is written.
            // `stream_permit` is the connection's slot.
            let mut permit = self.budgets(head.frame.kind).stream_bytes.empty_permit();
            let body = self.read_body(&mut stream, stream_permit, &head, &mut permit).await?;
            stream_permit.shield(false);
            let _unanswered = Unanswered::begin(self);
            let (kind, body) = match body {
                Some(body) => self.answer_to(sender, &head, body, from, service).await?,
                None => (Kind::Overloaded, Bytes::new()),
            };
            let has_capacity = body.len() <= SHORT_ANSWER_LEN || self.take_capacity(&mut permit, body.len());
            let answer = if has_capacity {
                Frame::answer(kind, id, &body)
            } else {
                Frame::answer(Kind::Overloaded, id, &[])
            };
            let written = async {
                write_answer(&mut stream, &answer).await?;
                stream.flush().await
            };
            stream_permit.wait(Awaited::Rest, written).await?;
        }
    }

    /// Grows the permit by `len` bytes. If the budget is exhausted, closes stalled connections to free their permits.
    fn take_capacity(&self, permit: &mut Permit, len: usize) -> bool {
        let has_capacity = permit.try_grow_capped(len);
        if !has_capacity {
            Counters::count(&self.shared.counters.overloaded);
            self.streams.close_stalled();
        }
        has_capacity
    }

    /// Reads a request's body. If the budget runs out, reads and discards the rest, and returns `None`.
    async fn read_body(
        &self,
        stream: &mut SealedStream<DynStream>,
        stream_permit: &StreamPermit,
        head: &FramePrefix,
        permit: &mut Permit,
    ) -> io::Result<Option<Vec<u8>>> {
        let mut body = Vec::new();
        let mut left = head.frame.body_len;
        let mut has_capacity = true;
        while left > 0 {
            let chunk_len = left.min(BODY_CHUNK_LEN);
            if has_capacity && !self.take_capacity(permit, chunk_len) {
                has_capacity = false;
                permit.release();
            }
            if !has_capacity {
                body = Vec::new();
            }
            let start = body.len();
            if start > 0 {
                // The rest is reserved at once, because the allocator would keep the buffers that doubling leaves
                // behind. Untouched capacity takes no memory.
                body.try_reserve_exact(left)?;
            }
            body.resize(start + chunk_len, 0);
            stream_permit.wait(Awaited::Rest, stream.read_exact(&mut body[start..])).await?;
            left -= chunk_len;
        }
        if has_capacity { Ok(Some(body)) } else { Ok(None) }
    }

    async fn answer_to<V: Service>(
        self: &Rc<Self>,
        sender: Sender,
        head: &FramePrefix,
        body: Vec<u8>,
        from: SocketAddr,
        service: &Rc<V>,
    ) -> io::Result<(Kind, Bytes)> {
        let now = Instant::now();
        self.sessions.borrow_mut().seen(sender.session, head.oldest, now);
        let FrameHeader { kind, id, .. } = head.frame;
        let (answered, answer) = oneshot::channel();
        let frame = Frame { kind, id, expires: head.expires, body: &body };
        self.take_frame(now, from, sender, &frame, Caller::Stream(answered), service);
        // The request has its own copy of a long value.
        drop(body);
        answer.await.map_err(|_| malformed("a request that gets no answer"))
    }
}
