//! `cluster status`: the members, and the progress of a membership change. The change's *goal* is its new layout. A
//! server is *lost* if the operator has declared that its disk will never return.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use dkvs::cluster::{Layout, MemberState, View};
use dkvs::{Client, ClusterStatus, Member, Numbering, Ring, ServerName};
use dkvs_bulk::terminal::{Progress, grouped, note};
use serde::Serialize;

use super::{datacenters, sizes, under_way};
use crate::failure::Failure;
use crate::output::{Format, Output, uptime};

/// The polling interval during a change.
const REFRESH: Duration = Duration::from_secs(1);

/// How long `--wait` tolerates getting no answer, because servers may restart. It waits as long for a change to begin
/// if a server has another disk than the view lists.
const SILENCE_MAX: Duration = Duration::from_secs(30);

#[derive(Serialize)]
struct StatusJson {
    ok: bool,
    epoch: u64,
    is_changing: bool,
    copies: usize,
    copies_becoming: usize,
    /// The copies in each datacenter, once the change has ended.
    datacenters: BTreeMap<String, usize>,
    protocol: u16,
    redis_db0: &'static str,
    servers: Vec<ServerJson>,
}

#[derive(Serialize)]
struct ServerJson {
    server: String,
    nodes: u32,
    /// The fraction of all keys that the server owns once the change has ended.
    share: f64,
    zone: Option<String>,
    layout: &'static str,
    state: &'static str,
    lost: bool,
    done: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    partitions_left: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    epoch: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    down_ms: Option<u64>,
}

pub(super) fn show(client: &Client, status: &ClusterStatus, out: &mut Output) -> Result<(), Failure> {
    match out.format() {
        Format::Text | Format::Raw => {
            let view = &status.view;
            out.text(format_args!("epoch {}: {}\n", view.epoch, sizes(&view.old, view.new.as_ref())))?;
            let table = table(status);
            out.table(&table, &[1, table[0].len() - 1])?;
            let protocol = view.features().protocol();
            let closed = match (view.features().old_mode(), view.features().numbering()) {
                (Some(_), _) => "; only upgraded servers have closed the Redis databases 0 to 15",
                (None, Numbering::Closed) => "; the Redis databases 0 to 15 are closed",
                (None, Numbering::Bundles | Numbering::Undecided) => "",
            };
            let lacks = if client.has_registers() { "" } else { ", without registers" };
            out.text(format_args!("protocol {protocol}{lacks}{closed}\n"))?;
            if let Some(line) = datacenters::registers_in_words(&view.goal().datacenters()) {
                out.text(format_args!("{line}\n"))?;
            }
            out.finish()?;
            let mut advice: Vec<_> =
                status.members.iter().filter_map(|member| advice(status, member)).collect();
            let mut given = BTreeSet::new();
            advice.retain(|text| given.insert(text.clone()));
            for text in &advice {
                note(text);
            }
            Ok(())
        }
        Format::Json => out.json(&status_json(status)),
    }
}

/// Waits until no change is in progress.
pub(super) async fn ended(
    client: &Client,
    time_max: Option<Duration>,
    out: &mut Output,
) -> Result<ClusterStatus, Failure> {
    let mut give_up = |status: &ClusterStatus, reasons| {
        if out.format() == Format::Json {
            out.json(&status_json(status))?;
        }
        Err(Failure::Unhealthy(reasons))
    };
    let began = Instant::now();
    let mut progress = Progress::new(Some(1));
    let mut most = 0;
    let mut heard = Instant::now();
    let mut advised = Vec::new();
    loop {
        match client.cluster().await {
            Ok(status) if status.view.new.is_none() => {
                let wrong_disk = status.members.iter().find(|member| member.state == MemberState::OtherDisk);
                let Some(member) = wrong_disk else { return Ok(status) };
                // This server has another disk than the view lists. If that disk is empty, the servers are about to
                // begin the change that fills it, so the wait goes on for a while.
                if heard.elapsed() > SILENCE_MAX {
                    return give_up(&status, Vec::from_iter(advice(&status, member)));
                }
            }
            Ok(status) if time_max.is_some_and(|time_max| began.elapsed() >= time_max) => {
                return give_up(&status, vec![under_way(&status)]);
            }
            Ok(status) => {
                heard = Instant::now();
                let left = status.left();
                most = left.max(most);
                progress.resize(most.max(1));
                progress.update(most - left, || format!("{} partitions to compare", grouped(left)));
                for member in &status.members {
                    if let Some(text) = advice(&status, member)
                        && !advised.contains(&member.server)
                    {
                        progress.note(&text);
                        advised.push(member.server.clone());
                    }
                }
            }
            Err(error) if heard.elapsed() > SILENCE_MAX => return Err(error.into()),
            Err(_) => {}
        }
        tokio::time::sleep(REFRESH).await;
    }
}

