//! The commands that change membership.
//!
//! The client computes and checks the new layout, the *goal*, before it sends a command. So most mistakes cost nothing,
//! and `--dry-run` shows the same numbers as a real run. A server is *lost* if the operator has declared that its disk
//! will never return. An *epoch* is the number of a view.

use std::collections::BTreeSet;
use std::time::Duration;

use dkvs::cluster::{self, ChangeError, ClusterStatus, Layout, MemberState, Moving, ServerEntry, View};
use dkvs::{Client, Ring, ServerName, Status, machines};
use dkvs_bulk::terminal::note;
use dkvs_core::quorum::N_DEFAULT;
use futures::future::join_all;
use serde::Serialize;

use super::{datacenters, sizes};
use crate::args::cluster::{ClusterCommand, name, names};
use crate::connect::read_servers;
use crate::failure::Failure;
use crate::output::{self, Format, Output};

/// The amount of data to move is shown only if all servers answer within this time.
const STATUS_TIME_MAX: Duration = Duration::from_secs(1);

const GO_BACK: &str =
    "registers may go back to older values: a counter may lose increments, and a lock may get two holders";

/// The request that carries out a command.
enum Operation {
    ChangeTo(Layout),
    Abort,
    Recover,
    /// The cluster has these copies already, for example because `add` has raised them.
    KeepCopies,
}

/// A command, computed for the current view.
struct Plan {
    operation: Operation,
    lost: BTreeSet<ServerName>,
    /// The view that will follow.
    next: View,
}

#[derive(Serialize)]
struct ChangedJson {
    ok: bool,
    /// The epoch of the view that the command has started. `None` in a dry run.
    epoch: Option<u64>,
    servers: usize,
    servers_becoming: usize,
    copies: usize,
    copies_becoming: usize,
    keys_moving: f64,
    bytes_moving: Option<u64>,
    registers_may_go_back: bool,
}

pub(super) async fn run(
    client: &Client,
    command: &ClusterCommand,
    is_dry_run: bool,
    out: &mut Output,
) -> Result<(), Failure> {
    let status = client.cluster().await?;
    let Plan { operation, lost, next } = plan(&status, command)?;
    let view = status.view;
    let registers_may_go_back = client.has_registers() && !lost.is_empty() && has_lost_half(&next);
    if registers_may_go_back && out.format() != Format::Json {
        note(&format!("with half or more of their copies lost, {GO_BACK}"));
    }
    if has_lost_all(&next) && out.format() != Format::Json {
        note("some keys have no other copy: they will read as absent, until you restore a backup");
    }
    if let ClusterCommand::Recover { yes: false, .. }
    | ClusterCommand::RemoveDatacenter { lost: true, yes: false, .. } = command
        && !is_dry_run
    {
        return Err(Failure::NotChanged(not_sure(&lost, &next)));
    }
    let moving = cluster::moving(&next)?;
    let bytes = if moving.copies > 0.0 { bytes_moving(client, &view, moving).await } else { None };
    let has_copies = matches!(operation, Operation::KeepCopies);
    let epoch = if is_dry_run {
        None
    } else {
        let changed = match operation {
            Operation::ChangeTo(goal) => client.change(view.epoch, Some(goal), &lost).await,
            Operation::Abort => client.change(view.epoch, None, &lost).await,
            Operation::Recover => client.recover(view.epoch, &lost).await,
            Operation::KeepCopies => Ok(view.epoch),
        };
        Some(begun(changed)?)
    };
    // An unchanged epoch means that the servers had already replaced the lost disk by themselves.
    let is_done = epoch == Some(view.epoch);
    match out.format() {
        Format::Text | Format::Raw if has_copies => {
            out.text(format_args!("OK epoch {}: the cluster keeps these copies already\n", view.epoch))?;
            out.finish()
        }
        Format::Text | Format::Raw if is_done => {
            out.text(format_args!("OK epoch {}: the server has its new disk already\n", view.epoch))?;
            out.finish()
        }
        Format::Text | Format::Raw => {
            let begin = epoch_or_dry_run(epoch);
            let sizes = sizes(&next.old, next.new.as_ref());
            out.text(format_args!("OK {begin}: {sizes}{}\n", in_words(moving, bytes)))?;
            if is_dry_run {
                difference(&view, next.goal())
                    .iter()
                    .try_for_each(|line| out.text(format_args!("{line}\n")))?;
            }
            if let Some(line) = datacenters::registers_in_words(&next.goal().datacenters()) {
                out.text(format_args!("{line}\n"))?;
            }
            out.finish()?;
            let more = N_DEFAULT.min(next.goal().copies_max());
            if next.goal().all_copies() < more && !matches!(command, ClusterCommand::Copies { .. }) {
                note(&format!("to survive more failures: dkvs-client cluster copies {more}"));
            }
            if next.new.is_some() && !is_dry_run {
                note("the change has begun: 'dkvs-client cluster status --wait' shows how far it is");
            }
            Ok(())
        }
        Format::Json => out.json(&ChangedJson {
            ok: true,
            epoch,
            servers: next.old.servers.len(),
            servers_becoming: next.goal().servers.len(),
            copies: next.old.all_copies(),
            copies_becoming: next.goal().all_copies(),
            keys_moving: if is_done { 0.0 } else { moving.keys },
            bytes_moving: if is_done { None } else { bytes },
            registers_may_go_back,
        }),
    }
}

