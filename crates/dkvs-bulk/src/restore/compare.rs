//! Decides what a restore does to one key. Here `saved` is what the backup has, and `found` is what the cluster has. A
//! key is *wanted* if the backup has a value for it that has not expired.
//!
//! A key that equals the backup is left alone, even if its expiry has passed.

use dkvs::{Got, Version, WallMs, register};

use crate::format::{Content, RegisterLine, Sibling, expiry_in_file};
use crate::has_expired;
use crate::large::Found;

/// What a restore does to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Add,
    Replace,
    Delete,
    /// The key is as in the backup.
    Same,
    /// There is nothing to restore and nothing to delete: the backup's value has expired, or another client has just
    /// deleted a key that the backup lacks.
    Gone,
    /// Another client has written the key while the restore filled an empty cluster, and its value stays. The code that
    /// writes the key finds this out, so no function here returns it.
    Kept,
}

/// The effect on a quorum key. `saved` and `found` have the latest sibling first. The order matters, because Redis
/// clients see only the first.
pub(super) fn of_key(saved: &[Sibling], found: &[Version], now: WallMs) -> Effect {
    let is_equal = saved.len() == found.len() && saved.iter().zip(found).all(|(a, b)| is_same_sibling(a, b));
    effect(is_wanted(saved, now), found.iter().any(|version| version.value.is_some()), is_equal)
}

/// The effect on a key that the cluster has, but cannot read.
pub(super) fn of_corrupt_key(saved: &[Sibling], now: WallMs) -> Effect {
    if is_wanted(saved, now) { Effect::Replace } else { Effect::Delete }
}

/// The effect on a key that merges and holds a collection. The backup has its merged value, in the form of a
/// register's.
pub(super) fn of_collection(saved: &register::Value, found: &Got, now: WallMs) -> Effect {
    effect(!has_expired(saved.expires, now), found.live() > 0, found.last_write().as_ref() == Some(saved))
}

fn is_wanted(saved: &[Sibling], now: WallMs) -> bool {
    saved.iter().any(|value| value.is_live() && !has_expired(value.expires, now))
}

/// The effect on a register. An equal value with a lower version is written again, because the backup's version may be
/// in use as a fencing token.
pub(super) fn of_register(saved: Option<&RegisterLine>, found: Option<&Found>, now: WallMs) -> Effect {
    let is_equal = saved.zip(found).is_some_and(|(saved, found)| {
        found.is_equal
            && saved.expires == expiry_in_file(&found.stored)
            && found.stored.version >= saved.version
    });
    effect(saved.is_some_and(|saved| !has_expired(saved.expires, now)), found.is_some(), is_equal)
}

/// Chooses the effect. `exists` says that the cluster has a value. Both sides can be equal without one, for example if
/// the value has expired since the backup.
fn effect(is_wanted: bool, exists: bool, is_equal: bool) -> Effect {
    match (is_wanted, exists, is_equal) {
        (_, true, true) => Effect::Same,
        (_, false, true) | (false, false, false) => Effect::Gone,
        (true, true, false) => Effect::Replace,
        (true, false, false) => Effect::Add,
        (false, true, false) => Effect::Delete,
    }
}

fn is_same_sibling(saved: &Sibling, found: &Version) -> bool {
    // A server does not send the bytes of an expired value, so only its expiry and timestamp can be compared.
    let has_expired_since = saved.content != Content::Deleted && found.has_expired();
    // An earlier restore may have stored this value with an earlier timestamp than the backup's, because a server
    // replaces a timestamp that is ahead of its clock with its own time. So such a value also matches.
    let is_same_write = saved.written.is_none_or(|written| written >= found.written);
    (saved.is_equal(found) || has_expired_since) && saved.expires == found.expires && is_same_write
}

#[cfg(test)]
mod tests {
    use dkvs::{Bytes, Hlc};

    use super::*;

    const NOW: WallMs = 100;

    fn saved(text: &'static str, written: u64, expires: Option<WallMs>) -> Sibling {
        Sibling { content: Content::Value(text.into()), written: Some(Hlc::from_bits(written)), expires }
    }

    fn found(text: Option<&'static str>, written: u64, expires: Option<WallMs>) -> Version {
        Version { value: text.map(Bytes::from), written: Hlc::from_bits(written), expires }
    }

    #[test]
    fn a_key_is_written_unless_all_its_siblings_are_the_same() {
        let (a, b) = (|| found(Some("a"), 5, None), || found(Some("b"), 6, None));
        let (one, brief) = (|| vec![saved("a", 5, None)], |expires| vec![saved("a", 5, Some(expires))]);
        for (saved, found, effect) in [
            (one(), vec![], Effect::Add),
            (one(), vec![found(None, 6, None)], Effect::Add),
            (one(), vec![a()], Effect::Same),
            (one(), vec![b()], Effect::Replace),
            (one(), vec![b(), a()], Effect::Replace),
            (one(), vec![found(Some("a"), 5, Some(200))], Effect::Replace),
            (vec![saved("a", 9, None), saved("b", 8, None)], vec![b(), a()], Effect::Replace),
            (vec![], vec![a()], Effect::Delete),
            (vec![], vec![], Effect::Gone),
            (brief(50), vec![], Effect::Gone),
            (brief(50), vec![b()], Effect::Delete),
            (brief(50), vec![found(Some("a"), 5, Some(50))], Effect::Same),
            (brief(200), vec![found(None, 5, Some(200))], Effect::Gone),
        ] {
            assert_eq!(of_key(&saved, &found, NOW), effect, "{saved:?} over {found:?}");
        }
    }
}
