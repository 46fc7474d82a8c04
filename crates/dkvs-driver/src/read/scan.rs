//! Asks a quorum of owners to scan the same keys, for a range of items or a listing.
//!
//! The *readers* are the fewest owners that form a quorum. When one fails, the readers are chosen again without it, and
//! the new ones are asked. The caller says how readers are chosen, and compares their answers.
//!
//! A scan asks no extra owner if one is slow. It waits until that owner answers, or has been silent for too long.

use std::sync::Arc;

use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::CallOptions;
use dkvs_proto::message::Answer;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::{Instant, timeout_at};

use super::direct::Question;
use super::order::Owners;
use crate::driver::{Driver, silent};
use crate::error::{Error, OwnerReport, QuorumKind, no_read_quorum};
use crate::failure_reason::FailureReason;
use crate::routing::snapshot::{Outcome, Snapshot};

/// One request to a quorum of owners.
pub struct QuorumScan<'a> {
    /// The ring to which the server indices refer.
    pub snapshot: &'a Snapshot,
    /// Chooses the readers, best first, without the given owners. `None` if the others form no quorum.
    pub readers_without: &'a (dyn Fn(&[ServerIndex]) -> Option<Owners> + Sync),
    /// Whether one reader has to send values. The others send only digests.
    ///
    /// A scan with values replaces a failed owner only when all calls have ended, because a reader that was asked for
    /// digests may now have to send the values. If no quorum is left, the owners that were silent get a second chance.
    /// A scan without values replaces it at once, and asks no owner twice.
    pub with_values: bool,
    /// The size of the quorum, for the report of a failure.
    pub needed: usize,
    /// When the scan is given up.
    pub deadline: Instant,
}

/// A scan's progress towards its quorum.
struct ScanProgress<T> {
    /// The owners whose calls are under way.
    pending: Owners,
    /// The replies in the order of arrival, except that the reply with the values is first.
    replies: Vec<(ServerIndex, Result<T, OwnerReport>)>,
    lacks_values: bool,
}

impl QuorumScan<'_> {
    /// Returns the answers of a quorum. If values were requested, the first answer has them. An owner whose answer
    /// `decode` rejects counts as failed.
    pub async fn run<T>(
        self,
        driver: &Driver,
        request: impl Fn(Question) -> ClientRequest,
        decode: impl Fn(ClientAnswer) -> Result<T, OwnerReport>,
    ) -> Result<Vec<(ServerIndex, T)>, Error> {
        let start = Instant::now();
        let ask = |question: Question| {
            driver
                .ask_owner(
                    self.snapshot,
                    question.owner,
                    request(question),
                    self.deadline,
                    question.has_failover,
                )
                .map(move |answer| (question, answer))
        };
        let mut progress =
            ScanProgress { pending: Owners::new(), replies: Vec::new(), lacks_values: self.with_values };
        let mut under_way = FuturesUnordered::new();
        let mut has_second_chance = self.with_values;
        loop {
            if let Some(questions) = self.choose_questions(&mut progress) {
                under_way.extend(questions.into_iter().map(&ask));
                let mut has_failure = false;
                while let Some((question, answer)) = under_way.next().await {
                    let reply = answer?.and_then(&decode);
                    has_failure |= reply.is_err();
                    progress.record(question, reply);
                    if has_failure && !self.with_values {
                        break;
                    }
                }
                if !has_failure {
                    return Ok(progress.into_answers());
                }
            } else if has_second_chance {
                // Owners that timed out get a second chance, because one that has restarted is silent only until the
                // client's new handshake.
                progress.replies.retain(|(_, reply)| !matches!(reply, Err(OwnerReport::TimedOut)));
                has_second_chance = false;
            } else {
                break;
            }
            if Instant::now() >= self.deadline {
                break;
            }
        }
        // The report must not miss an owner that is about to answer.
        while let Some((question, answer)) = under_way.next().await {
            progress.record(question, answer?.and_then(&decode));
        }
        Err(self.no_quorum(progress, start))
    }

    /// Chooses the readers, returns a question for each that has not been asked yet, and marks these as pending. `None`
    /// if too many owners have failed.
    fn choose_questions<T>(&self, progress: &mut ScanProgress<T>) -> Option<Vec<Question>> {
        let failed = progress.failed();
        let mut questions = Vec::new();
        for (rank, owner) in (self.readers_without)(&failed)?.into_iter().enumerate() {
            let with_values = rank == 0 && progress.lacks_values;
            if with_values {
                // This owner may have sent digests before, and must not be counted twice.
                progress.replies.retain(|(other, _)| *other != owner);
            }
            if !progress.was_asked(owner) {
                let has_failover = (self.readers_without)(&[&failed[..], &[owner]].concat()).is_some();
                questions.push(Question { owner, with_values, has_failover });
                progress.pending.push(owner);
            }
        }
        Some(questions)
    }

    fn no_quorum<T>(&self, mut progress: ScanProgress<T>, start: Instant) -> Error {
        if self.with_values {
            // The report lists the successful answers of all attempts before the failures.
            progress.replies.sort_by_key(|(_, reply)| reply.is_err());
        }
        let reports = progress
            .replies
            .into_iter()
            .map(|(owner, reply)| (self.snapshot.name(owner), reply.err().unwrap_or(OwnerReport::Ok)));
        no_read_quorum(self.needed, reports.collect(), start)
    }
}

