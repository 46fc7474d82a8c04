//! The procedures of transactions that one front end forwards to another. Each carries the rights of its caller.

use bytes::Bytes;
use dkvs_auth::Role;
use dkvs_proto::{codec, wire};
use dkvs_resp::Version;
use serde::{Deserialize, Serialize};

use super::spec::CallContext;
use crate::session::{Allowed, FlushRight};

#[derive(Serialize, Deserialize)]
pub(crate) enum ForwardedProcedure<'a> {
    Call(#[serde(with = "wire::keys")] Vec<Bytes>, CallContext),
    Script { sha: &'a str, call: ScriptCall },
}

/// The arguments of an `EVAL`, and what it needs of its caller.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ScriptCall {
    #[serde(with = "wire::keys")]
    pub(crate) keys: Vec<Bytes>,
    #[serde(with = "wire::keys")]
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

impl ForwardedProcedure<'_> {
    pub(crate) fn encode(&self) -> Bytes {
        codec::to_vec(self).into()
    }
}
