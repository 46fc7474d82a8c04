//! The procedures of transactions that one front end forwards to another. Each carries the rights of its caller.

use std::sync::Arc;

use bytes::Bytes;
use dkvs_proto::message::front_end::{ForwardOutcome, ForwardedBatch};
use dkvs_proto::{codec, wire};
use dkvs_transaction::jobs::Procedure;
use serde::{Deserialize, Serialize};

use super::call::Call;
use super::handlers::scripting::cache_script;
use super::spec::CallContext;
use crate::front_end::FrontEnd;
use crate::scripts::{Invocation, ScriptCall};

#[derive(Serialize, Deserialize)]
pub(crate) enum ForwardedProcedure<'a> {
    Call(#[serde(with = "wire::keys")] Vec<Bytes>, CallContext),
    Script { sha: &'a str, call: ScriptCall },
}

impl ForwardedProcedure<'_> {
    pub(crate) fn encode(&self) -> Bytes {
        codec::to_vec(self).into()
    }
}

/// Runs another front end's transactions.
pub(crate) async fn run_forwarded(front_end: Arc<FrontEnd>, batch: Box<ForwardedBatch>) -> ForwardOutcome {
    for source in &batch.scripts {
        if cache_script(&front_end, source).await.is_err() {
            return ForwardOutcome::Refused;
        }
    }
    front_end.registers.transactions.run_forwarded(&batch, |bytes| decode(&front_end, bytes)).await
}

fn decode(front_end: &FrontEnd, bytes: &[u8]) -> Option<Arc<dyn Procedure>> {
    Some(match codec::decode(bytes).ok()? {
        ForwardedProcedure::Call(words, context) => Arc::new(Call::of_words(words, context)?),
        ForwardedProcedure::Script { sha, call } => {
            Arc::new(Invocation::new(front_end, front_end.scripts.cache.get(sha.as_bytes())?, call))
        }
    })
}