/// Lets all servers vote on registers again, with the states that they hold.
pub(super) async fn recover_registers(
    client: &Client,
    is_sure: bool,
    is_dry_run: bool,
    out: &mut Output,
) -> Result<(), Failure> {
    if !client.has_registers() {
        return Err(Failure::NotChanged(
            "this cluster has no registers: its servers have not all met yet".into(),
        ));
    }
    if !is_sure && !is_dry_run {
        return Err(Failure::NotChanged(format!(
            "this lets servers vote that may have forgotten changes, so {GO_BACK}. Add --yes if you are sure"
        )));
    }
    let ClusterStatus { view, members, .. } = client.cluster().await?;
    let epoch = if is_dry_run { None } else { Some(begun(client.recover_registers(view.epoch).await)?) };
    match out.format() {
        Format::Text | Format::Raw => {
            out.text(format_args!("OK {}: all servers vote with what they hold\n", epoch_or_dry_run(epoch)))?;
            out.finish()?;
            note(GO_BACK);
            for member in members.iter().filter(|member| matches!(member.state, MemberState::Silent { .. })) {
                note(&format!(
                    "a server that had no vote waits for {}: start it, or give it up as 'dkvs-client cluster \
                     status' says",
                    member.server
                ));
            }
            Ok(())
        }
        Format::Json => {
            out.json(&serde_json::json!({"ok": true, "epoch": epoch, "registers_may_go_back": true}))
        }
    }
}

/// The epoch that a command has started. An unknown outcome becomes [`Failure::UnknownChange`].
pub(super) fn begun(changed: Result<u64, dkvs::Error>) -> Result<u64, Failure> {
    match changed {
        Err(dkvs::Error::Unknown(report)) => Err(Failure::UnknownChange(report)),
        changed => Ok(changed?),
    }
}

pub(super) fn epoch_or_dry_run(epoch: Option<u64>) -> String {
    epoch.map_or_else(|| "dry run".into(), |epoch| format!("epoch {epoch}"))
}

/// Whether the lost disks may have held half or more of a key's copies.
fn has_lost_half(view: &View) -> bool {
    2 * most_copies_lost(view) >= view.old.all_copies()
}

fn has_lost_all(view: &View) -> bool {
    most_copies_lost(view) == view.old.all_copies()
}

fn most_copies_lost(view: &View) -> usize {
    let ring = Ring::of_layout(view.old.clone());
    ring.most_copies_on(|server| view.lost.contains(&ring.servers()[server].name))
}

/// The refusal that asks the user for `--yes`.
fn not_sure(lost: &BTreeSet<ServerName>, next: &View) -> String {
    let lost = output::names(lost).join(", ");
    let left = output::names(next.goal().servers.iter().map(|entry| &entry.name)).join(", ");
    format!(
        "this gives up {lost} for good, and goes on with {left}. If a lost server still runs, there will be two \
         clusters. Add --yes if you are sure"
    )
}

