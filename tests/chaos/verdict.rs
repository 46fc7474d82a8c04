//! After the faults, reads all keys through all servers, and judges the history.
//!
//! The simulator's invariants are applied to the history, except those that need disks or dots, which clients
//! do not see. So gets never go back, every value was written by a client, operations end in time, all owners
//! can be read after the faults, and single writers are linearizable. This file adds checks that depend on
//! this workload, on contexts, or on times:
//!
//! - No element of a set is lost.
//! - If the quorums of a get and a write overlap, and the get began after the write was acknowledged, then
//!   the get knows the write. It also shows the write, unless another write may have replaced it. Such a
//!   write has a context that may cover the first one, or it has no context and ended after the first one
//!   began. An acknowledged write has ended, even if several servers had begun it.
//! - A key with one writer has its last acknowledged write at the end. Two kinds of writes may stand beside
//!   it, but not replace it: those of unknown outcome, and those that two servers may have begun
//!   (docs/reference/guarantees.md, *A retry*). A deletion is a write too, so deleted keys stay deleted.
//! - At the end all servers return the same values, from all owners and from one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dkvs::{Ring, ServerIndex};
use dkvs_core::causal::record::OpId;
use dkvs_core::causal::version::VersionVector;
use dkvs_core::ring::RingId;
use dkvs_net::{CallOptions, Endpoint, EndpointConfig};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Get, GetDone, Put, PutBody, PutDone};
use dkvs_proto::message::{Answer, Durability, Request};
use dkvs_sim::history::{Action, History, Micros, Operation, Outcome, ValueId};
use dkvs_sim::invariants::{self, Findings};
use futures::StreamExt;
use tokio::time::Instant;

use super::network::{Place, SERVERS};
use super::record::{Quorums, Record};
use super::servers::{PORT, Servers};
use super::workload::{AddressedSocket, Value};

/// Timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a failed request to a server, and the longest such pause after repeated failures.
const PAUSE: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Concurrent reads.
const KEYS_AT_ONCE: usize = 8;
/// The most that a request may return after its deadline, besides the lateness of this process.
const SLACK: Duration = Duration::from_millis(500);

/// The final state of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct End {
    /// The writes of all siblings with their elements, without deletions.
    values: BTreeMap<ValueId, BTreeSet<ValueId>>,
    /// The number of siblings that no client has written.
    strange: usize,
    context: VersionVector,
}

/// Sends requests to a certain server, even if it does not own the key.
pub(crate) struct Reader {
    endpoint: Endpoint,
    ring: RingId,
    record: Arc<Record>,
    client: u64,
    sequence: AtomicU64,
}

impl Reader {
    pub(crate) async fn new(record: Arc<Record>) -> Self {
        let socket = AddressedSocket::bind(Place::Client(0).ip()).expect("a free port");
        let endpoint = Endpoint::start(socket, EndpointConfig::default(), rand::random());
        let ring = Ring::new(Servers::list()).id();
        Self { endpoint, ring, record, client: rand::random(), sequence: AtomicU64::new(0) }
    }

    async fn ask(&self, coordinator: usize, request: ClientRequest) -> Option<ClientAnswer> {
        let to = SocketAddr::new(Place::Server(coordinator).ip(), PORT);
        let options = CallOptions::until(Instant::now() + TIMEOUT);
        match self.endpoint.call(to, &Request::Client(request), options).await {
            Ok(Answer::Client(answer)) => Some(answer),
            Ok(Answer::Replica(_) | Answer::Admin(_)) | Err(_) => None,
        }
    }

