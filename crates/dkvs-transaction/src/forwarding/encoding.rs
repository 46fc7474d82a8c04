//! The bytes of forwarded transactions and of their results. Receipts store the latter, but only the process that has
//! asked for them ever reads them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_proto::{codec, wire};
use serde::{Deserialize, Serialize};

use crate::jobs::{Applied, Done, Job, Outcome, Procedure, QueuedTransaction, Results, Transaction, Watched};

#[derive(Serialize, Deserialize)]
struct EncodedTransaction {
    #[serde(with = "wire::list")]
    jobs: Vec<Job<Encoded>>,
    watched: Option<Watched>,
}

#[derive(Serialize, Deserialize)]
struct Encoded(#[serde(with = "wire::bytes")] Bytes);

/// What one transaction has done at the writer.
#[derive(Serialize, Deserialize)]
struct EncodedResults {
    results: Results,
    replies_len: usize,
    /// The time of each procedure, for the origin's slow log.
    #[serde(with = "wire::list")]
    run_times: Vec<Duration>,
}

/// `None` if the transaction must run at its own front end, or has more than `len_max` bytes.
pub(super) fn encode_transaction(transaction: &Transaction, len_max: usize) -> Option<Bytes> {
    let Transaction { jobs, watched, must_be_known: false, tracked: None, forwarded: None } = transaction
    else {
        return None;
    };
    if jobs.iter().map(Job::carried_len).sum::<usize>() > len_max {
        return None;
    }
    let jobs = jobs.iter().map(|job| job.convert(|procedure| procedure.encode().map(Encoded)));
    encode(&EncodedTransaction { jobs: jobs.collect::<Option<_>>()?, watched: watched.clone() }, len_max)
}

/// `None` if the bytes are malformed, or if `decode_procedure` fails.
pub(super) fn decode_transaction(
    bytes: &[u8],
    mut decode_procedure: impl FnMut(&[u8]) -> Option<Arc<dyn Procedure>>,
) -> Option<Transaction> {
    let EncodedTransaction { jobs, watched } = codec::decode(bytes).ok()?;
    let jobs = jobs.iter().map(|job| job.convert(|Encoded(procedure)| decode_procedure(procedure)));
    Some(Transaction { watched, ..Transaction::of(jobs.collect::<Option<_>>()?) })
}

/// `None` if they have more than `len_max` bytes, or are nested too deeply.
pub(super) fn encode_results(transaction: &Transaction, applied: Applied, len_max: usize) -> Option<Bytes> {
    let Applied { results, replies_len, .. } = applied;
    let run_times = transaction.procedures().map(Procedure::run_time).collect();
    encode(&EncodedResults { results, replies_len, run_times }, len_max)
}

/// Joins the results of a batch's first transactions.
pub(super) fn join_results(results: Vec<Bytes>) -> Bytes {
    codec::to_vec(&Vec::from_iter(results.into_iter().map(Encoded))).into()
}

/// The outcomes of the first transactions of `queue`, which had these rising `indices` in their batch. `None` if the
/// results are malformed.
pub(super) fn decode_results(
    bytes: &[u8],
    queue: &VecDeque<QueuedTransaction>,
    indices: impl IntoIterator<Item = usize>,
) -> Option<Vec<Outcome>> {
    let all: Vec<Encoded> = codec::decode(bytes).ok()?;
    let wanted = indices.into_iter().map_while(|index| all.get(index)).zip(queue);
    let decode = |(Encoded(bytes), transaction): (&Encoded, &Transaction)| {
        let EncodedResults { results, replies_len, run_times } = codec::decode(bytes).ok()?;
        for (procedure, time) in transaction.procedures().zip(run_times) {
            procedure.add_run_time(time);
        }
        fits(transaction, &results).then_some(Ok(Applied { results, replies_len, effect: None }))
    };
    wanted.map(|(encoded, queued)| decode((encoded, &queued.transaction))).collect()
}

/// Whether the results have the shape that the transaction's caller relies on.
fn fits(transaction: &Transaction, results: &Results) -> bool {
    let Some(results) = results else { return transaction.watched.is_some() };
    results.len() == transaction.jobs.len()
        && transaction.jobs.iter().zip(results).all(|pair| {
            matches!(
                pair,
                (Job::Command { .. }, Done::Command(_))
                    | (Job::Procedure(_), Done::Procedure(_))
                    | (Job::Watch { .. }, Done::Revisions(_))
                    | (Job::Pop(..), Done::Popped(..))
                    | (Job::ReadStreams { .. }, Done::Streams(_))
            )
        })
}

fn encode(value: &impl Serialize, len_max: usize) -> Option<Bytes> {
    let mut bytes = Vec::new();
    codec::encode_within(value, &mut bytes, len_max).then(|| bytes.into())
}

impl<P> Job<P> {
    /// The same job with its procedure in another form. `None` if it is never forwarded.
    fn convert<Q>(&self, convert: impl FnOnce(&P) -> Option<Q>) -> Option<Job<Q>> {
        Some(match self {
            Self::Command { key, command, count } => {
                Job::Command { key: key.clone(), command: command.clone(), count: *count }
            }
            Self::Procedure(procedure) => Job::Procedure(convert(procedure)?),
            Self::Watch { keys, may_write } => Job::Watch { keys: keys.clone(), may_write: *may_write },
            Self::Pop(pop, claims) => Job::Pop(pop.clone(), claims.clone()),
            Self::ReadStreams { read, first, changed_len_max } => {
                Job::ReadStreams { read: read.clone(), first: *first, changed_len_max: *changed_len_max }
            }
            Self::Flush | Self::Purge { .. } => return None,
        })
    }
}