fn plan(status: &ClusterStatus, command: &ClusterCommand) -> Result<Plan, Failure> {
    let view = &status.view;
    let latest = status.view.goal();
    let mut lost = BTreeSet::new();
    let goal = match command {
        ClusterCommand::Add { server, nodes, zone } => {
            cluster::add(latest, server.name()?, *nodes, zone.clone())
        }
        ClusterCommand::Remove { server, lost: is_lost } => {
            let server = server.name()?;
            if *is_lost {
                lost.insert(server.clone());
            }
            // An earlier command may have removed the server already, and only now is it known to be lost.
            if *is_lost && view.old.has(&server) && !latest.has(&server) {
                Ok(latest.clone())
            } else {
                cluster::remove(latest, &server)
            }
        }
        ClusterCommand::Replace { server, with_ip, with_port, lost: is_lost } => {
            let server = server.name()?;
            if *is_lost {
                lost.insert(server.clone());
            }
            cluster::replace(latest, &server, name(with_ip, with_port)?)
        }
        ClusterCommand::AddMachine { first, count, zone } => machines::names(&first.name()?, *count)
            .and_then(|names| machines::add(latest, &names, None, zone.as_ref())),
        ClusterCommand::RemoveMachine { host, lost: is_lost } => {
            if *is_lost {
                lost.extend(machines::servers(&view.old, host).into_iter().flatten());
            }
            if !lost.is_empty() && lost.iter().all(|server| !latest.has(server)) {
                Ok(latest.clone())
            } else {
                machines::remove(latest, host)
            }
        }
        ClusterCommand::ReplaceMachine { host, with_host, lost: is_lost } => {
            if *is_lost {
                lost.extend(machines::servers(latest, host).into_iter().flatten());
            }
            machines::replace(latest, host, with_host)
        }
        ClusterCommand::NameDatacenter { name } => dkvs::datacenters::name(latest, name),
        ClusterCommand::AddDatacenter { name, members, copies } => {
            datacenters::add(latest, name, &names(members)?, *copies)
        }
        ClusterCommand::RemoveDatacenter { name, lost: false, .. } => dkvs::datacenters::remove(latest, name),
        ClusterCommand::RemoveDatacenter { name, lost: true, .. } => {
            lost = datacenters::destroyed(status, name)?;
            match view.recovered(&lost, view.disks.clone()) {
                Err(ChangeError::Enough { .. }) if lost.iter().all(|server| !latest.has(server)) => {
                    Ok(latest.clone())
                }
                Err(ChangeError::Enough { .. }) => dkvs::datacenters::remove(latest, name),
                next => {
                    return Ok(Plan { operation: Operation::Recover, lost, next: next.map_err(refused)? });
                }
            }
        }
        ClusterCommand::Weight { server, count } => cluster::weight(latest, &server.name()?, *count),
        ClusterCommand::Zone { server, name } => cluster::zone(latest, &server.name()?, name.clone()),
        ClusterCommand::Copies { copies } => datacenters::copies(latest, copies),
        ClusterCommand::Set { file } => {
            let servers = read_servers(file).map_err(Failure::Usage)?;
            Ok(latest.grown_to(servers))
        }
        ClusterCommand::Abort => {
            let next = view.aborted().map_err(refused)?;
            return Ok(Plan { operation: Operation::Abort, lost: BTreeSet::new(), next });
        }
        ClusterCommand::Recover { lost, .. } => {
            let lost = names(lost)?;
            let next = view.recovered(&lost, view.disks.clone()).map_err(refused)?;
            return Ok(Plan { operation: Operation::Recover, lost, next });
        }
        ClusterCommand::Status { .. } | ClusterCommand::Renumber { .. } => {
            unreachable!("it changes no server")
        }
    };
    let goal = goal.map_err(|error| Failure::NotChanged(error.to_string()))?;
    if matches!(command, ClusterCommand::Copies { .. }) && goal == *latest {
        return Ok(Plan { operation: Operation::KeepCopies, lost, next: view.clone() });
    }
    // A *clash* is two zone names that differ only by case. Only new clashes are refused: a cluster that already
    // has one must be able to change, not least to fix it.
    let known = latest.servers.zone_clashes();
    if let Some(clash) = goal.servers.zone_clashes().iter().find(|clash| !known.contains(clash)) {
        return Err(Failure::NotChanged(format!("{clash}: spell them alike")));
    }
    // A view lists the disk of each server. The old list suffices for this plan, because the servers themselves add the
    // disks of those that join.
    let next = view.changed(goal.clone(), &lost, view.disks.clone()).map_err(refused)?;
    Ok(Plan { operation: Operation::ChangeTo(goal), lost, next })
}

