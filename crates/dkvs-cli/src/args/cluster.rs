//! Operations that change the servers of a cluster.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use clap::builder::ValueHint;
use dkvs::ServerName;
use dkvs::cluster::Zone;
use dkvs::servers::Host;

use super::numbers::{count, run_time};
use super::taking_value;
use crate::failure::Failure;

const CLUSTER_HELP: &str = "\
Clients read and write meanwhile. A change begins at once, and takes as long as
the servers need to copy keys to their new owners. To see how far it is, run
'dkvs-client cluster status --wait'.

Another command may come before the change has ended. It changes the goal.

A server is IP PORT, as in servers.txt, or HOST:PORT, as status prints it.

Examples:
  dkvs-client cluster add 10.0.0.4 4000 --zone b
  dkvs-client cluster remove 10.0.0.2 4000
  dkvs-client cluster replace --lost 10.0.0.3 4000 10.0.0.5 4000
  dkvs-client cluster set servers.txt --dry-run
  dkvs-client cluster add-datacenter us us1:4000 us2:4000 us3:4000

docs/guides/operations.md and docs/guides/datacenters.md have an example for
each.";

const LOST_HELP: &str = "\
The disk of the server is lost, or the server will never return. The change does not wait for it then. Writes that \
only this server had are lost. If half or more of the copies of a register are lost, it may go back to an \
older value";

const DESTROYED_HELP: &str = "\
The datacenter is destroyed. Go on without it, also if it had half of the servers or more. Writes that had not left it \
are lost. A cut link looks the same from here: if its servers still run, they go on taking writes that the others \
never see";

const RECOVER_HELP: &str = "\
Use it only if half of the servers or more will never return. Other commands
need the votes of more than half of the servers, and this one needs none. So if
a lost server still runs, there will be two clusters, and each takes writes
that the other never sees. Writes that only lost servers had are lost, and
registers may go back to older values.

Use --registers if the servers run, but half of them or more no longer vote on
registers, because their disks were put back or are corrupt. All then vote with
what they hold, so registers may go back to older values.

Examples:
  dkvs-client cluster recover --lost 10.0.0.1 4000 --lost 10.0.0.2 4000 --yes
  dkvs-client cluster recover --registers --yes";

#[derive(Debug, clap::Args)]
#[command(after_help = CLUSTER_HELP, subcommand_value_name = "COMMAND", subcommand_help_heading = "Commands")]
pub(crate) struct ClusterOp {
    #[command(subcommand)]
    pub(crate) command: ClusterCommand,

    /// Show what the command would do, and change nothing
    #[arg(long, global = true)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show all servers, and how far a change is
    Status {
        /// First wait until no change is under way, for at most TIME [default: no limit]
        #[arg(long, value_name = "TIME", num_args = 0..=1, value_parser = run_time)]
        #[expect(
            clippy::option_option,
            reason = "so clap tells a flag without a value from one with a value"
        )]
        wait: Option<Option<Duration>>,
    },
    /// Add a server; start it first, on an empty data directory
    Add {
        #[command(flatten)]
        server: Server,
        /// Its nodes on the ring: with twice as many, it gets twice the keys [default: as most other servers]
        #[arg(long, value_name = "COUNT", value_parser = count::<u32>)]
        nodes: Option<u32>,
        /// Its zone, such as a rack; the copies of a key go to different zones. With datacenters: eu/rack-1, or eu/
        #[arg(long, value_parser = zone)]
        zone: Option<Zone>,
    },
    /// Remove a server; it can be stopped when the change has ended
    Remove {
        #[command(flatten)]
        server: Server,
        /// The server will not return
        #[arg(long, long_help = LOST_HELP)]
        lost: bool,
    },
    /// Put a new server in the place of another one, or a new disk into a server
    #[command(after_help = "\
