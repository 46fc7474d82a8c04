//! The parts of `cluster` that are about datacenters.

use std::collections::BTreeSet;

use dkvs::cluster::{self, Layout, MemberState, Zone};
use dkvs::datacenters::{self, Datacenter, OwnCopies};
use dkvs::{ClusterStatus, Error, ServerName};

use crate::args::cluster::CopiesWord;
use crate::failure::Failure;

/// Adds a datacenter. If it has several hosts, the servers of each share a zone.
pub(super) fn add(
    layout: &Layout,
    name: &str,
    servers: &BTreeSet<ServerName>,
    copies: Option<usize>,
) -> Result<Layout, Error> {
    if layout.datacenters().is_empty() {
        let advice = "the servers are in no datacenter yet: name theirs with \
                      'dkvs-client cluster name-datacenter NAME'";
        return Err(Error::Usage(advice.into()));
    } else if copies.unwrap_or(layout.copies) > servers.len() {
        let copies = copies.unwrap_or(layout.copies);
        let servers = servers.len();
        return Err(Error::Usage(format!(
            "{copies} copies need {copies} servers in {name}: name more, or add --copies {servers}"
        )));
    }
    let with_zone = |server: &ServerName| {
        let beside = servers.iter().filter(|other| other.host() == server.host()).count();
        // Servers that share a host fail together. A zone spreads the copies, if there is another host.
        let zone =
            if 1 < beside && beside < servers.len() { Some(Zone::of_host(server.host())) } else { None };
        (server.clone(), zone)
    };
    datacenters::add(layout, name, &Vec::from_iter(servers.iter().map(with_zone)), None, copies)
}

/// The layout after `cluster copies`.
pub(super) fn copies(layout: &Layout, words: &[CopiesWord]) -> Result<Layout, Error> {
    let mut own = OwnCopies::new();
    for word in words {
        match word {
            CopiesWord::All(copies) if words.len() == 1 => return Ok(cluster::copies(layout, *copies)),
            CopiesWord::In(name, copies) if own.insert(name.clone(), *copies).is_none() => {}
            CopiesWord::All(_) | CopiesWord::In(..) => {
                return Err(Error::Usage(
                    "give one number, or one DATACENTER=COPIES for each datacenter".into(),
                ));
            }
        }
    }
    datacenters::copies(layout, &own)
}

/// The servers of a destroyed datacenter. Fails if any of them still answers.
pub(super) fn destroyed(
    ClusterStatus { view, members }: &ClusterStatus,
    name: &str,
) -> Result<BTreeSet<ServerName>, Failure> {
    let [old, new] = [&view.old, view.goal()].map(|layout| datacenters::servers(layout, name));
    let lost: BTreeSet<_> = match (old, new) {
        (Err(error), Err(_)) => return Err(Failure::NotChanged(error.to_string())),
        (old, new) => old.into_iter().chain(new).flatten().collect(),
    };
    let mut up = members
        .iter()
        .filter(|member| matches!(member.state, MemberState::Follows { .. } | MemberState::Behind { .. }));
    match up.find(|member| lost.contains(&member.server)) {
        Some(member) => Err(Failure::NotChanged(format!(
            "{} of {name} still answers. Stop its servers, or leave out --lost to keep their writes. Give this command \
             to a server in another datacenter",
            member.server
        ))),
        None => Ok(lost),
    }
}

/// The copies in each datacenter, such as `eu=3 us=2`.
pub(super) fn copies_in_words(layout: &Layout) -> String {
    Vec::from_iter(layout.datacenters().iter().map(|it| format!("{}={}", it.name, it.copies))).join(" ")
}

/// What registers wait for, and which losses they survive. `None` without several datacenters.
pub(crate) fn registers_in_words(datacenters: &[Datacenter]) -> Option<String> {
    if datacenters.len() < 2 {
        return None;
    }
    let all: usize = datacenters.iter().map(|datacenter| datacenter.copies).sum();
    let majority = all / 2 + 1;
    let largest = datacenters.iter().max_by_key(|it| it.copies)?;
    let spare = datacenters.iter().filter(|it| all - it.copies >= majority).map(|it| it.name.as_str());
    let spare: Vec<_> = spare.collect();
    let survive = match spare.len() {
        0 => "they stop if any datacenter is cut off or lost".into(),
        count if count == datacenters.len() => "they survive the loss of any one datacenter".into(),
        _ => format!("they survive the loss of {} only", spare.join(" or ")),
    };
    Some(if largest.copies >= majority {
        format!(
            "registers wait for {majority} of {all} owners, which {0} has alone; {survive}, and may go back \
             if {0} is destroyed",
            largest.name
        )
    } else {
        format!(
            "registers wait for {majority} of {all} owners, so each change crosses datacenters; {survive}"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_on_registers_follows_from_the_copies() {
        let words = |copies: &str| {
            let servers: String = (0..9)
                .map(|port| {
                    format!("a {} 1 {}/\n", port + 1, ["eu", "us", "asia"][port % copies.split(' ').count()])
                })
                .collect();
            let list = dkvs::servers::parse(&format!("{servers}copies {copies}"), "list").unwrap();
            registers_in_words(&Layout::new(list).datacenters()).unwrap_or_default()
        };
        assert_eq!(words("eu=3"), "");
        assert!(words("eu=3 us=2").ends_with(
            "3 of 5 owners, which eu has alone; they survive the loss of us only, and may go back \
             if eu is destroyed"
        ));
        assert!(words("eu=3 us=3").ends_with(
            "4 of 6 owners, so each change crosses datacenters; \
             they stop if any datacenter is cut off or lost"
        ));
        assert!(words("eu=2 us=2 asia=1").ends_with("they survive the loss of any one datacenter"));
        assert!(
            words("eu=3 us=2 asia=1")
                .ends_with("crosses datacenters; they survive the loss of asia or us only")
        );
    }
}
