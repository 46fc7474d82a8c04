//! Scripts and commands that another front end has relayed to this one, and what their origin learns of their run.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::EventFlags;
use dkvs_lua::Script;
use dkvs_proto::codec;
use dkvs_proto::message::front_end::Topic;
use dkvs_transaction::hooks::ProcedureDecoder;
use dkvs_transaction::jobs::Procedure;
use serde::{Deserialize, Serialize};

use super::Invocation;
use super::counts::Counts;
use crate::commands::call::Call;
use crate::commands::lookup::checked;
use crate::commands::relayed::RelayedProcedure;
use crate::front_end::FrontEnd;
use crate::keyspace::atomic::SetFlags;
use crate::monitors::{Monitors, TranscriptReport};
use crate::pubsub::Subscriptions;

/// Decodes the procedures of one origin.
pub(crate) struct Decoder {
    subscriptions: Arc<Subscriptions>,
    monitors: Arc<Monitors>,
    /// The origin's scripts by their hashes. They stay apart from the cache, which `SCRIPT FLUSH` may empty at any
    /// time.
    scripts: BTreeMap<String, Arc<Script>>,
}

/// What a script has found out at the writer, beside its result.
#[derive(Serialize, Deserialize)]
struct Report {
    run_time: Duration,
    /// The channels whose counts it has lacked.
    missed: Vec<Topic>,
    transcript: Option<TranscriptReport>,
}

impl Decoder {
    pub(crate) fn new(front_end: &FrontEnd) -> Self {
        Self {
            subscriptions: front_end.subscriptions.clone(),
            monitors: front_end.monitors.clone(),
            scripts: BTreeMap::new(),
        }
    }
}

impl ProcedureDecoder for Decoder {
    fn add_script(&mut self, source: Bytes) {
        let script = Script::new(source);
        self.scripts.insert(script.sha().to_owned(), Arc::new(script));
    }

    fn forget_scripts(&mut self) {
        self.scripts.clear();
    }

    fn decode(&self, bytes: &[u8]) -> Option<Arc<dyn Procedure>> {
        Some(match codec::decode_frame(bytes).ok()? {
            RelayedProcedure::Call(words, context) => {
                words.first()?;
                Arc::new(Call::relayed(checked(&words).ok()?, words, context))
            }
            RelayedProcedure::Script { sha, call, counts, is_monitored } => Arc::new(Invocation {
                counts: counts.map(Counts::with),
                transcript: is_monitored.then(|| self.monitors.new_transcript()),
                ..Invocation::new(self.subscriptions.clone(), self.scripts.get(sha)?.clone(), call)
            }),
            RelayedProcedure::SetFlags(letters) => Arc::new(SetFlags(EventFlags::parse(letters.as_bytes())?)),
        })
    }
}

impl Invocation {
    pub(super) fn encode_report(&self) -> Bytes {
        let report = Report {
            run_time: self.run_time(),
            missed: self.counts.as_ref().map(Counts::missed).unwrap_or_default(),
            transcript: self.transcript.as_ref().map(|transcript| transcript.report()),
        };
        codec::to_vec(&report).into()
    }

    pub(super) fn absorb_report(&self, bytes: &[u8]) {
        let Ok(Report { run_time, missed, transcript }) = codec::decode_frame(bytes) else { return };
        self.add_run_time(run_time);
        if let Some(counts) = &self.counts {
            missed.iter().for_each(|channel| counts.note_miss(channel));
        }
        if let Some((own, report)) = self.transcript.as_ref().zip(transcript) {
            own.absorb(report);
        }
    }
}