fn table(status: &ClusterStatus) -> Vec<Vec<String>> {
    let view = &status.view;
    let mut heading = vec!["SERVER", "NODES", "ZONE", "LAYOUT", "STATE"];
    let share_of = shares(view);
    if view.new.is_some() {
        heading.push("TO COMPARE");
    }
    heading.push("SHARE");
    let row = |member: &Member| {
        let Member { server, state } = member;
        let (nodes, zone) = listed(view, server);
        let zone = zone.unwrap_or_else(|| "-".into());
        let mut row = vec![server.ring_text(), nodes.to_string(), zone];
        row.extend([part(view, server).to_owned(), in_words(view, member)]);
        if view.new.is_some() {
            row.push(match state {
                MemberState::Follows { is_done: true, .. } => "done".into(),
                MemberState::Follows { left: 0, .. } => "almost done".into(),
                MemberState::Follows { left, .. } => format!("{} partitions", grouped((*left).into())),
                MemberState::Behind { .. } | MemberState::OtherDisk | MemberState::Silent { .. } => {
                    "-".into()
                }
            });
        }
        row.push(format!("{:.1}%", 100.0 * share_of(server)));
        row
    };
    std::iter::once(heading.into_iter().map(str::to_owned).collect())
        .chain(status.members.iter().map(row))
        .collect()
}

/// Each server's share of the keys, in the new layout.
fn shares(view: &View) -> impl Fn(&ServerName) -> f64 {
    let shares = Ring::of_layout(view.goal().clone()).shares();
    move |server| view.goal().servers.position(server).map_or(0.0, |index| shares[index.as_usize()])
}

/// The server's number of virtual nodes and its zone, from the new layout if it is there.
fn listed(view: &View, server: &ServerName) -> (u32, Option<String>) {
    let entry = |layout: &Layout| {
        let entry = &layout.servers[layout.servers.position(server)?];
        Some((entry.nodes, entry.zone.as_ref().map(ToString::to_string)))
    };
    entry(view.goal()).or_else(|| entry(&view.old)).unwrap_or_default()
}

/// The server's role in the membership change.
fn part(view: &View, server: &ServerName) -> &'static str {
    match (view.old.has(server), view.goal().has(server)) {
        (true, true) if view.lost.contains(server) => "gets a new disk",
        (true, true) => "stays",
        (false, _) => "joins",
        (true, false) => "leaves",
    }
}

/// Whether the server is lost and not in the goal.
fn is_given_up(view: &View, server: &ServerName) -> bool {
    view.lost.contains(server) && !view.goal().has(server)
}

fn in_words(view: &View, Member { server, state }: &Member) -> String {
    match state {
        _ if is_given_up(view, server) => "lost".into(),
        MemberState::Follows { .. } => "up".into(),
        MemberState::Behind { epoch } => format!("in epoch {epoch}"),
        MemberState::OtherDisk => "other disk".into(),
        MemberState::Silent { since_ms } => format!("down for {}", uptime(Duration::from_millis(*since_ms))),
    }
}

/// What the operator can do if a server blocks the change or lacks its data.
fn advice(status: &ClusterStatus, Member { server, state }: &Member) -> Option<String> {
    let view = &status.view;
    if is_given_up(view, server) {
        return None;
    }
    if let Some(name) = silent_datacenter(status, server) {
        return Some(format!(
            "{name} is down or cut off. If it is destroyed, and its servers are off: dkvs-client cluster \
             remove-datacenter {name} --lost"
        ));
    }
    let name = server.ring_text();
    match state {
        MemberState::Silent { .. } if view.new.is_some() => {
            let without = command_without(status, server);
            Some(format!("the change waits for {name}: start it, or go on without it: dkvs-client {without}"))
        }
        MemberState::Silent { .. } => {
            let without = command_without(status, server);
            Some(format!("{name} is down: start it. If it is gone for good: dkvs-client {without}"))
        }
        MemberState::OtherDisk => {
            let command = match recovery(status) {
                Some(recover) if !can_replace(status, server) => recover,
                _ if view.goal().has(server) => format!("cluster replace --lost {name} {name}"),
                _ => format!("cluster remove --lost {name}"),
            };
            Some(format!(
                "the cluster knows {name} with another disk. Is its --data-dir right? If that disk is lost, start it \
                 with an empty directory, and: dkvs-client {command}"
            ))
        }
        MemberState::Follows { .. } | MemberState::Behind { .. } => None,
    }
}

