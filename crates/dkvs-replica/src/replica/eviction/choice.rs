//! Selects eviction victims: of all values that are offered, keeps those that expire first, up to a wanted number of
//! bytes.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;

use super::{Seen, Victim};

pub(super) struct VictimChoice {
    wanted_len: u64,
    len: u64,
    chosen: BTreeMap<Rank, Victim>,
}

/// The order of victims. It includes the kind, because a quorum key and a register may have the same name.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    expires: WallMs,
    name: Bytes,
    is_register: bool,
}

impl VictimChoice {
    pub(super) fn new(wanted_len: u64) -> Self {
        Self { wanted_len, len: 0, chosen: BTreeMap::new() }
    }

    pub(super) fn offer(&mut self, victim: Victim) {
        let is_register = matches!(victim.seen, Seen::Version(_));
        let rank = Rank { expires: victim.expires, name: victim.name.clone(), is_register };
        self.len += victim.len;
        // A scan may meet a renewed value twice: under its old row, and under its new one.
        if let Some(same) = self.chosen.insert(rank, victim) {
            self.len -= same.len;
        }
        while let Some(last) = self.chosen.last_entry()
            && self.len - last.get().len >= self.wanted_len
        {
            self.len -= last.remove().len;
        }
    }

    /// Whether the choice has enough bytes of values that expire by `time`.
    pub(super) fn is_complete_at(&self, time: WallMs) -> bool {
        self.len >= self.wanted_len
            && self.chosen.last_key_value().is_none_or(|(last, _)| last.expires <= time)
    }

    pub(super) fn into_victims(self) -> Vec<Victim> {
        self.chosen.into_values().collect()
    }
}
