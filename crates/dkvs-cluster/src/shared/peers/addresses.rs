//! Finds a peer whose host name has a stale address, as after a container has moved.
//!
//! If a peer is silent at its known address but calls from another one, it is reached at the new address. Its call has
//! passed the checks of key, role and ring. The address of its host name is preferred again as soon as the peer answers
//! there, since a call may have come through NAT.

use std::net::SocketAddr;

use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::CallOptions;
use dkvs_proto::message::replica::{Ask, ReplicaAnswer, ReplicaRequest};
use dkvs_proto::message::{Answer, Request};
use tokio::time::{Instant, sleep_until};

use super::Peers;

impl Peers {
    /// Records that a peer has sent a datagram from this address.
    pub(crate) fn note_call_from(&self, server: ServerIndex, from: SocketAddr) {
        match self.addresses.current(server) {
            Ok(current) if current == from => {}
            // The peer still seems to answer at its known address. Expecting an answer there lets a ping check that.
            Ok(_) if self.answers(server) => self.expect_answer(server, self.now()),
            Ok(_) | Err(_) => self.addresses.note_found_at(server, from),
        }
        if !self.is_up(server) {
            self.pings(server).ping_now.notify_one();
        }
    }

    /// Pings the address of a peer's host name while another address is in use, until dropped.
    pub(super) async fn watch_name(&self, server: ServerIndex) {
        while self.name(server).ip().is_none() {
            let next = Instant::now() + self.stretched(server, self.ping_interval);
            if let Some(address) = self.addresses.stale_address(server) {
                self.addresses.look_again(server);
                let ping = ReplicaRequest { ring: self.ring.id(), from: self.me, to: server, ask: Ask::Ping };
                let answer =
                    self.endpoint.call(address, &Request::Replica(ping), CallOptions::until(next)).await;
                if matches!(answer, Ok(Answer::Replica(ReplicaAnswer::Alive))) {
                    self.addresses.note_found_at(server, address);
                }
            }
            sleep_until(next).await;
        }
    }

    /// Whether the peer itself answers at its address. Being up is not enough, because replies from a server of another
    /// ring at that address also keep it up.
    fn answers(&self, server: ServerIndex) -> bool {
        let unheard_since = self.pings(server).unheard_since.get();
        self.is_up(server) && unheard_since.is_none_or(|since| self.now() < since + self.ping_interval)
    }
}
