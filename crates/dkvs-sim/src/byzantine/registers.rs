//! The byzantine peer's messages about registers.
//!
//! Acceptors trust proposers, and a promise covers a whole group of keys. So the peer could stop all registers with the
//! highest round. Instead it acts as one more proposer with ordinary rounds, which ends the rounds of the real ones. It
//! proposes states only for its own keys. For clients' registers it sends what must have no effect.

use std::net::SocketAddr;

use bytes::Bytes;
use dkvs_core::causal::record::OpId;
use dkvs_core::membership::view::DiskId;
use dkvs_core::register::state::{Condition, Stamp, State};
use dkvs_core::register::{Ballot, Kind, Round, Value, name_of};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_fake_disk::flip;
use dkvs_proto::message::Request;
use dkvs_proto::message::admin::AdminRequest;
use dkvs_proto::message::client::ClientRequest;
use dkvs_proto::message::register::{
    Action, Order, Phase, Propose, ReadRegisters, RegisterAsk, Tombstone, Vote, VoteCount,
};
use dkvs_proto::message::replica::Ask;
use dkvs_proto::register::Accepted;
use rand::{Rng, RngExt};

use super::Byzantine;
use crate::seed::pick;

impl Byzantine {
    /// Draws a request that a server might send about registers.
    pub(super) fn bogus_vote(&mut self, to: SocketAddr) -> Request {
        let round = Round { number: self.random.random_range(0..30), random: self.random.next_u64() };
        let ballot = Ballot { round, step: *pick(&[0, 1, u64::MAX], &mut self.random) };
        let value = Value { kind: Kind(*pick(&[0, 1, 255], &mut self.random)), ..Value::string("!") };
        let state = Accepted::new(ballot, &State { value: Some(value), ..State::default() }).bytes().clone();
        let mut corrupt = state.to_vec();
        flip(&mut corrupt, &mut self.random);
        corrupt.push(0);
        let clients = pick(&self.shared.plan.registers.hot, &mut self.random);
        let (clients, own) = (name_of(clients.db, clients.key.as_bytes()), self.register());
        let count = VoteCount { disk: DiskId::from_bits(self.random.next_u64()), count: u64::MAX };
        let vote = |name, phase| RegisterAsk::Votes { count, votes: vec![Vote { name, phase }] };
        let ask = match self.random.random_range(0..8) {
            0 => vote(clients, Phase::Prepare { round, known: Some(ballot) }),
            1 => vote(clients, Phase::Accept { state: corrupt.into(), purpose: None, delta: None }),
            2 => vote(
                clients,
                Phase::Accept {
                    state: Accepted::damaged(ballot).bytes().clone(),
                    purpose: None,
                    delta: None,
                },
            ),
            3 => vote(own, Phase::Accept { state, purpose: None, delta: None }),
            4 => RegisterAsk::Erase(vec![clients, own]),
            5 => RegisterAsk::Forget([clients, own].map(|name| Tombstone { name, ballot }).into()),
            6 => RegisterAsk::Count(count),
            _ => RegisterAsk::CountOf(count.disk),
        };
        self.to_server(to, self.ring, Ask::Register(ask))
    }

    /// Draws a client's request for one of its own registers.
    pub(super) fn bogus_order(&mut self, to: SocketAddr) -> Request {
        let (ring, name, random) = (self.ring, self.register(), &mut self.random);
        let owner = self.shared.addresses.iter().position(|address| *address == to).unwrap_or(0);
        let owner = ServerIndex::new(*pick(&[u16::try_from(owner).unwrap_or(0), u16::MAX], random));
        let add = dkvs_commands::Command::Add { by: i64::MAX, ttl_ms: Some(u64::MAX) }.encode();
        let command = pick(&[add, Bytes::new(), Bytes::from_static(b"\xff\xff")], random).clone();
        let op = OpId { client: 7, sequence: *pick(&[0, 7, u64::MAX], random) };
        let (acknowledged, sent_ms) = (*pick(&[0, u64::MAX], random), *pick(&[0, u64::MAX], random));
        let stamp = Stamp { op, acknowledged, sent_ms, is_repeated: random.random_bool(0.5) };
        let action = match random.random_range(0..8) {
            0 => return Request::Admin(AdminRequest::ExplainRegister { ring, name }),
            1 => {
                let read = ReadRegisters { ring, owner, command, names: vec![name; 3] };
                return Request::Client(ClientRequest::ReadRegisters(read));
            }
            2 => Action::Read(command),
            3 => Action::ReserveStored { op, hold_ms: u16::MAX },
            4 => Action::Release(op),
            5 => Action::Settle,
            _ => Action::Change { command, condition: Condition::Always, stamp },
        };
        let passed_over = (0..*pick(&[0, 9], random)).map(ServerIndex::new).collect();
        let (timeout_ms, orders) = (*pick(&[0, 300, u32::MAX], random), vec![Order { name, action }; 2]);
        Request::Client(ClientRequest::Propose(Propose { ring, owner, passed_over, timeout_ms, orders }))
    }

    /// Returns the name of a register that no client uses, or something that is no name.
    fn register(&mut self) -> Bytes {
        match self.random.random_range(0..10) {
            0 => Bytes::new(),
            1 => name_of(u8::MAX, &self.key()),
            _ => name_of(0, &self.key()),
        }
    }
}
