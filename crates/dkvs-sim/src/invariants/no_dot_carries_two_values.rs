//! No dot ever names two values (G1, and the basis of all contexts).
//!
//! Each event has a unique name. A server may forget its last events of a key, because its disk was emptied,
//! restored or cut off, or because it crashed. Then it continues under a new name. Otherwise two values could
//! have the same name, and one of them would vanish without a trace. So no two records that were ever on a
//! disk may show one dot with different operations. Damage is no excuse, because this rule exists for damage.
//!
//! Not checked: one operation with two different values, because the history does not have the bytes; keys of
//! a byzantine peer.

use super::Findings;
use crate::checkers::evidence::Evidence;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    for (key, dots) in evidence.history.dots.iter().filter(|(key, _)| evidence.is_promised(key)) {
        for (dot, ops) in dots {
            findings.claim(ops.len() <= 1, || {
                let writes: Vec<_> = ops.iter().map(|op| evidence.history.ops.get(op).ok_or(op)).collect();
                format!("{dot:?} on key {key:?} carries the values of several writes: {writes:?}")
            });
        }
    }
}
