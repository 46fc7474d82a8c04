//! Runs forwarded transactions within a batch of the writer, and stores their results in their origins' receipts.
//!
//! The transactions of a forwarded batch, its *members*, wait in the writer's queue like any others. Only those that
//! run in one commit with the first member take effect, up to the first that fails.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dkvs_commands::CommandError;
use dkvs_commands::transaction::{Receipt, WorkingCopy};
use dkvs_proto::message::front_end::BatchId;

use super::LEN_MAX;
use super::encoding::{encode_results, join_results};
use crate::failure::Failure;
use crate::jobs::{Applied, BatchMember, Done, Outcome, Results, Transaction};

/// No client gets this error, because the origin then runs the transaction itself.
const LEFT_TO_ORIGIN: Failure = Failure::fixed("ERR the forwarded transaction has not run");

/// The forwarded batches in one attempt.
#[derive(Default)]
pub(crate) struct Receipts(BTreeMap<BatchId, Progress>);

/// The members that have run so far, and the bytes of their results.
#[derive(Default)]
struct Progress {
    count: usize,
    len: usize,
}

impl Receipts {
    /// Runs a transaction by calling `run`. A member runs only in its turn, and its results are then encoded.
    pub(crate) fn run(
        &mut self,
        transaction: &Transaction,
        copy: &mut WorkingCopy<'_>,
        run: impl FnOnce(&mut WorkingCopy<'_>) -> Outcome,
    ) -> Outcome {
        let Some(BatchMember { batch, index }) = transaction.forwarded else { return run(copy) };
        let progress = self.0.entry(batch).or_default();
        let is_next = match index {
            0 => copy.receipt(batch.origin)?.is_some_and(|receipt| receipt.number < batch.number),
            _ => progress.count == index,
        };
        // After a page miss all members run, to find the pages that they need.
        if !is_next && !copy.has_missed() {
            return Err(LEFT_TO_ORIGIN);
        }
        let applied = run(copy).map_err(|_| LEFT_TO_ORIGIN)?;
        let effect = applied.effect;
        let encoded = encode_results(transaction, applied, LEN_MAX - progress.len).ok_or(LEFT_TO_ORIGIN)?;
        progress.count += 1;
        progress.len += encoded.len();
        Ok(Applied { replies_len: encoded.len(), results: Some(vec![Done::Forwarded(encoded)]), effect })
    }

    /// Gives each batch's results to its first member, and to its receipt if it has written anything.
    pub(crate) fn write(
        self,
        transactions: &[Arc<Transaction>],
        outcomes: &mut [Outcome],
        copy: &mut WorkingCopy<'_>,
    ) -> Result<(), CommandError> {
        for id in self.0.into_keys() {
            let is_member =
                |transaction: &Transaction| transaction.forwarded.is_some_and(|member| member.batch == id);
            let members =
                transactions.iter().zip(&mut *outcomes).filter(|(transaction, _)| is_member(transaction));
            let mut members = Vec::from_iter(members.filter_map(|(_, outcome)| outcome.as_mut().ok()));
            let encoded = members.iter_mut().filter_map(|applied| encoded_in(applied.results.take()));
            let results = join_results(encoded.collect());
            if members.iter().any(|applied| applied.effect.is_some()) {
                copy.savepoint();
                copy.set_receipt(id.origin, &Receipt { number: id.number, results: results.clone() })?;
            }
            if let Some(first) = members.first_mut() {
                first.results = Some(vec![Done::Forwarded(results)]);
            }
        }
        Ok(())
    }
}

/// The encoded results that a member has in place of its own.
pub(super) fn encoded_in(results: Results) -> Option<Bytes> {
    if let Done::Forwarded(encoded) = results?.pop()? { Some(encoded) } else { None }
}
