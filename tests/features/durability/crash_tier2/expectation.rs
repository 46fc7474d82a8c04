//! The values that a read may find under a key with one writer.
//!
//! The writer leaves a key when it does not know the effect of its last write, or when a second server may
//! have begun that write too (docs/reference/guarantees.md, *A retry*). So only the last write of a key can have an
//! unknown outcome, and the possible states form a short list.

use std::collections::BTreeSet;

/// The number of a put in the run. It determines the value.
pub(crate) type Put = u64;

/// The result of a get: the puts whose values it has found.
pub(crate) type State = BTreeSet<Put>;

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Acknowledged,
    /// The write has no effect, now or later.
    Failed,
    Unknown,
}

/// The possible states. A read must find one of them.
#[derive(Clone, Debug)]
pub(crate) struct Expectation(Vec<State>);

impl Expectation {
    /// The state before the first write.
    pub(crate) fn nothing() -> Self {
        Self(vec![State::new()])
    }

    /// Records a write; `None` for a deletion.
    pub(crate) fn wrote(&mut self, put: Option<Put>, outcome: Outcome) {
        let [before] = &self.0[..] else { panic!("a key is left alone once it is uncertain: {self:?}") };
        let after = State::from_iter(put);
        match outcome {
            Outcome::Failed => {}
            Outcome::Acknowledged => self.0 = vec![after],
            Outcome::Unknown => {
                // The new value may also stand beside the one that it replaces.
                let both = before | &after;
                self.0.extend([after, both]);
            }
        }
    }

    /// Whether a read may find this state. If so, later reads must not find an earlier state.
    pub(crate) fn admits(&mut self, found: &State) -> bool {
        if !self.0.contains(found) {
            return false;
        }
        if found != &self.0[0] {
            let (first, last) = (self.0[0].clone(), found.clone());
            // A value beside its replacement may still disappear.
            self.0.retain(|state| state != &first && (state == &last || state.is_subset(&last)));
        }
        true
    }

    /// Whether only one state is possible.
    pub(crate) fn is_certain(&self) -> bool {
        self.0.len() == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(writes: &[(Option<Put>, Outcome)]) -> Expectation {
        let mut expectation = Expectation::nothing();
        writes.iter().for_each(|(put, outcome)| expectation.wrote(*put, *outcome));
        expectation
    }

    fn admits(expectation: &Expectation, puts: &[Put]) -> bool {
        expectation.clone().admits(&puts.iter().copied().collect())
    }

    #[test]
    fn an_acknowledged_write_is_there_and_nothing_else() {
        use Outcome::{Acknowledged, Failed};
        let put = after(&[(Some(1), Acknowledged), (Some(2), Acknowledged), (Some(3), Failed)]);
        assert!(admits(&put, &[2]) && put.is_certain());
        for wrong in [&[][..], &[1], &[3], &[1, 2], &[2, 3], &[9]] {
            assert!(!admits(&put, wrong), "{wrong:?}");
        }
        let deleted = after(&[(Some(1), Acknowledged), (None, Acknowledged)]);
        assert!(admits(&deleted, &[]) && !admits(&deleted, &[1]));
    }

    #[test]
    fn a_write_of_unknown_outcome_may_be_there_and_stays_once_it_was_seen() {
        use Outcome::{Acknowledged, Unknown};
        let unknown = after(&[(Some(1), Acknowledged), (Some(2), Unknown)]);
        assert!(!unknown.is_certain());
        for possible in [&[1][..], &[2], &[1, 2]] {
            assert!(admits(&unknown, possible), "{possible:?}");
        }
        assert!(!admits(&unknown, &[]) && !admits(&unknown, &[3]));
        let mut seen = unknown.clone();
        assert!(seen.admits(&State::from([2])) && !seen.admits(&State::from([1])) && seen.is_certain());
        let mut seen = unknown;
        assert!(seen.admits(&State::from([1, 2])) && !admits(&seen, &[1]) && admits(&seen, &[2]));

        let mut deleted = after(&[(Some(1), Acknowledged), (None, Unknown)]);
        assert!(
            admits(&deleted, &[1]) && deleted.admits(&State::new()) && !deleted.admits(&State::from([1]))
        );
    }
}
