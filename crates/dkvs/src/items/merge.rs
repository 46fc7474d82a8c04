//! Compares the owners' answers about a range.
//!
//! Each answer covers the range up to where its owner stopped. Only the part that all answers cover can be compared.

use std::cmp::Ordering;

use bytes::Bytes;
use dkvs_core::item::Direction;
use dkvs_core::merkle::EntryHash;
use dkvs_driver::read::quorum::hides_value;
use dkvs_proto::message::client::OwnCopy;
use dkvs_proto::message::range::{OwnItem, OwnRange};

/// The answers of a quorum, side by side.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MergedRanges {
    /// The items in the direction of the range, except those that the whole quorum knows as deleted.
    pub(super) items: Vec<(Bytes, ItemVerdict)>,
    /// The last sort key that all answers cover; `None` if they cover the whole range.
    pub(super) reached: Option<Bytes>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum ItemVerdict {
    /// All owners of the quorum hold this record.
    Agreed(OwnCopy),
    /// The owners differ, so a get has to decide and repair them.
    Differing,
}

/// Compares the owners' answers item by item. The first answer must be the one with the values.
pub(super) fn merge(mut answers: Vec<OwnRange>, direction: Direction) -> MergedRanges {
    // Beyond the earliest stop, a missing item does not mean that its owner lacks it.
    let ends = answers.iter().filter(|answer| answer.has_more).filter_map(|answer| answer.items.last());
    let reached = ends.map(|item| &item.sort_key).min_by(|a, b| direction.order(a, b)).cloned();
    if let Some(end) = &reached {
        let is_covered = |item: &OwnItem| direction.order(&item.sort_key, end) != Ordering::Greater;
        for answer in &mut answers {
            answer.items.truncate(answer.items.partition_point(is_covered));
        }
    }

    let mut items = Vec::with_capacity(answers.first().map_or(0, |answer| answer.items.len()));
    let mut owners: Vec<_> = answers.into_iter().map(|answer| answer.items.into_iter().peekable()).collect();
    loop {
        let heads =
            owners.iter_mut().enumerate().filter_map(|(at, owner)| Some((at, &owner.peek()?.sort_key)));
        let Some((at, _)) = heads.min_by(|(_, a), (_, b)| direction.order(a, b)) else { break };
        let Some(OwnItem { sort_key, copy }) = owners[at].next() else { break };
        // `shared` is the first owner's copy, as long as all owners agree with it. `min_by` returns the first of equal
        // keys, so the owners before `at` lack the item, and there is no agreement unless `at` is 0.
        let mut shared = if at == 0 { Some(copy) } else { None };
        for owner in &mut owners[at + 1..] {
            shared = agreed(shared, owner.next_if(|item| item.sort_key == sort_key).map(|item| item.copy));
        }
        match shared {
            // An owner sends a digest of zero for a record that it cannot read.
            Some(copy) if copy.fingerprint == EntryHash::ZERO => {
                items.push((sort_key, ItemVerdict::Differing));
            }
            // The whole quorum has the deletion, so there is nothing to show or to repair.
            Some(copy) if copy.values.is_empty() => {}
            Some(copy) => items.push((sort_key, ItemVerdict::Agreed(copy))),
            None => items.push((sort_key, ItemVerdict::Differing)),
        }
    }
    MergedRanges { items, reached }
}

/// Returns `whole`, the copy that includes the values, if `other` has the same digest, which is the `fingerprint`. They
/// still differ if the other owner has dropped an expired value that `whole` may show.
fn agreed(whole: Option<OwnCopy>, other: Option<OwnCopy>) -> Option<OwnCopy> {
    let (whole, other) = whole.zip(other)?;
    let is_agreed = whole.fingerprint == other.fingerprint && !hides_value(other.has_dropped, &whole);
    if is_agreed { Some(whole) } else { None }
}

#[cfg(test)]
mod tests {
    use dkvs_proto::message::client::{Found, PutBody};

    use super::*;

    /// Each word is a sort key and a digest, with a minus for a tombstone. Dots stand for more records.
    fn answer(text: &str) -> OwnRange {
        let item = |word: &str| {
            let found =
                Found { body: PutBody::Value("v".into()), written: Default::default(), expires: None };
            let copy = OwnCopy {
                fingerprint: EntryHash::from_bytes([word.as_bytes()[1] - b'0'; 16]),
                has_dropped: false,
                values: if word.ends_with('-') { Vec::new() } else { vec![found] },
                context: None,
            };
            OwnItem { sort_key: Bytes::copy_from_slice(&word.as_bytes()[..1]), copy }
        };
        let items = text.trim_end_matches('.').split_whitespace().map(item).collect();
        OwnRange { items, has_more: text.ends_with('.') }
    }

    #[test]
    fn a_page_ends_with_the_shortest_answer_and_gets_decide_where_owners_differ() {
        use Direction::{Forward, Reverse};
        for (direction, answers, expected) in [
            (Forward, &["a1 b1", "a1 b1"][..], "a b"),
            (Forward, &["a1 b1 d1", "a2 c1 d1"], "a? b? c? d"),
            (Forward, &["a1- b1- c1", "a1- c1"], "b? c"),
            (Forward, &["a1 b1 c1...", "b1..."], "a? b up to b"),
            (Forward, &["a1- b1-...", "a1- b1- c1"], "up to b"),
            (Reverse, &["d1 c1...", "d1 a1..."], "d c? up to c"),
            (Forward, &["a1 b1", "a1 b1", "a1 b2"], "a b?"),
            (Forward, &["a0- b1"], "a? b"),
        ] {
            let MergedRanges { items, reached } =
                merge(answers.iter().copied().map(answer).collect(), direction);
            let word = |(key, verdict): &(Bytes, ItemVerdict)| {
                format!("{}{}", char::from(key[0]), if *verdict == ItemVerdict::Differing { "?" } else { "" })
            };
            let end = reached.map(|key| format!("up to {}", char::from(key[0])));
            assert_eq!(
                items.iter().map(word).chain(end).collect::<Vec<_>>().join(" "),
                expected,
                "{answers:?}"
            );
        }
    }
}
