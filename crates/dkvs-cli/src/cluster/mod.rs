//! `cluster`: shows and changes the cluster's membership while clients read and write.

mod change;

pub(crate) mod datacenters;

mod renumber;

mod status;

use dkvs::ClusterStatus;
use dkvs::cluster::Layout;
use dkvs_bulk::terminal::grouped;

use crate::args::Common;
use crate::args::cluster::{ClusterCommand, ClusterOp};
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::output::{Output, names};

pub(crate) async fn run(op: &ClusterOp, common: &Common, out: &mut Output) -> Result<(), Failure> {
    let client = Cluster::open_ignoring_quorums(common).await?.client;
    // The list of servers may be old, and name servers that have left.
    let refreshed = client.refresh().await;
    if let ClusterCommand::Status { wait } = op.command {
        // With `--wait`, a failed refresh is tolerated if the client knows a view (its epoch is not 0). It can know one
        // only if a server has answered a moment ago.
        if wait.is_none() || client.ring().epoch() == 0 {
            refreshed?;
        }
        let status = match wait {
            Some(time_max) => status::ended(&client, time_max, out).await?,
            None => client.cluster().await?,
        };
        return status::show(&client, &status, out);
    }
    refreshed?;
    if let ClusterCommand::Recover { registers: true, yes, .. } = op.command {
        return change::recover_registers(&client, yes, op.dry_run, out).await;
    }
    if let ClusterCommand::Renumber { yes } = op.command {
        return renumber::run(&client, yes, op.dry_run, out).await;
    }
    change::run(&client, &op.command, op.dry_run, out).await
}

/// Describes a change in progress, such as `the servers are changing: a:1 joins; 12 partitions to compare`.
pub(crate) fn under_way(status: &ClusterStatus) -> String {
    let list = |names: Vec<String>, one: &str, many: &str| {
        let verb = if names.len() == 1 { one } else { many };
        if names.is_empty() { None } else { Some(format!("{} {verb}", names.join(", "))) }
    };
    let left = match status.left() {
        0 => "almost done".into(),
        left => format!("{} partitions to compare", grouped(left)),
    };
    let parts = [
        list(names(status.joining()), "joins", "join"),
        list(names(status.leaving()), "leaves", "leave"),
        Some(left),
        list(names(status.waits_for()), "holds it up", "hold it up"),
    ];
    format!("the servers are changing: {}", parts.into_iter().flatten().collect::<Vec<_>>().join("; "))
}

/// Compares two layouts, such as `3 servers, becoming 4; 1 copy of each key, becoming 3`.
fn sizes(old: &Layout, new: Option<&Layout>) -> String {
    let counted = |number: usize, one: &str, many: &str| match number {
        1 => format!("1 {one}"),
        _ => format!("{number} {many}"),
    };
    let becoming = |before: usize, after: Option<usize>| {
        let after = after.filter(|after| *after != before);
        after.map(|after| format!(", becoming {after}")).unwrap_or_default()
    };
    let servers = old.servers.len();
    let copies = old.all_copies();
    let spread = datacenters::copies_in_words(new.unwrap_or(old));
    let spread = if spread.is_empty() { spread } else { format!(" ({spread})") };
    format!(
        "{}{}; {} of each key{}{spread}",
        counted(servers, "server", "servers"),
        becoming(servers, new.map(|new| new.servers.len())),
        counted(copies, "copy", "copies"),
        becoming(copies, new.map(Layout::all_copies)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_say_what_changes() {
        let layout = |servers: u16, copies| {
            let list: String = (1..=servers).map(|port| format!("10.0.0.1 {port} 1\n")).collect();
            Layout { copies, servers: dkvs::servers::parse(&list, "test").unwrap() }
        };
        let three = layout(3, 3);
        assert_eq!(sizes(&three, None), "3 servers; 3 copies of each key");
        assert_eq!(sizes(&three, Some(&layout(3, 3))), "3 servers; 3 copies of each key");
        assert_eq!(sizes(&three, Some(&layout(4, 3))), "3 servers, becoming 4; 3 copies of each key");
        let grown = sizes(&layout(1, 1), Some(&layout(3, 3)));
        assert_eq!(grown, "1 server, becoming 3; 1 copy of each key, becoming 3");
    }
}