impl<T> ScanProgress<T> {
    fn record(&mut self, question: Question, reply: Result<T, OwnerReport>) {
        self.pending.retain(|owner| *owner != question.owner);
        if question.with_values && reply.is_ok() {
            self.lacks_values = false;
            self.replies.insert(0, (question.owner, reply));
        } else {
            self.replies.push((question.owner, reply));
        }
    }

    fn was_asked(&self, owner: ServerIndex) -> bool {
        self.pending.contains(&owner) || self.replies.iter().any(|(other, _)| *other == owner)
    }

    fn failed(&self) -> Owners {
        self.replies.iter().filter(|(_, reply)| reply.is_err()).map(|(owner, _)| *owner).collect()
    }

    fn into_answers(self) -> Vec<(ServerIndex, T)> {
        self.replies.into_iter().filter_map(|(owner, reply)| Some((owner, reply.ok()?))).collect()
    }
}

impl Driver {
    /// Like [`ask_owner`](Self::ask_owner), for a caller that can do without this server. So one whose view is stale
    /// has simply failed.
    pub(crate) async fn ask_unless_behind(
        &self,
        snapshot: &Arc<Snapshot>,
        owner: ServerIndex,
        request: ClientRequest,
        deadline: Instant,
    ) -> Result<Result<ClientAnswer, OwnerReport>, Error> {
        let refused = match self.ask_owner(snapshot, owner, request, deadline, true).await {
            Err(refused) => refused,
            answered => return answered,
        };
        match Box::pin(timeout_at(deadline, self.outcome(snapshot, owner, deadline))).await {
            Ok(Outcome::Newer | Outcome::Foreign) => Err(refused),
            Ok(Outcome::Behind | Outcome::Same) | Err(_) => {
                snapshot.note_behind(owner);
                Ok(Err(OwnerReport::Failed(FailureReason::Behind)))
            }
        }
    }

    /// Sends a request to one server, such as an owner's part of a scan. The outer error means that the server has
    /// another view.
    pub async fn ask_owner(
        &self,
        snapshot: &Snapshot,
        owner: ServerIndex,
        request: ClientRequest,
        deadline: Instant,
        has_alternative: bool,
    ) -> Result<Result<ClientAnswer, OwnerReport>, Error> {
        let silence = Some(self.silence(deadline.saturating_duration_since(Instant::now())));
        let options = CallOptions { silence, ..CallOptions::until(deadline) };
        let answered = self.call_extended(snapshot, owner, request, options, has_alternative, None).await;
        Ok(match answered.map(|answered| answered.answer) {
            Ok(Answer::Client(ClientAnswer::Failed(failure))) => {
                let (_, error) = snapshot.failed(owner, QuorumKind::Read, failure);
                if matches!(error, Error::WrongRing { .. }) {
                    return Err(error);
                }
                Err(OwnerReport::Failed(error.reason()))
            }
            Ok(Answer::Client(answer)) => Ok(answer),
            Ok(_) => Err(OwnerReport::Failed(FailureReason::UnexpectedAnswer)),
            Err(error) => {
                snapshot.suspect(owner);
                Err(silent(&error))
            }
        })
    }
}