For a new disk in the same server, name it twice:
  dkvs-client cluster replace --lost 10.0.0.3 4000 10.0.0.3 4000")]
    Replace {
        #[command(flatten)]
        server: Server,
        /// The address or host name of the new server
        with_ip: String,
        /// The port of the new server
        with_port: String,
        /// The old disk is lost
        #[arg(long, long_help = LOST_HELP)]
        lost: bool,
    },
    /// Add all servers of a machine, in one zone; start them first, on empty data directories
    AddMachine {
        #[command(flatten)]
        first: Server,
        /// The number of its servers, whose ports count up from PORT
        #[arg(value_parser = clap::value_parser!(u16).range(1..=512))]
        count: u16,
        /// Its zone, such as a rack [default: one of its own]
        #[arg(long, value_parser = zone)]
        zone: Option<Zone>,
    },
    /// Remove all servers of a machine
    RemoveMachine {
        /// Its address or host name
        #[arg(value_parser = host)]
        host: Host,
        /// The machine will not return
        #[arg(long, long_help = LOST_HELP)]
        lost: bool,
    },
    /// Put a new machine with the same ports in the place of another one; for new disks, name it twice
    ReplaceMachine {
        /// Its address or host name
        #[arg(value_parser = host)]
        host: Host,
        /// The address or host name of the new machine
        #[arg(value_parser = host)]
        with_host: Host,
        /// The old disks are lost
        #[arg(long, long_help = LOST_HELP)]
        lost: bool,
    },
    /// Put all servers in a datacenter, so that others can be added; no key moves
    NameDatacenter {
        /// Its name, such as eu
        name: String,
    },
    /// Add a datacenter with all its servers; start them first, on empty data directories
    AddDatacenter {
        /// Its name, such as us
        name: String,
        /// Its servers. Those of one host share a zone. For other zones, use 'cluster set'
        #[arg(required = true, value_name = "IP PORT")]
        members: Vec<String>,
        /// Its copies of each key [default: the cluster's N]
        #[arg(long, value_name = "COUNT", value_parser = count::<usize>)]
        copies: Option<usize>,
    },
    /// Remove a datacenter with all its servers; its clients go on in another one
    RemoveDatacenter {
        /// Its name
        name: String,
        /// It is destroyed. Go on without it, also if it had half of the servers or more
        #[arg(long, long_help = DESTROYED_HELP)]
        lost: bool,
        /// Confirm that its servers are off
        #[arg(long, requires = "lost")]
        yes: bool,
    },
    /// Change a server's number of nodes, and so its part of the keys
    Weight {
        #[command(flatten)]
        server: Server,
        /// Its nodes on the ring
        #[arg(value_parser = count::<u32>)]
        count: u32,
    },
    /// Change a server's zone
    Zone {
        #[command(flatten)]
        server: Server,
        /// The zone; without it, the server is a zone of its own
        #[arg(value_parser = zone)]
        name: Option<Zone>,
    },
    /// Change the number of servers that keep each key, for requests that do not choose one
    Copies {
        /// The number of copies, in each datacenter; or numbers for some datacenters, as in: eu=3 us=2
        #[arg(required = true, value_parser = copies_word)]
        copies: Vec<CopiesWord>,
    },
    /// Change the servers to those in a file like servers.txt
    Set {
        /// The file. Each line has IP PORT COUNT, and may have a ZONE
        #[arg(value_hint = ValueHint::FilePath)]
        file: PathBuf,
    },
    /// Give up the change that is under way, and go back to the old servers
    Abort,
    /// Go on with the servers that are left, after half of them or more were lost
    #[command(after_help = RECOVER_HELP)]
    Recover {
        /// A server that will never return; repeat the option for each
        #[arg(long, num_args = 2, value_names = ["IP", "PORT"], action = clap::ArgAction::Append)]
        #[arg(required_unless_present = "registers")]
        lost: Vec<String>,
        /// Keep all servers, and let them vote on registers again, with what they hold
        #[arg(long, conflicts_with = "lost")]
        registers: bool,
        /// Confirm that the lost servers are off, and that registers may go back
        #[arg(long)]
        yes: bool,
    },
    /// Open the Redis databases 0 to 15, as empty bundles, in a cluster from before 0.6.0
    Renumber {
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
}

/// An argument of `cluster copies`.
#[derive(Clone, Debug)]
pub(crate) enum CopiesWord {
    All(usize),
    In(String, usize),
}

/// A server, as `servers.txt` names it.
#[derive(Debug, clap::Args)]
pub(crate) struct Server {
    /// The address or host name of the server
    ip: String,
    /// Its port
    port: String,
}

impl Server {
    pub(crate) fn name(&self) -> Result<ServerName, Failure> {
        name(&self.ip, &self.port)
    }
}

pub(crate) fn name(ip: &str, port: &str) -> Result<ServerName, Failure> {
    ServerName::from_fields(ip, port).map_err(|error| Failure::Usage(error.to_string()))
}

