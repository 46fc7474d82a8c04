//! Divides the keys of a run among their owners.

use std::collections::BTreeMap;

use dkvs_core::ring::servers::ServerIndex;

/// Takes the owners of each key. Returns the indices of the keys that each server other than `me` owns.
pub(crate) fn shares<'a>(
    owners: impl Iterator<Item = &'a [ServerIndex]>,
    me: ServerIndex,
) -> BTreeMap<ServerIndex, Vec<usize>> {
    let mut shares = BTreeMap::<_, Vec<_>>::new();
    for (index, owners) in owners.enumerate() {
        for &owner in owners.iter().filter(|&&owner| owner != me) {
            shares.entry(owner).or_default().push(index);
        }
    }
    shares
}
