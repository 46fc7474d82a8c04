//! What a script's commands add to the front end's counters.
//!
//! A script may run several times, and only one run counts. So each run keeps its own numbers until it has its reply.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkvs_proto::message::refused::RefusalReason;

use crate::command_stats::KeyLookups;
use crate::commands::spec::{Answer, Spec};
use crate::front_end::FrontEnd;

/// The commands of one run.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ScriptCalls {
    /// By the command's name in the table.
    counts: BTreeMap<&'static str, u64>,
    lookups: KeyLookups,
    /// Why a command was refused, if the script has caught that error. Its reply then does not tell.
    pub(super) caught_refusal: Option<RefusalReason>,
}

impl ScriptCalls {
    pub(super) fn add(&mut self, spec: &Spec, words: &[Bytes], answer: &Answer) {
        *self.counts.entry(spec.name).or_default() += 1;
        self.lookups.add(KeyLookups::of(spec, words, answer));
    }

    pub(crate) fn count_at(&self, front_end: &FrontEnd) {
        for (name, count) in &self.counts {
            front_end.command_stats.count_untimed(name, *count);
        }
        front_end.command_stats.count_lookups(self.lookups);
        if let Some(reason) = self.caught_refusal {
            front_end.note_refusal("EVAL", reason);
        }
    }
}
