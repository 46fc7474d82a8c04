//! What a page proves by leaving an item out: its quorum held no value of it.

use dkvs_core::causal::version::VersionVector;

use super::clocks;
use super::evidence::{Evidence, Fate, Key, Write};
use crate::history::{History, Micros, Operation, Outcome};

/// An item that lies on a page and is not shown.
#[derive(Clone, Copy, Debug)]
pub struct Absence<'a> {
    /// The get that stands for the page.
    pub op: &'a Operation,
    /// The item.
    pub key: &'a Key<'a>,
}

/// All absences of a run.
pub fn absences<'a>(evidence: &'a Evidence<'a>) -> impl Iterator<Item = Absence<'a>> {
    let history = evidence.history;
    let gets = history.pages.iter().flat_map(|page| &page.passed).map(|&id| &history.operations[id]);
    let absent = gets.filter(|op| op.outcome == Outcome::NotShown);
    absent.map(|op| Absence { op, key: &evidence.keys[op.key.as_str()] })
}

impl<'a> Absence<'a> {
    /// The earlier puts and gets whose effect the page had to see, each with its context and the puts of its values.
    pub fn earlier(self) -> impl Iterator<Item = (&'a Operation, &'a VersionVector, Vec<&'a Write<'a>>)> {
        let Self { op, key } = self;
        let puts = key.writes.iter().filter_map(|write| match write.fate {
            Fate::Acknowledged(context) if write.value.is_some() && !write.dots.is_empty() => {
                Some((write.op, context, vec![write]))
            }
            Fate::Acknowledged(_) | Fate::Open | Fate::Failed => None,
        });
        let gets = key.reads.iter().map(move |read| {
            (read.op, read.context, read.values.iter().filter_map(|value| key.writer_of((*value)?)).collect())
        });
        puts.chain(gets).filter(move |(earlier, ..)| key.keeps(earlier, op))
    }

    /// Whether some server's clock may have hidden the value from the page.
    #[must_use]
    pub fn may_have_expired(self, history: &History, put: &Write<'_>) -> bool {
        let (_, latest) = clocks::of_read(history, 0, self.op.returned.unwrap_or(Micros::MAX));
        let expiries = put.dots.iter().filter_map(|dot| history.expiries.get(self.key.name)?.get(dot));
        expiries.flatten().flatten().any(|&at| at <= latest)
    }
}