fn refused(error: ChangeError) -> Failure {
    let advice = match &error {
        ChangeError::TooFew { servers, .. } => format!(", with 'dkvs-client cluster copies {servers}'"),
        ChangeError::Enough { .. } => ": use 'remove --lost' or 'replace --lost'".into(),
        ChangeError::Same
        | ChangeError::NoCopies
        | ChangeError::Unknown(_)
        | ChangeError::TooMany(_)
        | ChangeError::AllLost
        | ChangeError::Datacenter(_)
        | ChangeError::Moved(_)
        | ChangeError::NothingToAbort
        | ChangeError::Replaced(_) => String::new(),
    };
    Failure::NotChanged(format!("{error}{advice}"))
}

/// The bytes to copy; `None` if an old server does not report its size.
async fn bytes_moving(client: &Client, view: &View, moving: Moving) -> Option<u64> {
    let (ring, statuses) = client.statuses(STATUS_TIME_MAX).await;
    let servers = ring.servers().iter().zip(statuses);
    let old = servers.filter(|(entry, _)| view.old.has(&entry.name));
    let of_one = async |(entry, status): (&ServerEntry, Result<Status, _>)| {
        let bytes = status.ok()?.bytes;
        let registers = client.register_status(ring.servers().position(&entry.name)?).await.ok()?;
        Some(bytes + registers.map_or(0, |registers| registers.bytes))
    };
    let stored: Option<u64> = join_all(old.map(of_one)).await.into_iter().sum();
    let each = stored? as f64 / view.old.all_copies() as f64;
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is an estimate")]
    Some((each * moving.copies) as u64)
}

/// Describes how many keys move, as the end of the answer, from the semicolon on.
fn in_words(Moving { keys, .. }: Moving, bytes: Option<u64>) -> String {
    if keys == 0.0 {
        return "; no key gets another owner".into();
    }
    let part = match keys * 100.0 {
        percent if percent < 1.0 => "less than 1 %".into(),
        percent => format!("{percent:.0} %"),
    };
    let size = bytes.map(|bytes| format!(" ({})", size(bytes))).unwrap_or_default();
    format!("; {part} of the keys get another owner{size}")
}

/// Formats a size, such as `3.1 GB` or `12 kB`.
fn size(bytes: u64) -> String {
    let mut number = bytes as f64;
    for unit in ["bytes", "kB", "MB", "GB"] {
        if number < 999.5 {
            let digits = usize::from(number < 9.95 && unit != "bytes");
            return format!("{number:.digits$} {unit}");
        }
        number /= 1_000.0;
    }
    format!("{number:.1} TB")
}

