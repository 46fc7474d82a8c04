//! Counts the commands of a script, for `INFO`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use dkvs_proto::message::refused::RefusalReason;
use serde::{Deserialize, Serialize};

/// Keyspace hits and misses. As in Redis, a key is counted each time that a command names it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyLookups {
    /// The keys that had a value.
    pub hits: u64,
    /// The keys that had none.
    pub misses: u64,
}

/// The commands of one attempt at a script. A script may run several times, and all attempts but the last are
/// discarded. So each attempt keeps its own numbers, which are added to the totals with its reply.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ScriptCalls {
    /// The calls of each command, by its name in the command table.
    pub counts: BTreeMap<Cow<'static, str>, u64>,
    /// The lookups of all these calls.
    pub lookups: KeyLookups,
    /// Set if DKVS refused a command that Redis would have run, and the script caught the error. The script's reply
    /// then does not show the refusal.
    pub caught_refusal: Option<RefusalReason>,
}

impl ScriptCalls {
    /// Counts one call.
    pub fn add(&mut self, name: &'static str, lookups: KeyLookups) {
        *self.counts.entry(name.into()).or_default() += 1;
        self.lookups.add(lookups);
    }
}

impl KeyLookups {
    /// Adds the lookups of another command.
    pub fn add(&mut self, other: Self) {
        self.hits += other.hits;
        self.misses += other.misses;
    }
}