    async fn put(&self, coordinator: usize, w: usize) -> Option<PutDone> {
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
        let put = Put {
            ring: self.ring,
            // The workload does not use such keys.
            key: format!("probe {coordinator}").into(),
            body: PutBody::Value(Bytes::from(sequence.to_string())),
            context: None,
            n: number(SERVERS),
            w: number(w),
            op: OpId { client: self.client, sequence },
            timeout_ms: millis(TIMEOUT),
            forwarded: false,
            durability: Durability::default(),
            expires: None,
            sloppy: false,
            written: None,
        };
        match self.ask(coordinator, ClientRequest::Put(put, Default::default())).await? {
            ClientAnswer::Put(done) => Some(done),
            ClientAnswer::Get(_)
            | ClientAnswer::Copy(_)
            | ClientAnswer::List(_)
            | ClientAnswer::Copies(_)
            | ClientAnswer::Held(_)
            | ClientAnswer::Proposed(_)
            | ClientAnswer::FrontEnd(_)
            | ClientAnswer::Watched(_)
            | ClientAnswer::Checked(_)
            | ClientAnswer::Range(_)
            | ClientAnswer::Pages(_)
            | ClientAnswer::PagesWritten
            | ClientAnswer::Changes(_)
            | ClientAnswer::Run(_)
            | ClientAnswer::RunSum(_)
            | ClientAnswer::RunWritten(_)
            | ClientAnswer::LargestCollections(_)
            | ClientAnswer::Edited(_)
            | ClientAnswer::Failed(_) => None,
        }
    }

    async fn get(&self, coordinator: usize, key: &str, n: usize, r: usize) -> Option<GetDone> {
        let get = Get {
            ring: self.ring,
            key: key.to_owned().into(),
            n: number(n),
            r: number(r),
            timeout_ms: millis(TIMEOUT),
            sloppy: false,
        };
        match self.ask(coordinator, ClientRequest::Get(get, Default::default())).await? {
            ClientAnswer::Get(done) => Some(done),
            ClientAnswer::Put(_)
            | ClientAnswer::Copy(_)
            | ClientAnswer::List(_)
            | ClientAnswer::Copies(_)
            | ClientAnswer::Held(_)
            | ClientAnswer::Proposed(_)
            | ClientAnswer::FrontEnd(_)
            | ClientAnswer::Watched(_)
            | ClientAnswer::Checked(_)
            | ClientAnswer::Range(_)
            | ClientAnswer::Pages(_)
            | ClientAnswer::PagesWritten
            | ClientAnswer::Changes(_)
            | ClientAnswer::Run(_)
            | ClientAnswer::RunSum(_)
            | ClientAnswer::RunWritten(_)
            | ClientAnswer::LargestCollections(_)
            | ClientAnswer::Edited(_)
            | ClientAnswer::Failed(_) => None,
        }
    }

    /// Whether a server accepts writes.
    pub(crate) async fn stores(&self, server: usize) -> bool {
        let me = ServerIndex::new(number(server));
        self.put(server, 1).await.is_some_and(|done| done.acked.contains(&me))
    }

    /// Whether a server coordinates requests that need all owners.
    pub(crate) async fn serves(&self, server: usize) -> bool {
        let put = self.put(server, SERVERS).await.is_some();
        let serves = put && self.get(server, &format!("probe {server}"), SERVERS, SERVERS).await.is_some();
        if !serves {
            tokio::time::sleep(PAUSE).await;
        }
        serves
    }

    /// Reads every key through every server from all owners, until all answers agree. Then reads from one
    /// owner, whose answer must agree too. Meanwhile, unfinished writes may still take effect.
    pub(crate) async fn read_everything(
        &self,
        keys: &[(String, Quorums)],
        at_most: Duration,
    ) -> BTreeMap<String, End> {
        let deadline = Instant::now() + at_most;
        let read = keys.iter().map(|(key, quorums)| self.settle(key, *quorums, deadline));
        let ends: Vec<_> = futures::stream::iter(read).buffer_unordered(KEYS_AT_ONCE).collect().await;
        ends.into_iter().flatten().collect()
    }