/// A line for each server that joins, leaves or changes.
fn difference(view: &View, goal: &Layout) -> Vec<String> {
    let before = &view.old.servers;
    let leaving = before.iter().filter(|entry| !goal.has(&entry.name));
    let mut lines: Vec<String> = leaving.map(|entry| format!("- {entry}")).collect();
    for entry in &goal.servers {
        match before.position(&entry.name).map(|index| &before[index]) {
            None => lines.push(format!("+ {entry}")),
            Some(same) if same == entry => {}
            Some(other) => lines.extend([format!("- {other}"), format!("+ {entry}")]),
        }
    }
    lines
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::args::{Args, Op};

    fn layout(servers: &str) -> Layout {
        Layout::new(dkvs::servers::parse(servers, "test").unwrap())
    }

    /// The goal of a command and the lost servers, or the reason why there is none.
    fn planned(view: &View, line: &str) -> Result<(String, usize), String> {
        let args = Args::read(format!("dkvs-client cluster {line}").split(' ').map(Into::into)).unwrap();
        let Op::Cluster(op) = args.op else { panic!("{line}") };
        let Plan { next, lost, .. } =
            plan(&ClusterStatus { view: view.clone(), members: Vec::new() }, &op.command)
                .map_err(|failure| failure.to_string())?;
        let servers = next.goal().servers.to_string().replace("10.0.0.1 ", "").replace('\n', ",");
        Ok((servers, lost.len()))
    }

    #[test]
    fn commands_change_the_latest_goal() {
        let view = View::first(layout("10.0.0.1 1 8\n10.0.0.1 2 8\n10.0.0.1 3 8\n"));
        let ok = |servers: &str, lost| Ok((servers.to_owned(), lost));
        assert_eq!(planned(&view, "add 10.0.0.1 4"), ok("1 8,2 8,3 8,4 8,", 0));
        assert_eq!(planned(&view, "replace --lost 10.0.0.1 3 10.0.0.1 3"), ok("1 8,2 8,3 8,", 1));
        assert_eq!(
            planned(&view, "remove 10.0.0.1 3"),
            Err(
                "3 copies of each key need as many servers, and there would be 2: add servers first, or keep fewer \
                 copies, with 'dkvs-client cluster copies 2'"
                    .into()
            )
        );
        assert_eq!(planned(&view, "abort"), Err("no change is under way".into()));
        assert_eq!(planned(&view, "weight 10.0.0.1 3 8"), Err("the cluster is so already".into()));

        let two_copies = Layout { copies: 2, ..view.old.clone() };
        let changing = view.changed(two_copies, &BTreeSet::new(), view.disks.clone()).unwrap();
        assert_eq!(planned(&changing, "remove 10.0.0.1 3"), ok("1 8,2 8,", 0));
        assert_eq!(planned(&changing, "abort"), ok("1 8,2 8,3 8,", 0));

        let removing = layout("10.0.0.1 1 8\n10.0.0.1 2 8\n");
        let removing = changing.changed(removing, &BTreeSet::new(), view.disks.clone()).unwrap();
        assert_eq!(planned(&removing, "remove --lost 10.0.0.1 3"), ok("1 8,2 8,", 1));
        assert_eq!(planned(&removing, "remove 10.0.0.1 3"), Err("10.0.0.1 3 is not in the cluster".into()));

        assert_eq!(planned(&view, "recover --lost 10.0.0.1 3 --lost 10.0.0.1 1"), ok("2 8,", 2));
        assert_eq!(
            planned(&view, "recover --lost 10.0.0.1 3"),
            Err(
                "2 of 3 servers are left, and can decide by themselves: use 'remove --lost' or 'replace --lost'"
                    .into()
            )
        );
    }

    #[test]
    fn no_command_adds_a_zone_that_differs_only_by_case() {
        let view = View::first(layout("10.0.0.1 1 8 a\n10.0.0.1 2 8 A\n10.0.0.1 3 8 b\n"));
        let refused = planned(&view, "zone 10.0.0.1 1 B").unwrap_err();
        assert!(refused.starts_with("the zones B and b differ only by case"), "{refused}");
        for line in ["zone 10.0.0.1 2 a", "replace --lost 10.0.0.1 2 10.0.0.1 4", "weight 10.0.0.1 3 4"] {
            assert!(planned(&view, line).is_ok(), "{line}");
        }
    }

    #[test]
    fn the_answer_says_how_much_moves() {
        let moving = |keys| Moving { keys, copies: keys };
        assert_eq!(in_words(moving(0.0), None), "; no key gets another owner");
        assert_eq!(in_words(moving(0.004), None), "; less than 1 % of the keys get another owner");
        let text = in_words(moving(0.75), Some(3_100_000_000));
        assert_eq!(text, "; 75 % of the keys get another owner (3.1 GB)");
        let sizes = [999, 1_000, 12_345, 999_900, 7_000_000_000_000].map(size);
        assert_eq!(sizes, ["999 bytes", "1.0 kB", "12 kB", "1.0 MB", "7.0 TB"]);
    }

    #[test]
    fn a_dry_run_lists_the_servers_that_change() {
        let view = View::first(layout("10.0.0.1 1 8\n10.0.0.1 2 8\n10.0.0.1 3 8\n"));
        let goal = layout("10.0.0.1 1 8\n10.0.0.1 3 4 a\n10.0.0.1 4 8\n");
        let lines = ["- 10.0.0.1 2 8", "- 10.0.0.1 3 8", "+ 10.0.0.1 3 4 a", "+ 10.0.0.1 4 8"];
        assert_eq!(difference(&view, &goal), lines);
    }
}
