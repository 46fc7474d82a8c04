//! The byzantine peer's tests of the rule for copying registers. Both are rare in an honest run.
//!
//! It leaves states that only one owner has accepted, which anti-entropy must not copy. And it sends copies of decided
//! states very late, when their registers have been deleted and collected.

use std::net::SocketAddr;

use dkvs_core::membership::view::DiskId;
use dkvs_core::register::state::State;
use dkvs_core::register::{Ballot, Value, name_of};
use dkvs_proto::message::register::{CopiedState, Phase, RegisterAsk, Vote, VoteCount};
use dkvs_proto::message::replica::Ask;
use dkvs_proto::register::Accepted;
use rand::Rng;

use super::Byzantine;
use crate::seed::pick;

impl Byzantine {
    /// Has one server accept a state of a new register.
    pub(super) async fn leave_undecided(&mut self, to: SocketAddr) {
        if self.shared.copies() < 2 {
            return;
        }
        let promises = self.shared.servers.iter().map(|server| server.disk.promise());
        let round = promises.max().unwrap_or_default().next(self.random.next_u64());
        let ballot = Ballot { round, step: 1 };
        self.shared.recorder.with(|history| _ = history.registers.undecided.entry(ballot).or_default());
        let state = Accepted::new(ballot, &State { value: Some(Value::string("!")), ..State::default() });
        let name = name_of(0, format!("mad-{:x}", round.random).as_bytes());
        let count = VoteCount { disk: DiskId::from_bits(self.random.next_u64()), count: 0 };
        let votes = vec![Vote {
            name,
            phase: Phase::Accept { state: state.bytes().clone(), purpose: None, delta: None },
        }];
        self.ask(to, self.to_server(to, self.ring, Ask::Register(RegisterAsk::Votes { count, votes }))).await;
    }

    /// Remembers a value of each client's register that a majority has synced.
    pub(super) fn note_decided(&mut self) {
        for name in self.shared.plan.registers.names() {
            let owners = self.shared.register_owners(name);
            let disks = owners.iter().map(|owner| &self.shared.servers[owner.as_usize()].disk);
            let states = Vec::from_iter(disks.filter_map(|disk| disk.synced_value(name)));
            let is_decided =
                |state: &&_| 2 * states.iter().filter(|other| other == state).count() > self.shared.copies();
            if let Some(state) = states.iter().find(is_decided) {
                self.decided.insert(name.clone(), state.clone());
            }
        }
    }

    /// Sends such a state to a server that lacks its register.
    pub(super) async fn send_late_copy(&mut self) {
        let mut lacking = Vec::new();
        for (name, state) in &self.decided {
            for owner in self.shared.register_owners(name) {
                if !self.shared.servers[owner.as_usize()].disk.registers().contains_key(name) {
                    let copy =
                        CopiedState { name: name_of(name.db, name.key.as_bytes()), state: state.clone() };
                    lacking.push((self.shared.addresses[owner.as_usize()], copy));
                }
            }
        }
        if !lacking.is_empty() {
            let (to, copy) = pick(&lacking, &mut self.random).clone();
            self.ask(to, self.to_server(to, self.ring, Ask::Register(RegisterAsk::Copy(vec![copy])))).await;
        }
    }
}
