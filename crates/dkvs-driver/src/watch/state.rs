//! A watched key's state, and how an owner's notice relates to it. A *notice* reports the owner's current copy of the
//! key.

use bytes::Bytes;
use dkvs_commands::{CommandError, Reply};
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::ring::servers::ServerName;
use dkvs_proto::context;
use dkvs_proto::message::watch::Notice;

use super::order::{Order, StateVersion};
use crate::quorum_keys::got::Got;

/// What a watch has read last.
#[derive(Clone, Debug)]
pub enum State {
    /// The state of a quorum key.
    Key(Box<KeyState>),
    /// The state of a register.
    Register(RegisterState),
}

/// The values of a quorum key, with their version.
#[derive(Clone, Debug)]
pub struct KeyState {
    pub(super) got: Got,
    pub(super) version: StateVersion,
}

/// The reply to a watched command, with the register's version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisterState {
    /// 0 if it was never written, or its tombstone was collected.
    pub version: u64,
    /// The encoded reply of the watched command.
    pub reply: Bytes,
}

impl RegisterState {
    /// Whether the reply is too long for an owner to send, as for a string above 8 MiB. The client must then fetch it.
    pub(crate) fn is_too_long(&self) -> bool {
        self.reply == Reply::Error(CommandError::ReplyTooLong).encode()
    }
}

impl KeyState {
    pub(super) fn new(mut got: Got, before: Option<&Self>, horizon: WallMs) -> Self {
        if let Some(before) = before {
            got.keep_expired(&before.got, horizon);
        }
        Self { version: StateVersion::of(&got), got }
    }
}

impl State {
    pub(super) fn key(&self) -> &KeyState {
        let Self::Key(state) = self else { unreachable!("a quorum key's feed has no register") };
        state
    }

    /// The state in the feed of a register.
    pub fn register(&self) -> &RegisterState {
        let Self::Register(state) = self else { unreachable!("a register's feed has no quorum key") };
        state
    }

    /// Orders an owner's copy against this state. `None` if the notice has no copy.
    pub(super) fn order_of(&self, notice: &Notice, is_reply_only: bool) -> Option<Order> {
        match (self, notice) {
            (Self::Key(own), Notice::Key { .. }) => {
                let told = version_of(notice)?;
                // An owner that lacks the key, or still shows a value that has expired here, counts as being behind.
                let lacks_key = told.events.is_empty() && own.version.live > 0;
                let denies_expiry = told.events == own.version.events && told.live > own.version.live;
                Some(if lacks_key || denies_expiry { Order::Earlier } else { told.against(&own.version) })
            }
            (Self::Register(own), Notice::Register(held)) => {
                let has_same_reply = held.reply == own.reply && (is_reply_only || held.version == 0);
                Some(match held.version.cmp(&own.version) {
                    order if order.is_eq() || has_same_reply => Order::Same,
                    order if order.is_gt() => Order::Later,
                    _ => Order::Earlier,
                })
            }
            (_, Notice::Unread) => Some(Order::Unproven),
            (_, Notice::Key { .. } | Notice::Register(_) | Notice::Unusable | Notice::Full) => None,
        }
    }

    /// The state in `notice`, on which `owners` agree, if the notice has its values and is certainly later than this
    /// state. `None` also if this state has no record at all. The notice might then be older than a deletion whose
    /// tombstone was collected, so a read must decide.
    pub(super) fn successor(
        &self,
        notice: &Notice,
        owners: impl Iterator<Item = ServerName>,
        horizon: WallMs,
    ) -> Option<Self> {
        match (self, notice) {
            (Self::Key(own), Notice::Key { context, values, .. }) if !values.is_empty() => {
                let got = Got::of(values.clone(), Some(context.clone()), owners.collect(), Vec::new());
                let next = KeyState::new(got, Some(own), horizon);
                let is_later = next.version.against(&own.version) == Order::Later;
                if is_later && next.version.builds_on(&own.version) {
                    Some(Self::Key(next.into()))
                } else {
                    None
                }
            }
            (Self::Register(own), Notice::Register(held)) if !held.reply.is_empty() => {
                let next = RegisterState { version: held.version, reply: held.reply.clone() };
                let is_later = own.version > 0 && next.version > own.version;
                if is_later && !next.is_too_long() { Some(Self::Register(next)) } else { None }
            }
            _ => None,
        }
    }
}

/// Whether two owners have reported the same copy.
pub(super) fn agree(one: &Notice, other: &Notice) -> bool {
    match (one, other) {
        (Notice::Key { .. }, Notice::Key { .. }) => version_of(one) == version_of(other),
        (Notice::Register(one), Notice::Register(other)) => one.ballot == other.ballot,
        _ => matches!((one, other), (Notice::Unread, Notice::Unread)),
    }
}

pub(super) fn version_of(notice: &Notice) -> Option<StateVersion> {
    let Notice::Key { context, live, .. } = notice else { return None };
    Some(StateVersion { events: context::read(&context.0)?, live: usize::try_from(*live).ok()? })
}
