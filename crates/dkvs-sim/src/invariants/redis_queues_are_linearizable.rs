//! A list gives out each element at most once, loses none, and keeps their order (G6).
//!
//! With unique elements, a few rules replace the search for an order (Henzinger et al. 2013, *Aspect-Oriented
//! Linearizability Proofs*). A pop may have taken an element that nobody gets only if its connection has ended, or
//! its register has forgotten it. A blocking one may also have put the element back, and two may have swapped theirs.
//! In a [patient](crate::plan::RedisPlan::is_patient) run, a connection ends only with its front end. Some such runs
//! end with a pop in an outage, which has no excuse.
//!
//! Excused: a register of which a majority of the owners has lost votes, from that moment on.

use std::collections::BTreeMap;

use super::Findings;
use crate::checkers::evidence::Evidence;
use crate::checkers::redis::by_key;
use crate::history::redis::{Call, KeyUse, Request, Token};

/// The calls on one queue.
#[derive(Default)]
struct Queue<'a> {
    /// Those that may have run.
    pushes: BTreeMap<Token, &'a Call>,
    pops: BTreeMap<Token, &'a Call>,
    unknown_pops: Vec<&'a Call>,
    has_blocking_pops: bool,
}

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    if let Some(popped) = evidence.history.registers.outage_pop {
        findings.claim(popped.is_received != popped.is_left, || {
            format!("the job is lost or doubled: {popped:?}")
        });
    }
    for calls in by_key(evidence.history, KeyUse::Queue) {
        let queue = Queue {
            has_blocking_pops: evidence.history.registers.has_blocking_pops,
            ..Queue::of(&calls, findings)
        };
        for call in &calls {
            let Some(tokens) = call.tokens() else { continue };
            let wrong = (0..tokens.len()).find(|at| !queue.may_show(call, &tokens[..*at], tokens[*at]));
            findings.claim(wrong.is_none(), || format!("element {wrong:?} cannot be there: {call:?}"));
            let missed = queue.missed(call, tokens);
            findings.claim(missed.is_empty(), || format!("{call:?} misses {missed:?}"));
        }
    }
}

impl<'a> Queue<'a> {
    fn of(calls: &'a [Call], findings: &mut Findings) -> Self {
        let mut queue = Self::default();
        for call in calls.iter().filter(|call| call.may_have_run()) {
            match (call.request, call.tokens()) {
                (Request::Push(token), _) => _ = queue.pushes.insert(token, call),
                (Request::Pop, None) if call.is_given_up() => {}
                (Request::Pop, None) => queue.unknown_pops.push(call),
                (Request::Pop, Some([token])) => {
                    let other = queue.pops.insert(*token, call);
                    findings.claim(other.is_none(), || format!("popped twice: {other:?} and {call:?}"));
                }
                _ => {}
            }
        }
        queue
    }

    /// Whether a call may show `token` behind the elements `ahead`.
    fn may_show(&self, call: &Call, ahead: &[Token], token: Token) -> bool {
        let Some(push) = self.pushes.get(&token) else { return false };
        let is_popped = self.pops.get(&token).is_some_and(|pop| pop.precedes(call));
        let was_later = |other: &Token| self.pushes.get(other).is_some_and(|other| push.precedes(other));
        let may_be_swapped = self.has_blocking_pops && self.unknown_pops_before(call) >= 2;
        let is_in_order = may_be_swapped || !ahead.iter().any(was_later);
        !call.precedes(push) && !is_popped && !ahead.contains(&token) && is_in_order
    }

    fn unknown_pops_before(&self, call: &Call) -> usize {
        self.unknown_pops.iter().filter(|pop| !call.precedes(pop)).count()
    }

    /// Returns the pushes whose elements a call should have shown, if pops cannot explain them all.
    fn missed(&self, call: &Call, shown: &[Token]) -> Vec<&'a Call> {
        let shown_pushes: Vec<_> = shown.iter().filter_map(|token| self.pushes.get(token)).collect();
        let shows_all = call.request == Request::Read || shown.is_empty();
        let is_due = |push: &Call| {
            shows_all && push.precedes(call) || shown_pushes.iter().any(|other| push.precedes(other))
        };
        let mut missed = Vec::new();
        let mut unpopped = Vec::new();
        for (token, push) in self.pushes.iter().filter(|(token, push)| !shown.contains(token) && is_due(push))
        {
            match self.pops.get(token) {
                Some(pop) if call.precedes(pop) && self.has_blocking_pops => unpopped.push(*push),
                Some(pop) if call.precedes(pop) => missed.push(*push),
                Some(_) => {}
                None => unpopped.push(*push),
            }
        }
        if unpopped.len() > self.unknown_pops_before(call) {
            missed.extend(unpopped);
        }
        missed
    }
}