/// The server's datacenter, if none of its servers answers.
fn silent_datacenter<'a>(
    ClusterStatus { view, members }: &'a ClusterStatus,
    server: &ServerName,
) -> Option<&'a str> {
    let datacenter = |server| view.old.servers[view.old.servers.position(server)?].datacenter();
    let name = datacenter(server)?;
    let mut there = members.iter().filter(|member| datacenter(&member.server) == Some(name));
    let are_all_silent = there.all(|member| matches!(member.state, MemberState::Silent { .. }));
    if are_all_silent { Some(name) } else { None }
}

/// Whether enough servers are up to vote for a view in which this server has a new disk.
fn can_replace(ClusterStatus { view, members }: &ClusterStatus, server: &ServerName) -> bool {
    let votes = |Member { server, state }: &&Member| {
        let is_up = matches!(state, MemberState::Follows { .. } | MemberState::Behind { .. });
        is_up && view.old.has(server) && !view.lost.contains(server)
    };
    let next = view.changed(view.goal().clone(), &BTreeSet::from([server.clone()]), view.disks.clone());
    next.is_ok_and(|next| view.is_decided_by(members.iter().filter(votes).count(), &next))
}

/// The `recover` command, if too few servers are left for a vote.
fn recovery(ClusterStatus { view, members }: &ClusterStatus) -> Option<String> {
    let is_away = |member: &&Member| {
        matches!(member.state, MemberState::Silent { .. } | MemberState::OtherDisk)
            && !is_given_up(view, &member.server)
    };
    let away: BTreeSet<_> = members.iter().filter(is_away).map(|member| member.server.clone()).collect();
    view.recovered(&away, view.disks.clone()).ok()?;
    let lost: Vec<_> = away.iter().map(|server| format!("--lost {}", server.ring_text())).collect();
    Some(format!("cluster recover {}", lost.join(" ")))
}

/// The command that lets the cluster continue without an unreachable server.
fn command_without(status: &ClusterStatus, server: &ServerName) -> String {
    let view = &status.view;
    if let Some(recover) = recovery(status) {
        return recover;
    }
    let is_old = view.old.has(server);
    if !is_old && view.aborted().is_ok() {
        return "cluster abort".into();
    }
    let name = server.ring_text();
    let lost = if is_old { " --lost" } else { "" };
    let goal = view.goal();
    let is_needed =
        |left: Layout| left.check_datacenters().is_err() || left.servers.len() < left.all_copies();
    if goal.has(server) && dkvs::cluster::remove(goal, server).map_or(true, is_needed) {
        format!("cluster replace{lost} {name} NEW_IP NEW_PORT")
    } else {
        format!("cluster remove{lost} {name}")
    }
}

fn status_json(status: &ClusterStatus) -> StatusJson {
    let view = &status.view;
    let share_of = shares(view);
    let server = |member: &Member| {
        let Member { server, state } = member;
        let (nodes, zone) = listed(view, server);
        let mut row = ServerJson {
            server: server.to_string(),
            nodes,
            share: (share_of(server) * 1e4).round() / 1e4,
            zone,
            layout: part(view, server),
            state: "up",
            lost: view.lost.contains(server),
            done: false,
            partitions_left: None,
            epoch: None,
            down_ms: None,
        };
        match state {
            MemberState::Follows { is_done, left } => {
                row.done = *is_done;
                row.partitions_left = Some(*left);
            }
            MemberState::Behind { epoch } => {
                row.state = "behind";
                row.epoch = Some(*epoch);
            }
            MemberState::OtherDisk => row.state = "other disk",
            MemberState::Silent { since_ms } => {
                row.state = "down";
                row.down_ms = Some(*since_ms);
            }
        }
        row
    };
    StatusJson {
        ok: true,
        epoch: view.epoch,
        is_changing: view.new.is_some(),
        copies: view.old.all_copies(),
        copies_becoming: view.goal().all_copies(),
        datacenters: view.goal().datacenters().into_iter().map(|it| (it.name, it.copies)).collect(),
        protocol: view.features().protocol(),
        redis_db0: view.features().numbering_name(),
        servers: status.members.iter().map(server).collect(),
    }
}

#[cfg(test)]
mod tests {
    use dkvs::servers::parse;

    use super::super::under_way;
    use super::*;

