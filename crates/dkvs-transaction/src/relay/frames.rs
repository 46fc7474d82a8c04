//! What an origin and a writer tell each other. Receipts store the answers, but only the process that has asked for one
//! ever reads it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::transaction::Note;
use dkvs_proto::{codec, wire};
use serde::{Deserialize, Serialize};

use crate::failure::{Failure, FailureKind};
use crate::hooks::ProcedureDecoder;
use crate::jobs::watched::Watched;
use crate::jobs::{Applied, Done, Job, Outcome, Procedure, Results, Risk, Transaction};
use crate::patience::Level;
use crate::tracked::Tracked;

/// The failure of a transaction that has run, and whose answer was too long for a receipt.
const LOST_WRITE: Failure = Failure::of(
    FailureKind::Unknown,
    "UNKNOWN the command has probably taken effect, but its reply was lost when the database's writer changed",
);
const LOST_READ: Failure =
    Failure::of(FailureKind::Unavailable, "TRYAGAIN the reply was lost when the database's writer changed");

/// A frame from the origin.
#[derive(Serialize, Deserialize)]
pub(super) enum ToWriter {
    Run(Relayed),
    /// The client of the transaction with this number has timed out or gone.
    Lower(u64, Level),
    /// The source of a script, before its first use on the link.
    Script(#[serde(with = "wire::bytes")] Bytes),
    /// The origin will send all sources again.
    ForgetScripts,
}

/// A frame from the writer.
#[derive(Serialize, Deserialize)]
pub(super) enum ToOrigin {
    /// The last word on a transaction.
    Done {
        number: u64,
        /// Whether it has run on an earlier link, whose notes are lost.
        is_from_receipt: bool,
        #[serde(with = "wire::bytes")]
        answer: Bytes,
    },
    /// The transaction with this number has found nothing, and waits.
    Blocked(u64),
    /// The notes of a batch, before its answers. They name transactions by their numbers.
    Notes(Vec<Note>),
    /// The origin should become the writer.
    Invitation,
    /// The term is over, and no transaction without an answer has run on this link, or will.
    Settled,
}

/// A transaction on its way to the writer.
#[derive(Serialize, Deserialize)]
pub(super) struct Relayed {
    pub(super) number: u64,
    pub(super) pipeline: Option<u64>,
    /// Whether it was sent on an earlier link, and so may have run.
    pub(super) is_repeated: bool,
    /// Whether a client has sent it, so that it counts as load.
    pub(super) has_client: bool,
    pub(super) level: Level,
    /// How long a blocking command has waited, and whether it has blocked.
    pub(super) waited: Option<(Duration, bool)>,
    /// The writer decodes it by itself, so that a failure ends only this transaction.
    #[serde(with = "wire::bytes")]
    pub(super) transaction: Bytes,
}

#[derive(Serialize, Deserialize)]
struct EncodedTransaction {
    jobs: Vec<Job<Encoded>>,
    watched: Option<Watched>,
    must_be_known: bool,
    tracked: Option<TrackedElsewhere>,
}

#[derive(Serialize, Deserialize)]
struct Encoded(#[serde(with = "wire::bytes")] Bytes);

/// The command of a client with tracking, at the writer.
#[derive(Serialize, Deserialize)]
struct TrackedElsewhere {
    is_cached: bool,
    has_no_loop: bool,
}

/// `None` if it has a procedure that cannot be relayed.
pub(super) fn encode_transaction(
    Transaction { jobs, watched, must_be_known, tracked }: &Transaction,
) -> Option<Bytes> {
    let jobs = jobs.iter().map(|job| job.convert(|procedure| procedure.encode().map(Encoded)));
    let tracked = tracked
        .as_ref()
        .map(|it| TrackedElsewhere { is_cached: it.is_cached(), has_no_loop: it.has_no_loop() });
    let encoded = EncodedTransaction {
        jobs: jobs.collect::<Option<_>>()?,
        watched: watched.clone(),
        must_be_known: *must_be_known,
        tracked,
    };
    Some(codec::to_vec(&encoded).into())
}

/// `None` if the bytes are malformed.
pub(super) fn decode_transaction(bytes: &[u8], decoder: &dyn ProcedureDecoder) -> Option<Transaction> {
    let EncodedTransaction { jobs, watched, must_be_known, tracked } = codec::decode_frame(bytes).ok()?;
    let jobs = jobs.iter().map(|job| job.convert(|Encoded(procedure)| decoder.decode(procedure)));
    let jobs: Vec<Job<Arc<dyn Procedure>>> = jobs.collect::<Option<_>>()?;
    Some(Transaction { jobs, watched, must_be_known, tracked: tracked.map(|tracked| Box::new(tracked) as _) })
}

/// The results or the failure of a transaction, and the reports of its procedures.
pub(crate) fn encode_answer(transaction: &Transaction, results: Result<&Results, &Failure>) -> Bytes {
    let reports = Vec::from_iter(transaction.procedures().map(|procedure| Encoded(procedure.report())));
    codec::to_vec(&(results, reports)).into()
}

/// Undoes [`encode_answer`] at the origin. An empty answer stands for one that is lost.
pub(super) fn decode_answer(transaction: &Transaction, bytes: &[u8]) -> Outcome {
    let decoded: Option<(Result<Results, Failure>, Vec<Encoded>)> = codec::decode_frame(bytes).ok();
    let is_whole =
        |(results, _): &(Result<Results, Failure>, _)| results.iter().all(|it| fits(transaction, it));
    let Some((results, reports)) = decoded.filter(is_whole) else {
        return Err(if transaction.worst_risk() == Risk::Nothing { LOST_READ } else { LOST_WRITE });
    };
    for (procedure, Encoded(report)) in transaction.procedures().zip(reports) {
        procedure.absorb(&report);
    }
    let results = results?;
    let replies_len = results.iter().flatten().map(Done::reply_len).sum();
    Ok(Applied { results, replies_len, effect: None })
}

/// Whether the results have the shape that the transaction's caller relies on.
fn fits(transaction: &Transaction, results: &Results) -> bool {
    let Some(results) = results else { return transaction.watched.is_some() };
    results.len() == transaction.jobs.len()
        && transaction.jobs.iter().zip(results).all(|pair| {
            matches!(
                pair,
                (Job::Command { .. } | Job::Flush | Job::CountExpiring, Done::Command(_))
                    | (Job::Procedure(_), Done::Procedure(_))
                    | (Job::Watch(_), Done::Watched(_))
                    | (Job::Pop(_), Done::Popped(..))
                    | (Job::ReadStreams { .. }, Done::Streams(_))
                    | (Job::Purge { .. }, Done::Purged { .. })
            )
        })
}

impl Tracked for TrackedElsewhere {
    fn is_cached(&self) -> bool {
        self.is_cached
    }

    fn has_no_loop(&self) -> bool {
        self.has_no_loop
    }
}

impl<P> Job<P> {
    /// The same job with its procedure in another form.
    fn convert<Q>(&self, convert: impl FnOnce(&P) -> Option<Q>) -> Option<Job<Q>> {
        Some(match self {
            Self::Command { key, command, count } => {
                Job::Command { key: key.clone(), command: command.clone(), count: *count }
            }
            Self::Procedure(procedure) => Job::Procedure(convert(procedure)?),
            Self::Watch(keys) => Job::Watch(keys.clone()),
            Self::Pop(pop) => Job::Pop(pop.clone()),
            Self::ReadStreams { read, first, changed_len_max } => {
                Job::ReadStreams { read: read.clone(), first: *first, changed_len_max: *changed_len_max }
            }
            Self::Flush => Job::Flush,
            Self::CountExpiring => Job::CountExpiring,
            Self::Purge { chunks, goals, checkpoints } => {
                Job::Purge { chunks: *chunks, goals: goals.clone(), checkpoints: *checkpoints }
            }
        })
    }
}
