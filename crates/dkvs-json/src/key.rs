//! The JSON of `explain` for a quorum key: its copies on all servers.

use std::collections::BTreeSet;
use std::sync::Arc;

use dkvs::{
    Bytes, Client, Dot, HintReport, KeyReport, Partition, Position, Ring, ServerName, SiblingReport,
    SiblingState,
};
use futures::future::join_all;
use serde::Serialize;

use crate::Answered;

/// A server, and its answer about a key.
pub type KeyCopy = (ServerName, Result<KeyReport, dkvs::Error>);

/// What all servers hold of a key.
pub struct Copies {
    /// The ring to which the hints refer.
    pub ring: Arc<Ring>,
    /// The owners' copies, in the order of the preference list.
    pub owners: Vec<KeyCopy>,
    /// The other servers that keep hints of the key, or did not answer.
    pub others: Vec<KeyCopy>,
    key: Bytes,
}

/// [`Copies`] as JSON.
#[derive(Serialize)]
pub struct CopiesJson {
    position: String,
    partition: String,
    agree: Option<bool>,
    owners: Vec<Answered<OwnerJson>>,
    others: Vec<Answered<HolderJson>>,
}

#[derive(Serialize)]
struct HolderJson {
    hints: Vec<HintJson>,
}

#[derive(Serialize)]
struct OwnerJson {
    clock_ms: u64,
    damaged: bool,
    hash: String,
    bytes: u64,
    version_vector: Vec<String>,
    siblings: Vec<SiblingJson>,
    hints: Vec<HintJson>,
}

#[derive(Serialize)]
struct SiblingJson {
    dot: String,
    op: String,
    written_ms: u64,
    hlc: u64,
    state: &'static str,
    bytes: u64,
    expires_ms: Option<u64>,
    expired: bool,
}

#[derive(Serialize)]
struct HintJson {
    #[serde(rename = "for")]
    target: String,
    /// `null` if the hint is corrupt.
    hash: Option<String>,
    bytes: u64,
    version_vector: Vec<String>,
    siblings: Vec<SiblingJson>,
}

impl Copies {
    /// Asks all servers at once, of which the first `n` are owners. There is no read repair.
    pub async fn ask(client: &Client, key: &Bytes, n: usize) -> Self {
        let ring = client.ring();
        let asked = ring.owners_of_key(key, ring.servers().len()).iter().map(|&server| {
            let name = ring.servers()[server].name.clone();
            async move { (name, client.explain(server, key.clone()).await) }
        });
        let mut owners = join_all(asked).await;
        let mut others = owners.split_off(n.min(owners.len()));
        others.retain(|(_, report)| !report.as_ref().is_ok_and(|report| report.hints.is_empty()));
        Self { ring, owners, others, key: key.clone() }
    }

    /// Whether any owner has answered.
    #[must_use]
    pub fn has_answer(&self) -> bool {
        self.owners.iter().any(|(_, report)| report.is_ok())
    }

    /// Whether all owners hold the same record; `None` if one did not answer, or its record is corrupt.
    #[must_use]
    pub fn agree(&self) -> Option<bool> {
        let whole =
            self.owners.iter().map(|(_, report)| report.as_ref().ok().filter(|report| !report.is_damaged));
        let hashes: Option<BTreeSet<_>> = whole.map(|report| Some(report?.hash)).collect();
        hashes.map(|hashes| hashes.len() <= 1)
    }

    /// The copies as JSON. It shows the sizes of the values instead of their bytes.
    #[must_use]
    pub fn json(&self) -> CopiesJson {
        let hints = |report: &KeyReport| {
            report.hints.iter().filter_map(|hint| hint_json(&self.ring, hint, report.clock_ms)).collect()
        };
        let owner = |report: &KeyReport| OwnerJson {
            clock_ms: report.clock_ms,
            damaged: report.is_damaged,
            hash: format!("{:?}", report.hash),
            bytes: report.bytes,
            version_vector: dots_json(&report.vv),
            siblings: siblings_json(&report.siblings, report.clock_ms),
            hints: hints(report),
        };
        let other = |report: &KeyReport| HolderJson { hints: hints(report) };
        CopiesJson {
            position: Position::of_key(&self.key).to_string(),
            partition: Partition::of_key(&self.key).to_string(),
            agree: self.agree(),
            owners: self.owners.iter().map(|(name, report)| Answered::of(name, report, owner)).collect(),
            others: self.others.iter().map(|(name, report)| Answered::of(name, report, other)).collect(),
        }
    }
}

fn dots_json(vv: &[Dot]) -> Vec<String> {
    vv.iter().map(|dot| format!("{dot:?}")).collect()
}

fn siblings_json(siblings: &[SiblingReport], clock_ms: u64) -> Vec<SiblingJson> {
    siblings.iter().map(|sibling| sibling_json(sibling, clock_ms)).collect()
}

fn sibling_json(sibling: &SiblingReport, clock_ms: u64) -> SiblingJson {
    SiblingJson {
        dot: format!("{:?}", sibling.dot),
        op: format!("{:?}", sibling.op),
        written_ms: sibling.hlc.wall_ms(),
        hlc: sibling.hlc.bits(),
        state: match sibling.state {
            SiblingState::Value => "value",
            SiblingState::Tombstone => "deletion",
            SiblingState::Dropped => "dropped",
        },
        bytes: sibling.len,
        expires_ms: sibling.expires,
        expired: sibling.expires.is_some_and(|at| at <= clock_ms),
    }
}

fn hint_json(ring: &Ring, hint: &HintReport, clock_ms: u64) -> Option<HintJson> {
    Some(HintJson {
        target: ring.servers().get(hint.target)?.name.to_string(),
        hash: hint.hash.map(|hash| format!("{hash:?}")),
        bytes: hint.bytes,
        version_vector: dots_json(&hint.vv),
        siblings: siblings_json(&hint.siblings, clock_ms),
    })
}