    async fn settle(&self, key: &str, quorums: Quorums, deadline: Instant) -> Option<(String, End)> {
        let mut seen = Vec::new();
        let mut pause = PAUSE;
        loop {
            seen.clear();
            for r in [quorums.n, 1] {
                for server in 0..SERVERS {
                    seen.extend(self.read(server, key, quorums, r).await);
                }
            }
            let agreed = seen.windows(2).all(|pair| pair[0] == pair[1]);
            if agreed && seen.len() == 2 * SERVERS {
                return Some((key.to_owned(), seen.swap_remove(0)));
            }
            if Instant::now() >= deadline {
                break;
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
        self.record.trouble(format_args!("{key:?} did not converge; the servers say {seen:?}"));
        None
    }

    async fn read(&self, server: usize, key: &str, quorums: Quorums, r: usize) -> Option<End> {
        let id = self.record.called(
            self.record.new_client(),
            key,
            Quorums { r, ..quorums },
            TIMEOUT,
            Action::Read,
        );
        let done = self.get(server, key, quorums.n, r).await;
        let Some(done) = done else {
            self.record.returned(id, Outcome::Unavailable);
            return None;
        };
        let context = done
            .context
            .map(|token| dkvs_proto::context::read(&token.0).expect("a context that servers made"));
        let mut end = End { context: context.unwrap_or_default(), ..End::default() };
        let mut values = Vec::new();
        for value in done.values {
            match value.body {
                PutBody::Tombstone => values.push(None),
                PutBody::Value(bytes) | PutBody::Merged(_, bytes) => match Value::decode(&bytes) {
                    Some(value) => {
                        values.push(Some(value.write));
                        end.values.insert(value.write, value.elements);
                    }
                    None => end.strange += 1,
                },
            }
        }
        self.record.returned(id, Outcome::Read { values, context: end.context.clone() });
        Some(end)
    }
}

fn number(number: usize) -> u16 {
    u16::try_from(number).unwrap()
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap()
}

/// All operations on one key.
struct Story<'a> {
    key: &'a str,
    quorums: Quorums,
    operations: Vec<&'a Operation>,
    end: Option<&'a End>,
    begun_twice: &'a BTreeSet<ValueId>,
}

/// The data for the verdict.
pub(crate) struct Evidence<'a> {
    /// All keys of the run.
    pub(crate) keys: &'a [(String, Quorums)],
    /// All operations.
    pub(crate) operations: &'a [Operation],
    /// The final states of the keys.
    pub(crate) ends: &'a BTreeMap<String, End>,
    /// Writes that two servers may have begun. One of the two executions may show up late, beside the value
    /// that has replaced the other.
    pub(crate) begun_twice: &'a BTreeSet<ValueId>,
    /// The end of the last fault.
    pub(crate) healed: Micros,
    /// The worst lateness of this process.
    pub(crate) lateness: Duration,
}

/// Returns all broken promises.
pub(crate) fn judge(evidence: &Evidence<'_>) -> Vec<String> {
    let Evidence { keys, operations, ends, begun_twice, healed, lateness: _ } = *evidence;
    let mut by_key = BTreeMap::<&str, Vec<&Operation>>::new();
    for operation in operations {
        by_key.entry(&operation.key).or_default().push(operation);
    }
    let mut troubles = Vec::new();
    for (key, quorums) in keys {
        let operations = by_key.remove(key.as_str()).unwrap_or_default();
        let story = Story { key, quorums: *quorums, operations, end: ends.get(key), begun_twice };
        troubles.extend(story.troubles());
    }
    troubles.extend(simulators(evidence));
    let adds =
        operations.iter().filter(|operation| operation.key.starts_with("set ")).filter(|o| acknowledged(o));
    if adds.count() == 0 {
        troubles.push("nothing was added to any set, so nothing was tested".into());
    }
    if !operations.iter().any(|operation| operation.called > healed && acknowledged(operation)) {
        troubles.push("after healing, no client could write".into());
    }
    troubles
}

/// Applies the simulator's invariants that need neither dots nor disks.
fn simulators(evidence: &Evidence<'_>) -> Vec<String> {
    const NAMES: [&str; 5] = [
        "gets_never_go_back",
        "nothing_unwritten_appears",
        "operations_end_in_time",
        "owners_agree_after_healing",
        "single_writers_are_linearizable",
    ];
    let late = Micros::try_from((SLACK + evidence.lateness).as_micros()).unwrap();
    let excused =
        |operation: &Operation| Operation { deadline: operation.deadline + late, ..operation.clone() };
    let quorums: BTreeMap<&str, Quorums> =
        evidence.keys.iter().map(|(key, quorums)| (key.as_str(), *quorums)).collect();
    // A key is sometimes read from one owner alone, at least at the end. For such reads, promises of
    // overlapping quorums do not hold.
    let as_agreed = |operation: &&Operation| {
        let agreed = quorums.get(operation.key.as_str());
        write_of(operation).is_some() || operation.quorum > 1 || agreed.is_none_or(|quorums| quorums.r == 1)
    };
    let operations = evidence.operations.iter().filter(as_agreed).map(excused).collect();
    let history = History { operations, healed: Some(evidence.healed), ..History::default() };
    let found = invariants::examine(&history).into_iter();
    let found = found.filter(|findings| NAMES.contains(&findings.invariant));
    let troubles = found.flat_map(|findings| {
        let Findings { invariant, tested, violations, .. } = findings;
        let untested = (tested == 0).then(|| "could never be tested".to_owned());
        let violated = violations.into_iter().map(|violation| violation.what);
        untested.into_iter().chain(violated).map(move |what| format!("{invariant}: {what}"))
    });
    troubles.collect()
}