    #[test]
    fn the_table_shows_who_comes_and_goes_and_what_is_left() {
        let layout = |text| Layout::new(parse(text, "test").unwrap());
        let before = View::first(layout("10.0.0.1 1 8\n10.0.0.1 2 8\n10.0.0.1 3 8\n10.0.0.1 4 8\n"));
        let goal = layout("10.0.0.1 1 8\n10.0.0.1 2 8 a\n10.0.0.1 5 16\n");
        let lost = BTreeSet::from([before.old.servers.iter().last().unwrap().name.clone()]);
        let view = before.changed(goal, &lost, before.disks.clone()).unwrap();
        let states = [
            MemberState::Follows { is_done: false, left: 1_204 },
            MemberState::Follows { is_done: true, left: 0 },
            MemberState::Silent { since_ms: 240_000 },
            MemberState::Silent { since_ms: 9_000 },
            MemberState::Behind { epoch: 0 },
        ];
        let servers = view.servers().unwrap();
        let member = |(entry, state): (&dkvs::cluster::ServerEntry, MemberState)| Member {
            server: entry.name.clone(),
            state,
        };
        let status = ClusterStatus { members: servers.iter().zip(states).map(member).collect(), view };
        let rows: Vec<String> = table(&status).iter().map(|row| row.join("|")).collect();
        assert_eq!(
            rows,
            [
                "SERVER|NODES|ZONE|LAYOUT|STATE|TO COMPARE|SHARE",
                "10.0.0.1 1|8|-|stays|up|1,204 partitions|100.0%",
                "10.0.0.1 2|8|a|stays|up|done|100.0%",
                "10.0.0.1 3|8|-|leaves|down for 4m 0s|-|0.0%",
                "10.0.0.1 4|8|-|leaves|lost|-|0.0%",
                "10.0.0.1 5|16|-|joins|in epoch 0|-|100.0%",
            ]
        );
        let advice: Vec<_> = status.members.iter().filter_map(|member| advice(&status, member)).collect();
        let expected = "the change waits for 10.0.0.1 3: start it, or go on without it: dkvs-client cluster recover \
                        --lost 10.0.0.1 3";
        assert_eq!(advice, [expected]);
        assert_eq!(
            under_way(&status),
            "the servers are changing: 10.0.0.1:5 joins; 10.0.0.1:3, 10.0.0.1:4 leave; 1,204 partitions to compare; \
             10.0.0.1:3 holds it up"
        );
    }

    #[test]
    fn the_advice_for_a_silent_server_is_a_command_that_the_servers_accept() {
        let name = |letter: char| format!("{letter}:1").parse::<ServerName>().unwrap();
        let layout = |letters: &str| {
            let lines: Vec<_> = letters.chars().map(|letter| format!("{letter} 1 8\n")).collect();
            Layout::new(parse(&lines.concat(), "test").unwrap())
        };
        for (old, new, lost, silent, expected) in [
            ("abc", "abcd", "", 'd', "abort"),
            ("abc", "abcd", "", 'c', "remove --lost c 1"),
            ("abcd", "abc", "", 'c', "replace --lost c 1 NEW_IP NEW_PORT"),
            ("abc", "abd", "c", 'd', "replace d 1 NEW_IP NEW_PORT"),
            ("abcd", "abce", "d", 'e', "remove e 1"),
            ("abc", "abc", "c", 'c', "replace --lost c 1 NEW_IP NEW_PORT"),
            ("abc", "abc", "c", 'b', "recover --lost b 1"),
        ] {
            let before = View::first(layout(old));
            let view = before.changed(layout(new), &lost.chars().map(name).collect(), before.disks.clone());
            let members = vec![Member { server: name(silent), state: MemberState::Silent { since_ms: 1 } }];
            let status = ClusterStatus { view: view.unwrap(), members };
            assert_eq!(command_without(&status, &name(silent)), format!("cluster {expected}"));
        }
    }

    #[test]
    fn the_advice_for_a_server_on_another_disk_is_a_command_that_has_enough_votes() {
        let name = |letter: char| format!("{letter}:1").parse::<ServerName>().unwrap();
        for (letters, lost, emptied, expected) in [
            ("abc", "", "c", "replace --lost c 1 c 1"),
            ("bc", "", "c", "replace --lost c 1 c 1"),
            ("abc", "a", "c", "replace --lost c 1 c 1"),
            ("abcde", "", "bc", "replace --lost c 1 c 1"),
            ("abc", "", "bc", "recover --lost b 1 --lost c 1"),
        ] {
            let lines: Vec<_> = letters.chars().map(|letter| format!("{letter} 1 8\n")).collect();
            let layout = Layout::new(parse(&lines.concat(), "test").unwrap());
            let wish = dkvs_core::membership::view::Wish { protocol: 1, is_new: false };
            let view = View::first(layout.clone()).granted(wish).unwrap();
            let view =
                view.changed(layout, &lost.chars().map(name).collect(), view.disks.clone()).unwrap_or(view);
            let member = |letter| {
                let up = MemberState::Follows { is_done: true, left: 0 };
                Member {
                    server: name(letter),
                    state: if emptied.contains(letter) { MemberState::OtherDisk } else { up },
                }
            };
            let status = ClusterStatus { view, members: letters.chars().map(member).collect() };
            let advice = advice(&status, &member('c')).unwrap();
            assert!(advice.ends_with(&format!("dkvs-client cluster {expected}")), "{letters}: {advice}");
        }
    }
}