/// Turns each `HOST:PORT` among the arguments of a cluster command into the two words that the command takes.
pub(super) fn split_names(
    words: impl IntoIterator<Item = OsString>,
    program: &clap::Command,
) -> Vec<OsString> {
    // `path` collects the program's name, the operation and the command, as far as they have been read.
    let mut path: Vec<String> = Vec::new();
    let mut split = Vec::new();
    let mut is_value = false;
    for word in words {
        let text = word.to_string_lossy().into_owned();
        let is_argument = !is_value && !text.starts_with('-');
        is_value = !is_value && taking_value(program, &text).is_some();
        let has_no_ports = |command: &str| ["set", "remove-machine", "replace-machine"].contains(&command);
        let takes_servers =
            matches!(&path[..], [_, op, command] if op == "cluster" && !has_no_ports(command));
        match text.parse::<ServerName>() {
            Ok(name) if is_argument && takes_servers => {
                split.extend([name.host().to_string().into(), name.port().to_string().into()]);
            }
            Ok(_) | Err(_) => split.push(word),
        }
        if is_argument && path.len() < 3 {
            path.push(text);
        }
    }
    split
}

/// The names in a list of `IP PORT IP PORT...`.
pub(crate) fn names(fields: &[String]) -> Result<BTreeSet<ServerName>, Failure> {
    fields.chunks_exact(2).map(|pair| name(&pair[0], &pair[1])).collect()
}

fn host(text: &str) -> Result<Host, &'static str> {
    ServerName::new(text, 1)
        .map(|name| name.host().clone())
        .map_err(|_| "expected an IP address or a host name, without a port")
}

fn copies_word(text: &str) -> Result<CopiesWord, String> {
    match text.split_once('=') {
        Some((datacenter, copies)) => Ok(CopiesWord::In(datacenter.into(), count(copies)?)),
        None => count(text).map(CopiesWord::All),
    }
}

fn zone(text: &str) -> Result<Zone, String> {
    let rule = "it must have 1 to 32 letters, digits, dots, hyphens and underscores, also after a datacenter \
                and a slash";
    Zone::new(text).ok_or_else(|| rule.into())
}

impl ClusterOp {
    pub(crate) fn check(&self) -> Result<(), Failure> {
        match &self.command {
            ClusterCommand::Status { .. } if self.dry_run => {
                Err(Failure::Usage("--dry-run does not apply to status, which changes nothing".into()))
            }
            ClusterCommand::Add { server, .. }
            | ClusterCommand::AddMachine { first: server, .. }
            | ClusterCommand::Remove { server, .. }
            | ClusterCommand::Weight { server, .. }
            | ClusterCommand::Zone { server, .. } => server.name().map(drop),
            ClusterCommand::Replace { server, with_ip, with_port, .. } => {
                server.name().and_then(|_| name(with_ip, with_port)).map(drop)
            }
            ClusterCommand::AddDatacenter { members, .. } if members.len() % 2 == 1 => {
                Err(Failure::Usage("each server is IP PORT or HOST:PORT, and one lacks its port".into()))
            }
            ClusterCommand::Recover { lost: servers, .. }
            | ClusterCommand::AddDatacenter { members: servers, .. } => names(servers).map(drop),
            ClusterCommand::Status { .. }
            | ClusterCommand::RemoveMachine { .. }
            | ClusterCommand::ReplaceMachine { .. }
            | ClusterCommand::NameDatacenter { .. }
            | ClusterCommand::RemoveDatacenter { .. }
            | ClusterCommand::Copies { .. }
            | ClusterCommand::Set { .. }
            | ClusterCommand::Renumber { .. }
            | ClusterCommand::Abort => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::args::Args;

    fn op(line: &str) -> String {
        let words = ["dkvs-client"].into_iter().chain(line.split(' ')).map(Into::into);
        let args = Args::read(words).unwrap_or_else(|error| panic!("{line}: {error}"));
        format!("{:?} {:?}", args.op, args.common.connect)
    }

    #[test]
    fn a_server_may_be_named_as_status_prints_it() {
        let table = [
            ("--connect a:1 cluster add b:2 --zone z", "--connect a:1 cluster add b 2 --zone z"),
            ("cluster zone --connect a:1 b:2 z", "cluster zone --connect=a:1 b 2 z"),
            ("cluster replace --lost [::1]:2 c 3", "cluster replace --lost ::1 2 c 3"),
            ("cluster recover --lost a:1 --lost b:2 --yes", "cluster recover --lost a 1 --lost b 2 --yes"),
        ];
        for (short, long) in table {
            assert_eq!(op(short), op(long));
        }
        assert!(op("put cluster a:1").contains("a:1") && op("cluster set a:1").contains("a:1"));
    }
}
