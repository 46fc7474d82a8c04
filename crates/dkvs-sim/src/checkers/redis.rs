//! Sorts the calls of Redis clients by key.

use std::collections::BTreeMap;

use crate::history::History;
use crate::history::redis::{Call, KeyUse, Outcome};

/// Returns the calls on each key of a kind. A register that may have gone back counts only up to that moment.
#[must_use]
pub fn by_key(history: &History, kind: KeyUse) -> Vec<Vec<Call>> {
    let mut keys: BTreeMap<_, Vec<Call>> = BTreeMap::new();
    for call in history.registers.redis.iter().filter(|call| call.kind == kind) {
        let end = history.registers.lost.get(&call.name.register()).copied().unwrap_or(u64::MAX);
        let calls = keys.entry(&call.name).or_default();
        if call.returned < end {
            calls.push(call.clone());
        } else if call.called < end {
            calls.push(Call { outcome: Outcome::Unknown("the register may go back".into()), ..call.clone() });
        }
    }
    keys.into_values().collect()
}