fn write_of(operation: &Operation) -> Option<(ValueId, Option<ValueId>)> {
    match operation.action {
        Action::Write { value, write, .. } => Some((write, value)),
        Action::Read => None,
    }
}

/// The time of a write's acknowledgement, and its context.
fn acknowledgement(operation: &Operation) -> Option<(Micros, &VersionVector)> {
    match &operation.outcome {
        Outcome::Written { context } => Some((operation.returned?, context)),
        Outcome::Read { .. }
        | Outcome::Pending
        | Outcome::Failed
        | Outcome::Unknown
        | Outcome::NotShown
        | Outcome::Unavailable => None,
    }
}

fn acknowledged(operation: &Operation) -> bool {
    acknowledgement(operation).is_some()
}

impl Story<'_> {
    fn troubles(&self) -> Vec<String> {
        let mut troubles = Vec::new();
        if let Some(end) = self.end {
            if end.strange > 0 {
                troubles.push(format!("{:?} has values nobody wrote", self.key));
            }
            match self.key.split(' ').next() {
                Some("set") => troubles.extend(self.elements_lost(end)),
                Some("own" | "gone") => troubles.extend(self.returned(end)),
                _ => {}
            }
        }
        troubles.extend(self.unaware());
        troubles.extend(self.lost());
        troubles
    }

    fn writes(&self) -> impl Iterator<Item = &Operation> {
        self.operations.iter().copied().filter(|operation| write_of(operation).is_some())
    }

    /// Finds acknowledged elements that the union of the siblings lacks.
    fn elements_lost(&self, end: &End) -> Option<String> {
        let union: BTreeSet<ValueId> = end.values.values().flatten().copied().collect();
        let adds = self.writes().filter(|operation| acknowledged(operation));
        let lost: Vec<String> = adds
            .filter(|operation| write_of(operation).is_some_and(|(write, _)| !union.contains(&write)))
            .map(|operation| format!("operation {}", operation.id))
            .collect();
        (!lost.is_empty())
            .then(|| format!("{:?} lost acknowledged adds: {lost:?}; in the end {end:?}", self.key))
    }

    /// Finds gets that lack an acknowledged write that no other write can have replaced.
    fn lost(&self) -> Vec<String> {
        let mut troubles = Vec::new();
        for write in self.writes() {
            let (Some((_, value)), Some((acknowledged, _))) = (write_of(write), acknowledgement(write))
            else {
                continue;
            };
            let replacing = self.writes().filter(|by| self.may_replace(by, write));
            let replaced = replacing.map(|by| by.called).min().unwrap_or(Micros::MAX);
            let without = self.operations.iter().find(|get| {
                let meets = get.quorum + write.quorum > self.quorums.n && acknowledged < get.called;
                let in_time = get.returned.is_some_and(|returned| returned < replaced);
                let shows = match &get.outcome {
                    Outcome::Read { values, .. } => values.contains(&value),
                    Outcome::Pending
                    | Outcome::Written { .. }
                    | Outcome::Failed
                    | Outcome::Unknown
                    | Outcome::NotShown
                    | Outcome::Unavailable => true,
                };
                meets && in_time && !shows
            });
            troubles.extend(without.map(|get| {
                format!("{write:?} was acknowledged and replaced by nobody, and is not shown by {get:?}")
            }));
        }
        troubles
    }

    /// Whether the write `by` may have replaced the value of `old`.
    fn may_replace(&self, by: &Operation, old: &Operation) -> bool {
        let Action::Write { context, .. } = &by.action else { return false };
        if by.id == old.id || by.outcome == Outcome::Failed {
            return false;
        }
        match context {
            // A context from before the old write does not cover it.
            Some(context) => !context.is_empty() && !self.was_seen_before(context, old.called),
            // A write without a context may go on only until it is acknowledged.
            None => acknowledgement(by).is_none_or(|(over, _)| over >= old.called),
        }
    }

    fn was_seen_before(&self, context: &VersionVector, at: Micros) -> bool {
        let seen = |operation: &&Operation| match &operation.outcome {
            Outcome::Written { context: seen } | Outcome::Read { context: seen, .. } => seen == context,
            Outcome::Pending
            | Outcome::Failed
            | Outcome::Unknown
            | Outcome::NotShown
            | Outcome::Unavailable => false,
        };
        let before = |operation: &&&Operation| operation.returned.is_some_and(|returned| returned < at);
        self.operations.iter().filter(before).any(seen)
    }

    /// Finds replaced values that a key with one writer has at the end, beside the last acknowledged write.
    fn returned(&self, end: &End) -> Option<String> {
        // A put without a context replaces all acknowledged writes only if write quorums overlap. A put with
        // a context replaces the writes that the context covers.
        if 2 * self.quorums.w <= self.quorums.n || self.uses_old_contexts() {
            return None;
        }
        let writes: Vec<&Operation> = self.writes().collect();
        let last = writes.iter().rfind(|operation| acknowledged(operation))?;
        let may_stand = |operation: &&&Operation| operation.id == last.id || self.may_show_late(operation);
        let may_stand: BTreeSet<ValueId> =
            writes.iter().filter(may_stand).filter_map(|operation| write_of(operation)?.1).collect();
        let returned: Vec<_> = end.values.keys().filter(|value| !may_stand.contains(value)).collect();
        (!returned.is_empty()).then(|| {
            format!(
                "{:?} should end with the write of operation {}, but {returned:?} came back: {end:?}",
                self.key, last.id
            )
        })
    }

    fn may_show_late(&self, operation: &Operation) -> bool {
        matches!(operation.outcome, Outcome::Unknown | Outcome::Pending)
            || write_of(operation).is_some_and(|(write, _)| self.begun_twice.contains(&write))
    }

    /// Whether the writer used contexts that did not cover all its own writes. If two puts meet, the context
    /// of one may not even cover that put itself.
    fn uses_old_contexts(&self) -> bool {
        let mut seen = VersionVector::new();
        let mut covers_last = true;
        self.operations.iter().any(|operation| {
            let old = match &operation.action {
                Action::Write { context: Some(context), .. } => !covers_last || !context.descends_from(&seen),
                Action::Write { context: None, .. } | Action::Read => false,
            };
            match &operation.outcome {
                Outcome::Written { context } => {
                    covers_last = !seen.descends_from(context);
                    seen.merge(context);
                }
                Outcome::Read { .. }
                | Outcome::Pending
                | Outcome::Failed
                | Outcome::Unknown
                | Outcome::NotShown
                | Outcome::Unavailable => {}
            }
            old
        })
    }

    /// Finds reads that do not know an earlier acknowledged write, although the quorums overlap. The context
    /// of the read must cover the context of the write.
    fn unaware(&self) -> Vec<String> {
        let Quorums { n, r, w } = self.quorums;
        if r + w <= n {
            return Vec::new();
        }
        let mut written: Vec<_> =
            self.operations.iter().filter_map(|&operation| acknowledgement(operation)).collect();
        written.sort_by_key(|(at, _)| *at);
        let mut written = written.into_iter().peekable();
        let mut known = VersionVector::new();
        let mut troubles = Vec::new();
        // Operations are in the order of their calls.
        for operation in &self.operations {
            while let Some((_, context)) = written.next_if(|(at, _)| *at < operation.called) {
                known.merge(context);
            }
            if let Outcome::Read { context, .. } = &operation.outcome
                && operation.quorum >= r
                && !context.descends_from(&known)
            {
                troubles.push(format!(
                    "{known:?} was acknowledged before a read that has not heard of it all: {operation:?}"
                ));
            }
        }
        troubles
    }
}
