//! An acknowledged step in a bundle counts once, one with an unknown outcome at most once, and a refused one never.
//!
//! The receipts of each era must be a linearizable journal. Moves between lists have no receipts, but their replies
//! name the element: it is in a list exactly if it has arrived there once more than it has left.
//!
//! Not checked: which set a member is in.

use std::ops::RangeInclusive;

use super::Findings;
use super::redis_journals_are_linearizable::check_journal;
use crate::checkers::bank::Bank;
use crate::checkers::evidence::Evidence;
use crate::history::bank::{Step, Token};
use crate::history::redis::{Call, Request};

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let bank = Bank::of(evidence.history);
    let journal: Vec<_> = bank.calls.iter().filter_map(on_receipts).collect();
    if bank.flushes().next().is_none() {
        check_journal(&journal, findings);
    } else {
        for era in bank.eras() {
            let may_belong = |call: &&Call| call.answer().is_none() || call.era() == Some(era);
            check_journal(&Vec::from_iter(journal.iter().filter(may_belong).cloned()), findings);
        }
    }
    for (read, snapshot) in bank.snapshots() {
        let shares_receipt =
            |other: &Call| other.tokens().into_iter().flatten().any(|token| read.shows(*token));
        let repeated = bank.snapshots().find(|(other, _)| other.era() != read.era() && shares_receipt(other));
        findings
            .claim(repeated.is_none(), || format!("two eras have one receipt: {read:?} and {repeated:?}"));
        for step in bank.seen_by(read) {
            let Step::Add(element, first_list) = step else { continue };
            for (list, elements) in snapshot.lists.iter().enumerate() {
                let gain = i32::from(elements.contains(&element)) - i32::from(list == first_list);
                findings.claim(possible_gain(&bank, element, list, read).contains(&gain), || {
                    format!("the moves of {element} do not explain list {list}: {read:?}")
                });
            }
        }
    }
}

/// What a call does to the receipts, if anything.
fn on_receipts(call: &Call) -> Option<Call> {
    let Some(step) = call.step() else { return Some(call.clone()) };
    Some(Call { request: Request::Append(step.receipt()?), ..call.clone() })
}

/// The moves of an element into a list before `read`, less those out of it.
fn possible_gain(bank: &Bank, element: Token, list: usize, read: &Call) -> RangeInclusive<i32> {
    let mut least = 0;
    let mut most = 0;
    for (call, step) in bank.changes() {
        let Some(route) = step.list_route() else { continue };
        if read.precedes(call) || call.tokens().is_some_and(|moved| moved != [element]) {
            continue;
        }
        let gain = i32::from(route.to == list) - i32::from(route.from == list);
        let sure_gain = if call.precedes(read) { gain } else { 0 };
        least += gain.min(sure_gain);
        most += gain.max(sure_gain);
    }
    least..=most
}
