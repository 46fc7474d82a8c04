//! Commands, scripts and transactions on a string are linearizable, and keep their order in a pipeline (G6).
//!
//! Clients only append, so the replies give the order away, as in Elle (Kingsbury and Alvaro 2020). They must agree on
//! the token at each place. No call may then lie before one that precedes it. An append with an unknown outcome shows
//! once or never, and one that did nothing never does.
//!
//! Excused: a register of which a majority of the owners has lost votes, from that moment on.

use std::collections::BTreeMap;

use super::Findings;
use crate::checkers::evidence::Evidence;
use crate::checkers::redis::by_key;
use crate::history::redis::{Call, KeyUse, Request, Token};

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    for calls in by_key(evidence.history, KeyUse::Journal) {
        check_journal(&calls, findings);
    }
}

pub(super) fn check_journal(calls: &[Call], findings: &mut Findings) {
    let places = places(calls, findings);
    let spans: Vec<_> = calls.iter().filter_map(|call| Some((call, span(call, &places)?))).collect();
    for (call, (before, _)) in &spans {
        let missed = spans.iter().find(|(earlier, (_, after))| earlier.precedes(call) && after > before);
        findings.claim(missed.is_none(), || format!("{call:?} lies before {missed:?}"));
    }
}

/// Returns the place of each token that a reply shows, counted from 1.
fn places(calls: &[Call], findings: &mut Findings) -> BTreeMap<Token, usize> {
    let mut places = BTreeMap::new();
    let mut tokens = BTreeMap::new();
    for call in calls {
        let Some(answer) = call.answer() else { continue };
        let own = appended(call).zip(answer.len);
        let mut shown = answer.tokens.iter().flatten().copied().zip(1..).chain(own);
        let wrong = shown.find(|&(token, place)| {
            *places.entry(token).or_insert(place) != place || *tokens.entry(place).or_insert(token) != token
        });
        findings.claim(wrong.is_none(), || format!("other replies contradict {wrong:?} in {call:?}"));
    }
    for token in places.keys() {
        let append = calls.iter().find(|call| appended(call) == Some(*token));
        findings.claim(append.is_some_and(Call::may_have_run), || format!("{token} shows after {append:?}"));
    }
    places
}

/// Returns the journal's length before and after a call, if it is known to have run.
fn span(call: &Call, places: &BTreeMap<Token, usize>) -> Option<(usize, usize)> {
    match appended(call) {
        Some(token) => places.get(&token).map(|place| (place.saturating_sub(1), *place)),
        None => call.tokens().map(|tokens| (tokens.len(), tokens.len())),
    }
}

fn appended(call: &Call) -> Option<Token> {
    if let Request::Append(token) = call.request { Some(token) } else { None }
}
