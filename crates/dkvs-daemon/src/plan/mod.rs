//! `dkvs-server plan`: writes the files of a cluster from a list of its machines.
//!
//! ```text
//!   DIRECTORY/cluster.key, servers.txt, admin.credential, app.credential
//!             hosts/HOST/dkvs.toml, servers.txt, cluster.key, openssl.cnf, firewall.nft     for /etc/dkvs
//!             monitoring/prometheus.yml, monitor.credential
//! ```
//!
//! It checks all input before it writes, and never replaces a file. So a second call keeps the key and the operator's
//! edits, and only adds what is missing. It contacts no machine, and resolves no name.

mod machines;

mod ports;

mod ring;

mod files;

#[cfg(test)]
mod tests;

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use dkvs_auth::Secrets;
use dkvs_core::ring::servers;

use self::machines::Network;
use self::ports::Ports;
use crate::config::check_path;
use crate::settings::SERVERS_PER_MACHINE_MAX;

const KEY_FILE: &str = "cluster.key";

/// The directory with a directory for each machine.
const HOSTS: &str = "hosts";

/// Options of `plan`.
#[derive(clap::Args, Debug, PartialEq)]
pub(crate) struct PlanOptions {
    /// Where to write the files. Those that exist stay as they are
    #[arg(value_name = "DIRECTORY")]
    directory: PathBuf,

    /// The name or IP address of each machine, as the others reach it. A zone may follow: kv1.example.org=rack-1.
    /// With datacenters, each host names its own: kv1.example.org=eu/ or kv1.example.org=eu/rack-1
    #[arg(value_name = "HOST[=ZONE]", required_unless_present = "hosts_file")]
    hosts: Vec<String>,

    /// Read the hosts from this file, one in each line
    #[arg(long, value_name = "FILE", conflicts_with = "hosts")]
    hosts_file: Option<PathBuf>,

    /// Write firewall rules that admit only this network, such as 10.0.0.0/24; can be repeated. The networks must
    /// cover the servers, their clients and Prometheus
    #[arg(long, value_name = "NETWORK")]
    allow: Vec<Network>,

    /// The copies of each key in a datacenter, as in us=2; can be repeated [default: 3, or its machines if fewer]
    #[arg(long, value_name = "DATACENTER=COPIES")]
    copies: Vec<String>,

    /// Run this many servers on each machine, to use its cores: about one for every four [default: as in the
    /// directory's servers.txt, or 1]
    #[arg(long, value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=i64::from(SERVERS_PER_MACHINE_MAX)))]
    servers_per_machine: Option<u16>,

    #[command(flatten)]
    ports: Ports,
}

pub(crate) fn run(options: &PlanOptions) -> anyhow::Result<()> {
    let report = write(options)?;
    Ok(io::stdout().write_all(report.as_bytes())?)
}

