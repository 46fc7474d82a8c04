//! The JSON of `explain` for a register: the Paxos promise and the accepted state of one of its owners, the
//! *acceptors*.

use dkvs::ServerName;
use dkvs::register::{Kind, RegisterReport, StateReport};
use serde::Serialize;

use crate::Answered;

/// An acceptor's promise and state, with versions of the type `V`.
#[derive(Serialize)]
pub struct AcceptorJson<V>(Answered<VotesJson<V>>);

#[derive(Serialize)]
struct VotesJson<V> {
    voting: &'static str,
    promise: String,
    damaged: bool,
    accepted: Option<AcceptedJson<V>>,
}

#[derive(Serialize)]
struct AcceptedJson<V> {
    ballot: String,
    version: V,
    /// `null` for a tombstone.
    #[serde(rename = "type")]
    kind: Option<&'static str>,
    bytes: u64,
    expires_ms: Option<u64>,
    /// The number of recent changes that the state lists, to answer repeated commands.
    changes: u32,
}

impl<V> AcceptorJson<V> {
    /// Converts a server's report. `version` converts each version to the type in which it is serialized.
    pub fn of(
        name: &ServerName,
        report: &Result<RegisterReport, dkvs::Error>,
        version: fn(u64) -> V,
    ) -> Self {
        let accepted = |state: &StateReport| AcceptedJson {
            ballot: state.ballot.to_string(),
            version: version(state.version),
            kind: state.kind.map(Kind::name),
            bytes: state.len,
            expires_ms: state.expires,
            changes: state.changes,
        };
        Self(Answered::of(name, report, |report| VotesJson {
            voting: report.voting.name(),
            promise: report.promise.to_string(),
            damaged: report.is_damaged,
            accepted: report.state.as_ref().map(accepted),
        }))
    }
}
