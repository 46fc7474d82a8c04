//! Gets without a coordinator: the client asks R owners itself.
//!
//! ```text
//!   client ──> A   values and fingerprint ──┐
//!          ──> B   fingerprint ─────────────┴── equal: done
//!                                               not equal: a server coordinates the get
//! ```
//! Equal fingerprints mean equal records, so R owners hold the values that the get returns. The client writes
//! and merges nothing. It takes another second owner each time, so that all owners are read now and then.
//!
//! While servers come and go, two layouts are in force, and R owners in each must hold the same. Often the owners
//! that stay are enough.
//!
//! Most gets end here, so this path does little. All calls of a get are polled together: that costs less than
//! a task for each.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
use dkvs_core::quorum::route::RouteReply;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{Answered, CallError, CallOptions, Socket};
use dkvs_proto::message::client::{self as wire, ClientAnswer, ClientRequest, Failure, GetDone, OwnCopy};
use dkvs_proto::message::{Answer, Refusal, Request};
use futures::FutureExt;
use futures::future::{Either, ready, select_all};
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::client::{Client, NONSENSE, SILENCE_SHARE, silent};
use crate::error::{Error, OwnerReport, QuorumKind, QuorumReport, long_answer};
use crate::snapshot::{Chosen, Snapshot};

/// An owner's part in a get.
enum Heard {
    Copy(OwnCopy),
    /// Another owner has to be asked.
    InVain {
        report: OwnerReport,
        is_overloaded: bool,
    },
}

/// When a get gives up.
#[derive(Clone, Copy)]
pub(crate) struct Limit {
    pub(crate) deadline: Instant,
    /// Whether it ends at an answer that needs a stream.
    pub(crate) is_short_only: bool,
}

/// How one owner is asked.
#[derive(Clone, Copy)]
struct Asking {
    with_values: bool,
    /// Whether the get can do without this owner.
    has_alternative: bool,
}

/// The copies of one key that its owners have sent.
#[derive(Default)]
pub(crate) struct Copies {
    /// The copy that has the values.
    whole: Option<OwnCopy>,
    fingerprint: Option<EntryHash>,
    differ: bool,
    has_dropped: bool,
    answered: Vec<ServerIndex>,
}

impl Copies {
    pub(crate) fn add(&mut self, owner: ServerIndex, with_values: bool, copy: OwnCopy) {
        self.differ |= *self.fingerprint.get_or_insert(copy.fingerprint) != copy.fingerprint;
        self.has_dropped |= copy.has_dropped;
        self.answered.push(owner);
        if with_values {
            self.whole = Some(copy);
        }
    }

    /// The result of the get, if `r` owners hold the same.
    pub(crate) fn agreed(self, r: usize) -> Option<GetDone> {
        let OwnCopy { values, context, .. } = self.whole?;
        // An owner that has dropped the bytes of an expired value hides it, whatever the clock of another
        // owner says.
        let hides_value = self.has_dropped && values.iter().any(|found| found.expires.is_some());
        let is_agreed = self.answered.len() >= r && !self.differ && !hides_value;
        is_agreed.then_some(GetDone { values, context, answered: self.answered, stand_ins: Vec::new() })
    }
}

impl<S: Socket> Client<S> {
    /// Asks R owners. `None` if a server has to coordinate: the owners differ, or too few can be reached.
    pub(crate) async fn read_owners(
        &self,
        snapshot: &Snapshot,
        key: &Bytes,
        chosen: Chosen,
        start: Instant,
        limit: Limit,
    ) -> Result<Option<GetDone>, Error> {
        let is_changing = snapshot.ring.is_changing();
        let overdue = self.overdue(QuorumKind::Read);
        let (owners, r) = if is_changing {
            let Some(readers) = snapshot.readers(key, chosen, &overdue)? else { return Ok(None) };
            let r = readers.len();
            (readers.into(), r)
        } else {
            let quorum = snapshot.quorum(chosen)?;
            (self.read_order(snapshot, key, quorum.n(), &overdue), quorum.r())
        };
        // During a change, a coordinator may find other owners.
        let has_alternative = is_changing || owners.len() > r;
        let asking = |place| Asking { with_values: place == 0, has_alternative };
        let mut owners = owners.into_iter();
        let first = owners.by_ref().take(r).enumerate();
        let mut under_way: Vec<_> = first
            .map(|(place, owner)| self.read_owner(snapshot, owner, key, asking(place), start, limit))
            .collect();
        let mut copies = Copies::default();
        let (mut in_vain, mut has_overloaded) = (Vec::new(), false);
        while !under_way.is_empty() {
            let ((owner, with_values, answer), _, others) = select_all(under_way).await;
            under_way = others;
            self.window(QuorumKind::Read).heard(&answer);
            match heard(snapshot, owner, answer)? {
                Heard::Copy(copy) => copies.add(owner, with_values, copy),
                Heard::InVain { report, is_overloaded } => {
                    in_vain.push((snapshot.name(owner), report));
                    has_overloaded |= is_overloaded;
                    let now = Instant::now();
                    let is_over = now >= limit.deadline;
                    match owners.next().filter(|_| !is_over) {
                        Some(next) => {
                            let asking = Asking { with_values, has_alternative: owners.len() > 0 };
                            under_way.push(self.read_owner(snapshot, next, key, asking, now, limit));
                        }
                        // A coordinator would ask the same owners, and only add to their load. During a change
                        // it may find others.
                        None if is_over || has_overloaded && !is_changing => {
                            let (kind, waited, stand_ins) = (QuorumKind::Read, start.elapsed(), Vec::new());
                            let report = QuorumReport { kind, needed: r, owners: in_vain, stand_ins, waited };
                            return Err(Error::Unavailable(report));
                        }
                        None => return Ok(None),
                    }
                }
            }
        }
        Ok(copies.agreed(r))
    }