/// Writes the files, and returns what to tell the operator.
fn write(
    PlanOptions { directory, hosts, hosts_file, allow, copies, servers_per_machine, ports }: &PlanOptions,
) -> anyhow::Result<String> {
    check_path("DIRECTORY", directory, Path::new(""))?;
    ensure!(
        !directory.is_file(),
        "{} is a file: name a directory first, then the hosts",
        directory.display()
    );
    if let Some(host) = hosts.first().filter(|host| !directory.exists() && is_host_like(directory, host)) {
        let given = directory.display();
        bail!(
            "{given} looks like a host, as {host} is, but the directory comes first: dkvs-server plan DIRECTORY \
             {given} {host} ... For a directory of that name, write ./{given}"
        );
    }
    let hosts = match hosts_file {
        Some(path) => machines::read(path, ports.native)?,
        None => machines::from_arguments(hosts, ports.native)?,
    };
    let (earlier_count, nodes) = earlier_sizes(directory).unzip();
    let count = servers_per_machine.or(earlier_count).unwrap_or(1);
    ports.check(count)?;
    let servers =
        ring::servers(&hosts, count, nodes, &servers::parse_copies(copies.iter().map(String::as_str))?)?;
    let secrets = cluster_key(directory)?;
    let mut written = 0;
    let mut differing = String::new();
    for (name, text) in files::all(&servers, count, *ports, allow, &secrets) {
        let path = directory.join(name);
        match fs::read(&path) {
            Ok(present) if present == text.as_bytes() => {}
            Ok(_) => differing += &format!("  {}\n", path.display()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                create(&path, &text)?;
                written += 1;
            }
            Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }
    let mut report = format!("New files in {}: {written}\n", directory.display());
    if !differing.is_empty() {
        report += "These differ from the plan, and were kept. To renew one, delete it and run this again:\n";
        report += &differing;
    }
    let imbalance = ring::imbalance(&servers);
    if imbalance >= ring::IMBALANCE_MAX {
        report += &format!(
            "The busiest server has {imbalance:.2} times the mean share of the keys. Zones of equal size and a higher \
             COUNT lower that.\n"
        );
    }
    if hosts.len() < 3 {
        report += "With fewer than three machines, the cluster stops when one fails.\n";
    }
    Ok(report + &next_steps(directory, count, *ports, !allow.is_empty()))
}

/// The number of servers per machine and their COUNT of virtual nodes, if an earlier call has chosen them. They are
/// kept because that cluster may be running.
fn earlier_sizes(directory: &Path) -> Option<(u16, u32)> {
    let text = crate::small_file::read(&directory.join("servers.txt")).ok()?;
    let list = servers::parse(&text, "servers.txt").ok()?;
    let first = list.iter().next()?;
    let count = list.iter().filter(|entry| entry.name.host() == first.name.host()).count();
    Some((count.try_into().ok()?, first.nodes))
}

/// Whether `directory` is probably a host given by mistake: it differs from `host` only in its digits, or has a zone or
/// the same domain.
fn is_host_like(directory: &Path, host: &str) -> bool {
    let given = directory.to_string_lossy();
    let host = host.split('=').next().unwrap_or(host);
    let stem = |name: &str| name.replace(|c: char| c.is_ascii_digit(), "");
    let has_same_domain = given.split_once('.').zip(host.split_once('.')).is_some_and(|(a, b)| a.1 == b.1);
    let is_numbered = stem(&given) != given && stem(&given) == stem(host);
    !given.contains('/') && (given.contains('=') || is_numbered || has_same_domain)
}

/// The directory's key, or a new one if it has none.
fn cluster_key(directory: &Path) -> anyhow::Result<Secrets> {
    let path = directory.join(KEY_FILE);
    if path.symlink_metadata().is_ok() {
        return Ok(Secrets::read(&path)?);
    }
    let machines = fs::read_dir(directory.join(HOSTS)).into_iter().flatten().flatten();
    if let Some(copy) = machines.map(|machine| machine.path().join(KEY_FILE)).find(|copy| copy.exists()) {
        bail!(
            "{} is missing, and a new key would not match {}: copy that file back, or choose another directory",
            path.display(),
            copy.display()
        );
    }
    let secrets = Secrets::new(rand::random());
    create(&path, &secrets.text())?;
    Ok(secrets)
}

/// Creates a file and its directories, which only their owner can read.
fn create(path: &Path, text: &str) -> anyhow::Result<()> {
    let write = || -> io::Result<()> {
        path.parent()
            .map_or(Ok(()), |parent| DirBuilder::new().recursive(true).mode(0o700).create(parent))?;
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
        // A partial file is removed, because the next call would keep it.
        written.inspect_err(|_| drop(fs::remove_file(path)))
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

fn next_steps(directory: &Path, count: u16, ports: Ports, has_firewall: bool) -> String {
    let firewall = if has_firewall {
        "Load the firewall rules on each machine: nft -f /etc/dkvs/firewall.nft".into()
    } else {
        let Ports { redis, http, .. } = ports;
        let native = ports.of_servers(count);
        format!(
            "Open the ports {native} (UDP and TCP), {redis} and {http}, or get nftables rules with --allow."
        )
    };
    format!(
        "
Keep the directory secret: {KEY_FILE} gives full access. docs/guides/production.md has the commands for the next steps.
  1. Put a certificate and its key into each {hosts}/HOST, as tls.crt and tls.key.
  2. Copy those files to /etc/dkvs on the machine, readable only for root and the group dkvs.
  3. {firewall}
  4. Start each server: systemctl enable --now dkvs
  5. In {directory}: DKVS_CREDENTIAL=$(cat admin.credential) dkvs-client status --wait
",
        hosts = directory.join(HOSTS).display(),
        directory = directory.display(),
    )
}
