//! Queues the transactions that another front end has forwarded, and answers it.

use std::sync::Arc;

use dkvs_core::keyspace::RegisterName;
use dkvs_proto::message::front_end::{ForwardOutcome, ForwardedBatch};

use super::encoding::decode_transaction;
use super::receipts::encoded_in;
use crate::Transactions;
use crate::failure::Failure;
use crate::jobs::{BatchMember, Procedure, Transaction};

impl Transactions {
    /// Runs as many transactions of a batch as fit one step. `decode_procedure` undoes [`Procedure::encode`], and fails
    /// for an unknown script.
    pub async fn run_forwarded(
        self: &Arc<Self>,
        batch: &ForwardedBatch,
        mut decode_procedure: impl FnMut(&[u8]) -> Option<Arc<dyn Procedure>>,
    ) -> ForwardOutcome {
        let Some(bundle) = RegisterName::of_bundle(batch.db).keyspace().shared_register() else {
            return ForwardOutcome::Refused;
        };
        let decoded = batch.transactions.iter().map(|bytes| decode_transaction(bytes, &mut decode_procedure));
        let Some(transactions) = decoded.collect::<Option<Vec<_>>>() else {
            return ForwardOutcome::LacksScript;
        };
        let enqueue = |(index, transaction)| {
            let forwarded = Some(BatchMember { batch: batch.id, index });
            self.enqueue(bundle.clone(), Transaction { forwarded, ..transaction }, None)
        };
        let mut members = transactions.into_iter().enumerate().map(enqueue).collect::<Vec<_>>().into_iter();
        let Some(first) = members.next() else { return ForwardOutcome::Refused };
        // The first member gets all results. Returning withdraws those that have missed its step.
        match first.await.map(|(results, _)| encoded_in(results)) {
            Ok(Some(results)) => ForwardOutcome::Ran { results, is_shared: self.routes.is_shared(batch.db) },
            Err(failure) if !failure.is_transient() && failure != Failure::STOPPING => {
                ForwardOutcome::Refused
            }
            Ok(None) | Err(_) => ForwardOutcome::Unknown,
        }
    }
}
