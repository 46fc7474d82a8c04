//! The deletes with which [eviction](crate::background::eviction) removes registers.

use std::collections::BTreeMap;
use std::rc::Rc;

use dkvs_commands::{Command, Reply};
use dkvs_core::causal::record::OpId;
use dkvs_core::register::state::{Condition, Stamp};
use dkvs_net::join::join_all_local;
use dkvs_proto::message::register::{Action, Order, Outcome};
use dkvs_replica::{Seen, Victim};

use super::{CALL_MAX, Registers};

/// Registers in one request, so that the outcomes fit a datagram.
const BATCH_LEN: usize = 32;

impl Registers {
    pub(crate) fn is_proposer(&self, name: &[u8]) -> bool {
        self.proposer(self.group(name)) == Some(self.owners.peers.me)
    }

    /// Whether enough owners are up to delete this register.
    pub(crate) fn has_majority(&self, name: &[u8]) -> bool {
        let peers = &self.owners.peers;
        self.group(name).is_quorum(|owner| owner == peers.me || peers.is_up(owner))
    }

    /// Deletes the registers among the *victims*, the values that eviction has chosen, unless they have changed since.
    /// Returns how many it deleted.
    pub(crate) async fn evict(self: &Rc<Self>, victims: &[Victim]) -> u64 {
        let Some(time) = self.confirmed_time() else { return 0 };
        let op = OpId { client: self.views.random(), sequence: 1 };
        let stamp = Stamp { op, acknowledged: 0, sent_ms: time.now, is_repeated: false };
        let command = Command::DELETE.encode();
        let mut by_proposer: BTreeMap<_, Vec<Order>> = BTreeMap::new();
        for Victim { name, seen, .. } in victims {
            if let Seen::Version(version) = *seen
                && let Some(proposer) = self.proposer(self.group(name))
            {
                let action = Action::Change {
                    command: command.clone(),
                    condition: Condition::Version(version),
                    stamp,
                };
                by_proposer.entry(proposer).or_default().push(Order { name: name.clone(), action });
            }
        }
        let requests = by_proposer.iter().flat_map(|(proposer, orders)| {
            orders.chunks(BATCH_LEN).map(|orders| self.submit_to(*proposer, &[], orders.to_vec(), CALL_MAX))
        });
        let deleted = Reply::Integer(1).encode();
        let has_deleted =
            |outcome: &Outcome| matches!(outcome, Outcome::Done { reply, .. } if *reply == deleted);
        join_all_local(requests).await.into_iter().flatten().filter(has_deleted).count() as u64
    }
}
