//! The procedures of transactions that a front end relays to a bundle's writer. Each carries the rights of its caller.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkvs_auth::Role;
use dkvs_proto::message::front_end::Topic;
use dkvs_proto::{codec, wire};
use dkvs_resp::Version;
use serde::{Deserialize, Serialize};

use super::spec::CallContext;
use crate::session::{Allowed, FlushRight};

#[derive(Serialize, Deserialize)]
pub(crate) enum RelayedProcedure<'a> {
    Call(#[serde(with = "wire::words")] Vec<Bytes>, CallContext),
    Script {
        sha: &'a str,
        call: ScriptCall,
        /// The subscribers that the origin has counted, if the script may look at their number.
        counts: Option<KnownCounts>,
        /// Whether a client monitors the origin.
        is_monitored: bool,
    },
    /// The letters of `notify-keyspace-events`.
    SetFlags(String),
}

/// The receivers of messages on all servers, as far as a script has needed them.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct KnownCounts {
    pub(crate) by_channel: BTreeMap<Topic, usize>,
    /// The subscribers of each channel and pattern.
    pub(crate) census: Option<BTreeMap<Topic, usize>>,
}

/// The arguments of an `EVAL`, and what it needs of its caller.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ScriptCall {
    #[serde(with = "wire::words")]
    pub(crate) keys: Vec<Bytes>,
    #[serde(with = "wire::words")]
    pub(crate) arguments: Vec<Bytes>,
    pub(crate) is_read_only: bool,
    pub(crate) version: Version,
    pub(crate) role: Option<Role>,
    pub(crate) allowed: Option<Allowed>,
    pub(crate) db: u8,
    pub(crate) flush_right: FlushRight,
    /// The random seed. Each attempt draws the same numbers, so that it needs the pages that were fetched for the
    /// attempt before.
    pub(crate) seed: u64,
}

impl RelayedProcedure<'_> {
    pub(crate) fn encode(&self) -> Bytes {
        codec::to_vec(self).into()
    }
}
