//! A range has each item at most once, in order, and within its bounds and its limit. A page with a cursor has come
//! forward.
//!
//! Nothing is an excuse.

use super::Findings;
use crate::checkers::evidence::Evidence;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let history = evidence.history;
    for page in &history.pages {
        let passed: Vec<_> = page.passed.iter().map(|&id| &history.operations[id].key).collect();
        let mut rest = passed.iter();
        let is_in_order = page.shown.iter().all(|shown| rest.any(|passed| *passed == shown));
        let has_come_forward = !page.goes_on || !passed.is_empty();
        findings.claim(is_in_order && has_come_forward && page.shown.len() <= page.limit, || {
            format!("a page has passed {passed:?}, and is {page:?}")
        });
    }
}
