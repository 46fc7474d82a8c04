//! The task of a [local link](crate::link::local): hands requests to the server's thread, and receives its replies.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::task::{Context, Poll, ready};

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::{Body, Gone, Leaving, LinkId};
use crate::event_loop::Shared;
use crate::link::local::{LocalCaller, LocalRequest, LocalServer, Reply};
use crate::rpc::endpoint::Endpoint;
use crate::udp::datagrams::Datagrams;

impl Endpoint {
    /// Routes the calls to each given address to a server of this process, without the network. Such calls have the
    /// same leases, limits and errors as others, and the role of this endpoint's credential.
    ///
    /// Only the first call of this method has an effect.
    pub fn link_locally(&self, servers: Vec<(SocketAddr, LocalServer)>) {
        if self.shared.local.set(servers.iter().map(|(to, _)| *to).collect()).is_err() {
            return;
        }
        for (to, LocalServer(server)) in servers {
            let (requests, their_requests) = unbounded_channel();
            let (their_replies, mut replies) = unbounded_channel();
            let (id, sender) = self.shared.with(|Datagrams { peers, channels, .. }| {
                (peers.peers.entry(to).or_default().link.begin(to, None), channels.me())
            });
            // If the server has ended, the task finds both channels closed.
            let _ = server.send(LocalCaller { sender, requests: their_requests, replies: their_replies });
            let shared = self.shared.clone();
            self.shared.runtime.spawn(async move {
                let running = poll_fn(|cx| shared.poll_local(id, &requests, &mut replies, cx));
                shared.closed.run_until_cancelled(running).await;
                shared.with(|Datagrams { peers, .. }| peers.link_ended(id));
            });
        }
    }
}

impl Shared {
    /// Passes requests and replies along. Ready when the link has ended.
    fn poll_local(
        &self,
        id: LinkId,
        requests: &UnboundedSender<Vec<LocalRequest>>,
        replies: &mut UnboundedReceiver<Vec<Reply>>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), Gone>> {
        while let Some(leaving) = self.with(|Datagrams { peers, .. }| peers.next_record(id, true, cx))? {
            let local = |Leaving { id, until, is_short_only, body, .. }| match body {
                Body::Message { request, .. } => Some(LocalRequest { id, until, is_short_only, request }),
                Body::Encoded(_) => None,
            };
            requests.send(leaving.into_iter().filter_map(local).collect()).map_err(|_| Gone)?;
        }
        while let Some(replies) = ready!(replies.poll_recv(cx)) {
            self.with(|Datagrams { peers, .. }| peers.heard_on_link(id, replies, true))?;
        }
        Poll::Ready(Ok(()))
    }
}