    /// The owners in the order in which they are asked: the first one sends the values, and the others take
    /// turns. Silent ones come last.
    pub(crate) fn read_order(
        &self,
        snapshot: &Snapshot,
        key: &[u8],
        n: usize,
        overdue: &[SocketAddr],
    ) -> SmallVec<[ServerIndex; 8]> {
        let mut owners = SmallVec::from_slice(snapshot.ring.owners_of_key(key, n));
        if let [_, rest @ ..] = &mut owners[..]
            && !rest.is_empty()
        {
            let turn = self.reads().fetch_add(1, Ordering::Relaxed);
            rest.rotate_left(turn % rest.len());
        }
        snapshot.slow_last(&mut owners, overdue);
        owners
    }

    /// Asks one owner. The future does not borrow from its arguments.
    fn read_owner(
        &self,
        snapshot: &Snapshot,
        owner: ServerIndex,
        key: &Bytes,
        Asking { with_values, has_alternative }: Asking,
        now: Instant,
        Limit { deadline, is_short_only }: Limit,
    ) -> impl Future<Output = (ServerIndex, bool, Result<Answered, CallError>)> + Unpin + use<S> {
        let asked = match snapshot.address_of(owner) {
            Ok(to) => {
                let read = wire::Read { ring: snapshot.ring.id(), owner, key: key.clone(), with_values };
                let share = deadline.saturating_duration_since(now) / SILENCE_SHARE;
                let silence = Some(share.min(self.config().silence_max));
                let options = CallOptions { silence, is_short_only, ..CallOptions::until(deadline) };
                let request = Request::Client(ClientRequest::Read(read));
                Either::Left(self.endpoint().ask(to, &request, options).with_failover(has_alternative))
            }
            Err(error) => Either::Right(ready(Err(CallError::NoAddress(error)))),
        };
        asked.map(move |answer| (owner, with_values, answer))
    }
}

fn heard(
    snapshot: &Snapshot,
    owner: ServerIndex,
    answered: Result<Answered, CallError>,
) -> Result<Heard, Error> {
    let in_vain = |report, is_overloaded| Ok(Heard::InVain { report, is_overloaded });
    match answered.map(|answered| answered.answer) {
        Ok(Answer::Client(ClientAnswer::Copy(copy))) => Ok(Heard::Copy(copy)),
        Ok(Answer::Client(ClientAnswer::Failed(failure))) => {
            let is_overloaded = failure == Failure::Refused(Refusal::Overloaded);
            match snapshot.failed(owner, QuorumKind::Read, failure) {
                (RouteReply::Refused, error) => Err(error),
                (_, error) => in_vain(OwnerReport::Failed(error.reason()), is_overloaded),
            }
        }
        Ok(_) => in_vain(OwnerReport::Failed(NONSENSE.into()), false),
        Err(CallError::LongAnswer) => Err(long_answer(snapshot.name(owner))),
        // One call may still have room, to a server that coordinates.
        Err(error @ CallError::Full) => in_vain(OwnerReport::Failed(error.to_string()), false),
        Err(CallError::Overloaded { .. }) => in_vain(OwnerReport::Failed("overloaded".into()), true),
        Err(error) => {
            snapshot.suspect(owner);
            in_vain(silent(&error), false)
        }
    }
}
