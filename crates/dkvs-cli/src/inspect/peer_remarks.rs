//! What servers report about each other. Many reports of one kind about one server are collapsed into a single line.

use std::collections::BTreeMap;
use std::time::Duration;

use dkvs::{Liveness, Peer, Ring, ServerName, Status};
use dkvs_bulk::terminal::counted;
use dkvs_json::liveness;

use crate::output::uptime;

/// If there are more remarks than this of one kind about one server, or by one server, they are collapsed.
const ALIKE_MAX: usize = 3;

/// A line about two servers.
pub(super) struct Remark<'a> {
    pub(super) kind: &'static str,
    pub(super) by: &'a ServerName,
    pub(super) about: &'a ServerName,
    pub(super) text: String,
}

/// The problems that one server has with another.
pub(super) fn of<'a>(ring: &'a Ring, name: &'a ServerName, status: &Status, peer: &Peer) -> Vec<Remark<'a>> {
    let mut remarks = Vec::new();
    let Some(other) = ring.servers().get(peer.server).map(|entry| &entry.name) else { return remarks };
    let mut note = |kind, text| remarks.push(Remark { kind, by: name, about: other, text });
    if peer.liveness != Liveness::Up {
        let liveness = liveness(peer.liveness);
        let since = uptime(Duration::from_millis(peer.since_ms));
        note("liveness", format!("{name} sees {other} {liveness} for {since}: it {}", peer.reason));
    }
    if peer.hints > 0 {
        let hints = counted(peer.hints, "write");
        let bytes = peer.hint_bytes;
        note("hints", format!("{name} keeps {hints} ({bytes} bytes) for {other}, which has missed them"));
    }
    if peer.differing_partitions > 0 {
        let partitions = counted(peer.differing_partitions, "partition");
        let moved = peer.records_moved;
        note(
            "differing",
            format!("{name} and {other} differ in {partitions}, and copy missing records: {moved} so far"),
        );
    }
    // Writes to another datacenter are always in flight, so anti-entropy seldom finds such peers equal. The
    // datacenter's lag, the age of the oldest write that it may lack, is reported instead.
    let is_far = ring.servers().position(name).is_some_and(|me| ring.is_far(me, peer.server));
    if !is_far
        && let Some(within) = status.converges_ms
        && peer.liveness == Liveness::Up
        && let disagree = peer.agreed_ms.unwrap_or(status.uptime_ms).min(peer.since_ms)
        && disagree > within
    {
        let disagree = uptime(Duration::from_millis(disagree));
        let within = uptime(Duration::from_millis(within));
        note(
            "overdue",
            format!(
                "anti-entropy has not found {name} and {other} equal for {disagree}; it should take at most {within}"
            ),
        );
    }
    remarks
}

/// Finds the pairs of datacenters between which no server reaches any other. `cuts` has a remark for each server that
/// cannot reach another. Removes the remarks of those pairs, and returns one line for each pair.
pub(super) fn take_cut_links(ring: &Ring, cuts: &mut Vec<Remark<'_>>) -> Vec<String> {
    let size = |name| ring.servers().check_datacenter(name).unwrap_or_default();
    let mut counts = far_counts(ring, cuts);
    // Each pair of servers gives two remarks, one from each side.
    counts.retain(|(_, one, other), count| *count == 2 * size(one) * size(other));
    cuts.retain(|cut| link(ring, cut).is_none_or(|link| !counts.contains_key(&link)));
    counts.into_keys().map(|(_, one, other)| format!("the link between {one} and {other} is cut")).collect()
}

/// Collapses many remarks of one kind between two datacenters into the first.
pub(super) fn by_datacenter<'a>(ring: &Ring, mut remarks: Vec<Remark<'a>>) -> Vec<Remark<'a>> {
    let mut counts = far_counts(ring, &remarks);
    remarks.retain_mut(|remark| {
        let Some(link @ (_, one, other)) = link(ring, remark) else { return true };
        let Some(&count) = counts.get(&link) else { return false };
        if count > ALIKE_MAX {
            remark.text += &format!(" (and {} more of this kind between {one} and {other})", count - 1);
            counts.remove(&link);
        }
        true
    });
    remarks
}

/// A remark's kind, and the two datacenters of its servers, in order.
type Link<'r> = (&'static str, &'r str, &'r str);

fn link<'r>(ring: &'r Ring, remark: &Remark<'_>) -> Option<Link<'r>> {
    let datacenter = |name| ring.servers()[ring.servers().position(name)?].datacenter();
    let one = datacenter(remark.by)?;
    let other = datacenter(remark.about)?;
    if one == other {
        return None;
    }
    Some((remark.kind, one.min(other), one.max(other)))
}

fn far_counts<'r>(ring: &'r Ring, remarks: &[Remark<'_>]) -> BTreeMap<Link<'r>, usize> {
    let mut counts = BTreeMap::new();
    remarks
        .iter()
        .filter_map(|remark| link(ring, remark))
        .for_each(|link| *counts.entry(link).or_default() += 1);
    counts
}

/// The lines of the remarks, in their order.
pub(super) fn lines(remarks: Vec<Remark<'_>>) -> Vec<String> {
    let remarks = sum_up(remarks, |remark| remark.about, "likewise");
    sum_up(remarks, |remark| remark.by, "likewise with").into_iter().map(|remark| remark.text).collect()
}

fn sum_up<'a>(
    mut remarks: Vec<Remark<'a>>,
    server: fn(&Remark<'a>) -> &'a ServerName,
    likewise: &str,
) -> Vec<Remark<'a>> {
    let mut counts = BTreeMap::<_, usize>::new();
    for remark in &remarks {
        *counts.entry((remark.kind, server(remark))).or_default() += 1;
    }
    remarks.retain_mut(|remark| {
        let key = (remark.kind, server(remark));
        let Some(&count) = counts.get(&key) else { return false };
        if count > ALIKE_MAX {
            remark.text += &format!(" ({likewise} {} more servers)", count - 1);
            counts.remove(&key);
        }
        true
    });
    remarks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_is_cut_off_from_a_hundred_takes_two_lines() {
        let names: Vec<_> = (1..=101).map(|port| ServerName::new("kv", port).unwrap()).collect();
        let remark = |by, about| Remark { kind: "down", by, about, text: format!("{by} misses {about}") };
        let cut_off_from = |count: usize| {
            lines(
                names[1..=count]
                    .iter()
                    .flat_map(|other| [remark(other, &names[0]), remark(&names[0], other)])
                    .collect(),
            )
        };
        assert_eq!(
            cut_off_from(100),
            [
                "kv:2 misses kv:1 (likewise 99 more servers)",
                "kv:1 misses kv:2 (likewise with 99 more servers)"
            ]
        );
        assert_eq!(cut_off_from(3).len(), 6);
    }
}
