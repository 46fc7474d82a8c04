//! The link between two threads of one process: a front end and its server.
//!
//! Messages cross the link unencoded, so both sides share the bytes of a value. Each side sends the messages of a tick
//! at once, which wakes the other thread once. The caller's limit on calls in flight bounds both directions.

use std::sync::Arc;

use dkvs_proto::frame::Kind;
use dkvs_proto::message::{Answer, Request};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::seal::channels::Sender;

/// A handle for calling a server of this process; see [`Endpoint::link_locally`](crate::Endpoint::link_locally). Clones
/// reach the same server, from any thread.
#[derive(Clone, Debug)]
pub struct LocalServer(pub(crate) mpsc::UnboundedSender<LocalCaller>);

/// The server's end of a local link.
pub(crate) struct LocalCaller {
    pub(crate) sender: Sender,
    pub(crate) requests: mpsc::UnboundedReceiver<Vec<LocalRequest>>,
    pub(crate) replies: mpsc::UnboundedSender<Vec<Reply>>,
}

pub(crate) struct LocalRequest {
    pub(crate) id: u64,
    /// When the request's lease ends. Both sides have the same clock.
    pub(crate) until: Instant,
    /// Whether the caller accepts only an answer that would fit a datagram.
    pub(crate) is_short_only: bool,
    pub(crate) request: Arc<Request>,
}

/// An answer on its way back, or a notice such as `Working` or `Overloaded`.
pub(crate) struct Reply {
    pub(crate) id: u64,
    pub(crate) is_busy: bool,
    pub(crate) said: Said,
}

pub(crate) enum Said {
    Answer(Box<Answer>),
    /// A notice, or an answer that was kept for retransmissions.
    Encoded(Kind, bytes::Bytes),
}
