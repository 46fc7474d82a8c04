//! The command line. [`Flags`] holds the options that override the configuration file.

use std::ffi::OsString;
use std::path::PathBuf;

use bytes::Bytes;
use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use dkvs_auth::{DatabaseLimit, Role, client_name};
use dkvs_core::limits::KEY_LEN_MAX;
use dkvs_core::ring::servers::ServerName;

use crate::config::{CacheName, Config, DurabilityLevel, LogFormat, TlsChoice};
use crate::environment;
use crate::plan::PlanOptions;

/// Size of a local cluster: the smallest that tolerates a failure with majority quorums.
const SERVERS_DEFAULT: u16 = 3;
/// The largest local cluster. It is limited because each server has its own threads and open files.
const SERVERS_MAX: i64 = 64;
pub(crate) const BASE_PORT_DEFAULT: u16 = 1234;

const USAGE: &str = "dkvs-server [OPTIONS]
       dkvs-server [OPTIONS] IP PORT [KEY VALUE]...
       dkvs-server [OPTIONS] --config FILE
       dkvs-server check --data-dir DIR
       dkvs-server keygen [OPTIONS] [FILE]
       dkvs-server plan [OPTIONS] DIRECTORY HOST...
       dkvs-server health [OPTIONS] [HOST:PORT]
       dkvs-server settings
       dkvs-server completions SHELL
       dkvs-server man";

const ABOUT: &str = "\
The server of DKVS, a leaderless, replicated, durable key-value store.

Without arguments it runs a local cluster: three servers on this machine. With IP and PORT, or with --config, it \
runs one server of the ring in servers.txt.";

const EXAMPLES: &str = "\
Examples:
  dkvs-server
          Three servers on 127.0.0.1:1234 to 1236, data under ./dkvs-data
  dkvs-server --servers 5 --base-port 7000 --memory
          Five servers on 127.0.0.1:7000 to 7004, data gone when they stop
  dkvs-server --datacenters
          Two datacenters of three servers, with a slow link between them that you can cut
  dkvs-server 127.0.0.1 1234 color green size XL
          The server 127.0.0.1:1234 of servers.txt, with two keys to start with
  dkvs-server 10.0.0.4 4000 --join 10.0.0.1:4000 --cluster-key cluster.key
          A new server that joins a running cluster
  dkvs-server --config dkvs.toml --log info
          One server with the settings of a file, and with more log messages
  dkvs-server check --data-dir dkvs-data/127.0.0.1-1234
          Look for corruption in the data of a stopped server; exit status 1 if there is any
  dkvs-server keygen cluster.key
          Make the key of a cluster; each server needs a copy and --cluster-key cluster.key
  dkvs-server keygen --client shop --role write
          Print the credential of the client shop, for its environment variable DKVS_CREDENTIAL
  dkvs-server plan cluster 10.0.0.1 10.0.0.2 10.0.0.3 --allow 10.0.0.0/24
          Write the files of three machines into ./cluster

servers.txt has one line IP PORT COUNT for each server. IP:PORT COUNT works, too. A server with twice the COUNT \
gets about twice the keys. A zone may follow, such as a rack: the copies of a key go to different zones. \
Start all servers with the same list. Later, 'dkvs-client cluster' adds and removes servers.

'dkvs-server settings' explains all settings. Each has an environment variable, such as DKVS_DATA_DIR for data_dir, \
which overrides the file. Flags override both. DKVS_CONFIG names the file.

Stop a server with Ctrl-C or SIGTERM. SIGHUP has it read its cluster key, revoked clients and certificate again.

Exit status:
  0    stopped cleanly
  1    an error; the message on stderr says what to do
  2    wrong command line
  130  a second signal ended the process before it had stopped cleanly";

/// The command line as written.
#[derive(Parser, Debug)]
#[command(name = "dkvs-server", version = dkvs_metrics::build_info::description())]
#[command(about = ABOUT, override_usage = USAGE, after_help = EXAMPLES)]
#[command(max_term_width = 100, args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    /// Run the server with this address or host name, exactly as in servers.txt
    #[arg(value_name = "IP", requires = "port", conflicts_with_all = ["servers", "base_port"])]
    ip: Option<String>,

    /// Run the server with this port, for UDP and TCP
    #[arg(value_name = "PORT")]
    port: Option<String>,

    /// Keys and values to start with. Any put replaces them. A key has 1 to 32768 bytes. Write -- before a key
    /// that starts with a hyphen
    #[arg(value_name = "KEY VALUE")]
    pairs: Vec<OsString>,

    /// Run a local cluster of N servers, 1 to 64 [default: 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=SERVERS_MAX))]
    #[arg(help_heading = "Local cluster")]
    servers: Option<u16>,

    /// First port of the local cluster; 0 chooses free ports [default: 1234]
    #[arg(long, value_name = "PORT", help_heading = "Local cluster")]
    base_port: Option<u16>,

    /// Run two datacenters, eu and us, 80 ms apart. Each has the given number of servers, and its own front ends
    #[arg(long, help_heading = "Local cluster", conflicts_with_all = ["ip", "config", "ring", "listen", "join"])]
    datacenters: bool,

    /// Join the cluster of these servers, with an empty data directory
    #[arg(long, value_name = "HOST:PORT,...", help_heading = "One server")]
    #[arg(conflicts_with_all = ["servers", "base_port"])]
    join: Option<String>,

    #[command(flatten)]
    flags: Flags,

    #[command(subcommand)]
    command: Option<Command>,
}

/// Commands that do not run a server.
#[derive(Subcommand, Debug, PartialEq)]
pub(crate) enum Command {
    /// Look for corruption in the data of a stopped server. Changes no record, but removes writes that a crash has left
    /// incomplete, as the next start would. For data of an older format, it tries the conversion on a copy
    Check {
        /// The server's data directory
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
    },
    /// Make the secret of a cluster, change its file, or print the credential of a client
    Keygen(Keygen),
    /// Write the settings, key, credentials and firewall rules of a cluster, from a list of its machines
    Plan(PlanOptions),
    /// Ask the server on this machine whether it takes requests; exit status 1 if it does not
    Health(HealthCheck),
    /// Print all settings with their defaults and explanations, as a configuration file
    Settings,
    /// Print completions for a shell
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Print the man page, for example for 'man -l -'
    Man,
}

/// Options of `health`. It also reads the server's environment variables.
#[derive(clap::Args, Debug, PartialEq)]
pub(crate) struct HealthCheck {
    /// Where the server listens [default: as its settings say, else 127.0.0.1:1234]
    #[arg(value_name = "HOST:PORT")]
    pub(crate) address: Option<String>,

    /// The server's configuration file [default: DKVS_CONFIG if set, else /etc/dkvs/dkvs.toml if it exists]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    /// The server's file of secrets [default: as its settings say]
    #[arg(long, value_name = "FILE")]
    pub(crate) cluster_key: Option<PathBuf>,
}

/// Options of `keygen`. Without any, it creates a new key.
#[derive(clap::Args, Debug, PartialEq)]
pub(crate) struct Keygen {
    /// The file with the secrets of the cluster. A new key is written to it if it does not exist, and printed without
    /// FILE [default for --client, --add, --use and --drop: cluster.key]
    #[arg(value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,

    /// Print the credential of the client with this name
    #[arg(long, value_name = "NAME", requires = "role", value_parser = client_name)]
    pub(crate) client: Option<String>,

    /// The rights of the client: monitor, read, write or admin. Each includes the one before
    #[arg(long, value_name = "ROLE", requires = "client")]
    pub(crate) role: Option<Role>,

    /// Limit a client of the role read or write to these databases, such as 1,2. Quorum keys are database 100
    /// [default: all]
    #[arg(long, value_name = "N,...", requires = "client")]
    pub(crate) db: Option<DatabaseLimit>,

    /// Write the credential to this file, which only its owner can read, instead of printing it
    #[arg(long, value_name = "FILE", requires = "client")]
    pub(crate) output: Option<PathBuf>,

    /// Succeed if FILE has a key already, and leave it as it is
    #[arg(long, requires = "file")]
    #[arg(conflicts_with_all = ["client", "add", "first", "drop"])]
    pub(crate) if_missing: bool,

    /// Make the first key for a cluster that already runs without one. Its servers go on to accept everybody until you
    /// drop secret 0
    #[arg(long, conflicts_with_all = ["client", "add", "first", "drop"])]
    pub(crate) open: bool,

    /// Add a secret to the file. Servers accept it when they have a copy of the file and got SIGHUP
    #[arg(long, conflicts_with_all = ["client", "first", "drop"])]
    pub(crate) add: bool,

    /// Use the secret with this number from now on
    #[arg(long = "use", value_name = "N", conflicts_with_all = ["client", "drop"])]
    pub(crate) first: Option<u16>,

    /// Drop the secret with this number, and with it all credentials that were made from it. 'dkvs-client status' shows
    /// whether it is still in use
    #[arg(long, value_name = "N", conflicts_with = "client")]
    pub(crate) drop: Option<u16>,
}

/// Flags that override settings of the configuration file.
#[derive(clap::Args, Debug)]
pub(crate) struct Flags {
    /// Read settings from this TOML file; 'dkvs-server settings' explains all of them
    #[arg(long, value_name = "FILE", help_heading = "One server", conflicts_with_all = ["servers", "base_port"])]
    pub(crate) config: Option<PathBuf>,

    /// The list of the ring's servers [default: servers.txt if there is one, else this server alone]
    #[arg(long, value_name = "FILE", help_heading = "One server", conflicts_with_all = ["servers", "base_port"])]
    pub(crate) ring: Option<PathBuf>,

    /// The zone in which this server joins, such as rack-1. With datacenters it is needed: eu/rack-1, or eu/
    #[arg(long, value_name = "ZONE", help_heading = "One server")]
    #[arg(conflicts_with_all = ["servers", "base_port", "datacenters"])]
    pub(crate) zone: Option<String>,

    /// Listen here instead of on IP PORT, for example on 0.0.0.0:1234
    #[arg(long, value_name = "IP:PORT", help_heading = "One server")]
    #[arg(conflicts_with_all = ["servers", "base_port"])]
    pub(crate) listen: Option<String>,

    /// Accept only callers that have a credential from this file of secrets; see 'dkvs-server keygen'
    #[arg(long, value_name = "FILE", help_heading = "Security")]
    pub(crate) cluster_key: Option<PathBuf>,

    /// Encrypt the Redis and HTTP front ends with the certificate in this PEM file
    #[arg(long, value_name = "FILE", help_heading = "Security", requires = "tls_key")]
    pub(crate) tls_cert: Option<PathBuf>,

    /// The private key of the certificate, a PEM file
    #[arg(long, value_name = "FILE", help_heading = "Security", requires = "tls_cert")]
    pub(crate) tls_key: Option<PathBuf>,

    /// Let other machines reach front ends without encryption, because a proxy or a private network protects them
    #[arg(long, value_enum, value_name = "off", help_heading = "Security", conflicts_with = "tls_cert")]
    pub(crate) tls: Option<TlsChoice>,

    /// Let other machines reach servers and front ends without a cluster key. Anybody on the network can then read and
    /// write all data
    #[arg(long, help_heading = "Security")]
    pub(crate) insecure: bool,

    /// The directory for the data [default: ./dkvs-data/local for a local cluster, ./dkvs-data/IP-PORT for one server]
    #[arg(long, value_name = "DIR", help_heading = "Data", conflicts_with = "memory")]
    pub(crate) data_dir: Option<PathBuf>,

    /// Keep all data in memory only, and lose it when the server stops
    #[arg(long, help_heading = "Data")]
    pub(crate) memory: bool,

    /// When the server acknowledges a write [default: fsync]
    #[arg(long, value_enum, value_name = "LEVEL", help_heading = "Data")]
    pub(crate) durability: Option<DurabilityLevel>,

    /// Treat these keys as a cache: quorum, or the number of a Redis database; can be repeated
    #[arg(long, value_name = "CACHE", value_delimiter = ',', help_heading = "Data")]
    #[arg(value_parser = |text: &str| text.parse().map(CacheName))]
    pub(crate) evict_from: Vec<CacheName>,

    /// The budget of the caches on each server. Beyond it, the values nearest to their expiry are deleted. Values
    /// without a TTL stay
    #[arg(long, value_name = "BYTES", help_heading = "Data")]
    pub(crate) evict_above_bytes: Option<u64>,

    /// Copies of each key, unless a client chooses [default: 3, or the number of servers if fewer]
    #[arg(short, value_name = "N", help_heading = "Quorums")]
    pub(crate) n: Option<usize>,

    /// Copies that a read waits for, unless a client chooses [default: a majority of n]
    #[arg(short, value_name = "R", help_heading = "Quorums")]
    pub(crate) r: Option<usize>,

    /// Copies that a write waits for, unless a client chooses [default: a majority of n]
    #[arg(short, value_name = "W", help_heading = "Quorums")]
    pub(crate) w: Option<usize>,

    /// The datacenters in which N, R and W count, unless a client chooses: local, each or global [default: local]
    #[arg(long, value_name = "SCOPE", help_heading = "Quorums")]
    pub(crate) scope: Option<String>,

    /// Let Redis clients connect here; off for none [default: 127.0.0.1:6379 or the next free port for a local
    /// cluster, none for one server]
    #[arg(long, value_name = "IP:PORT", help_heading = "Front ends")]
    pub(crate) redis: Option<String>,

    /// Let the keys of database 100 that match this pattern, such as 'rate:*', be counters, hashes and sets that merge;
    /// can be repeated
    #[arg(long, value_name = "PATTERN", help_heading = "Front ends")]
    pub(crate) redis_merge_keys: Vec<String>,

    /// The name by which Sentinel clients ask for the master [default: mymaster]
    #[arg(long, value_name = "NAME", help_heading = "Front ends")]
    pub(crate) redis_master_name: Option<String>,

    /// The address that Sentinel clients are given for this server, as behind NAT [default: the one that they have
    /// connected to]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Front ends")]
    pub(crate) redis_announce: Option<String>,

    /// Let Redis clients delete all keys with FLUSHALL [default: yes for a local cluster, no for one server]
    #[arg(long, help_heading = "Front ends")]
    pub(crate) redis_flush: bool,

    /// Serve the live page, metrics and keys by HTTP here; off for none [default: 127.0.0.1:8080 or the next free port
    /// for a local cluster, none for one server]
    #[arg(long, value_name = "IP:PORT", help_heading = "Front ends")]
    pub(crate) http: Option<String>,

    /// Also serve HTTP under this name, for example that of a proxy; needs --cluster-key, and can be repeated
    /// [default: only IP addresses, localhost and the names of the ring's servers]
    #[arg(long = "http-host", value_name = "NAME", help_heading = "Front ends")]
    pub(crate) http_hosts: Vec<String>,

    /// Level of log messages on stderr: off, error, warn, info, debug, trace, or TARGET=LEVEL,... [default:
    /// DKVS_LOG or RUST_LOG if set, else warn]
    #[arg(long, value_name = "LEVEL", help_heading = "Running")]
    pub(crate) log: Option<String>,

    /// Format of log messages [default: human]
    #[arg(long, value_enum, value_name = "FORMAT", help_heading = "Running")]
    pub(crate) log_format: Option<LogFormat>,
}

impl Flags {
    /// Replaces the settings for which a flag is given.
    pub(crate) fn override_in(&self, config: &mut Config) {
        fn set<T: Clone>(setting: &mut T, flag: Option<&T>) {
            if let Some(value) = flag {
                setting.clone_from(value);
            }
        }
        fn set_option<T: Clone>(setting: &mut Option<T>, flag: Option<&T>) {
            *setting = flag.cloned().or(setting.take());
        }
        set_option(&mut config.listen, self.listen.as_ref());
        set_option(&mut config.ring_file, self.ring.as_ref());
        set_option(&mut config.data_dir, self.data_dir.as_ref());
        set_option(&mut config.cluster_key, self.cluster_key.as_ref());
        set_option(&mut config.tls_cert, self.tls_cert.as_ref());
        set_option(&mut config.tls_key, self.tls_key.as_ref());
        set_option(&mut config.tls, self.tls.as_ref());
        set_option(&mut config.redis, self.redis.as_ref());
        set(&mut config.redis_master_name, self.redis_master_name.as_ref());
        set_option(&mut config.redis_announce, self.redis_announce.as_ref());
        set_option(&mut config.http, self.http.as_ref());
        set(&mut config.http_hosts, Some(&self.http_hosts).filter(|names| !names.is_empty()));
        set(
            &mut config.redis_merge_keys,
            Some(&self.redis_merge_keys).filter(|patterns| !patterns.is_empty()),
        );
        set(&mut config.evict_from, Some(&self.evict_from).filter(|caches| !caches.is_empty()));
        set(&mut config.evict_above_bytes, self.evict_above_bytes.as_ref());
        set(&mut config.durability, self.durability.as_ref());
        set_option(&mut config.n, self.n.as_ref());
        set_option(&mut config.r, self.r.as_ref());
        set_option(&mut config.w, self.w.as_ref());
        set(&mut config.scope, self.scope.as_ref());
        set_option(&mut config.zone, self.zone.as_ref());
        set(&mut config.log_format, self.log_format.as_ref());
        // `log` is left to `logging`, because RUST_LOG ranks between the flag and the file.
        config.insecure |= self.insecure;
        if self.redis_flush {
            config.redis_flush = Some(true);
        }
        config.memory = self.memory || (config.memory && self.data_dir.is_none());
    }
}

/// What the command line asks for.
#[derive(Debug, PartialEq)]
pub(crate) enum Plan {
    /// Run a cluster in this process.
    Local(LocalPlan),
    Single(SinglePlan),
    Command(Command),
}

#[derive(Debug, PartialEq)]
pub(crate) struct LocalPlan {
    /// The number of servers in all datacenters together.
    pub(crate) servers: u16,
    pub(crate) has_datacenters: bool,
    /// The first port; 0 for any free ones.
    pub(crate) base_port: u16,
}

#[derive(Debug, PartialEq)]
pub(crate) struct SinglePlan {
    /// `None` if the configuration file names the server.
    pub(crate) name: Option<ServerName>,
    /// Initial keys and values.
    pub(crate) pairs: Vec<(Bytes, Bytes)>,
    /// Seed servers of the cluster to join.
    pub(crate) join: Option<String>,
}

impl Args {
    /// Validates what clap cannot.
    pub(crate) fn into_plan(mut self) -> Result<(Flags, Plan), clap::Error> {
        if let Some(command) = self.command {
            return Ok((self.flags, Plan::Command(command)));
        }
        let pairs = pairs(self.pairs)?;
        let name = match (&self.ip, &self.port) {
            (Some(ip), Some(port)) => {
                let name = ServerName::from_fields(ip, port);
                Some(name.map_err(|error| usage(ErrorKind::ValueValidation, error.to_string()))?)
            }
            _ => None,
        };
        let wants_local = self.servers.is_some() || self.base_port.is_some() || self.datacenters;
        if name.is_some()
            || self.flags.config.is_some()
            || (!wants_local && environment::describes_one_server())
        {
            self.flags.config = self.flags.config.or_else(environment::config_file);
            return Ok((self.flags, Plan::Single(SinglePlan { name, pairs, join: self.join })));
        }
        let needs_a_server = [
            ("DKVS_CONFIG", environment::config_file().is_some()),
            ("--ring", self.flags.ring.is_some()),
            ("--listen", self.flags.listen.is_some()),
            ("--insecure", self.flags.insecure),
            ("--join", self.join.is_some()),
            ("--zone", self.flags.zone.is_some()),
        ];
        if let Some((flag, _)) = needs_a_server.iter().find(|(_, given)| *given) {
            let message = format!("{flag} is for one server: say which with IP PORT, or with --config FILE");
            return Err(usage(ErrorKind::MissingRequiredArgument, message));
        }
        let servers = self.servers.unwrap_or(SERVERS_DEFAULT) * if self.datacenters { 2 } else { 1 };
        let base_port = self.base_port.unwrap_or(BASE_PORT_DEFAULT);
        if base_port.checked_add(servers - 1).is_none() {
            let message = format!(
                "--base-port {base_port} leaves no room for {servers} servers below port 65536; \
                 it may be at most {}",
                u16::MAX - (servers - 1)
            );
            return Err(usage(ErrorKind::ValueValidation, message));
        }
        Ok((self.flags, Plan::Local(LocalPlan { servers, has_datacenters: self.datacenters, base_port })))
    }
}

fn pairs(arguments: Vec<OsString>) -> Result<Vec<(Bytes, Bytes)>, clap::Error> {
    // On Unix an argument may hold any bytes. Elsewhere it is text, in UTF-8.
    let mut arguments = arguments.into_iter().map(|argument| Bytes::from(argument.into_encoded_bytes()));
    let mut pairs = Vec::new();
    while let Some(key) = arguments.next() {
        let shown = excerpt(&key);
        if !(1..=KEY_LEN_MAX).contains(&key.len()) {
            let message =
                format!("key {shown} has {} bytes; allowed are 1 to {KEY_LEN_MAX} bytes", key.len());
            return Err(usage(ErrorKind::ValueValidation, message));
        }
        let value = arguments.next().ok_or_else(|| {
            let message = format!("key {shown} has no value: after IP PORT come pairs, KEY VALUE ...");
            usage(ErrorKind::WrongNumberOfValues, message)
        })?;
        pairs.push((key, value));
    }
    Ok(pairs)
}

/// Quotes the start of a key for an error message.
pub(crate) fn excerpt(key: &[u8]) -> String {
    const SHOWN_MAX: usize = 40;
    let text = String::from_utf8_lossy(key);
    let start: String = text.chars().take(SHOWN_MAX).collect();
    let more = if start.len() < text.len() { "..." } else { "" };
    format!("{start:?}{more}")
}

fn usage(kind: ErrorKind, message: String) -> clap::Error {
    Args::command().error(kind, crate::printable::one_line(&message))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(arguments: &[&str]) -> Result<Plan, String> {
        let args = Args::try_parse_from([&["dkvs-server"], arguments].concat());
        args.and_then(Args::into_plan).map(|(_, plan)| plan).map_err(|error| error.to_string())
    }

    #[test]
    fn the_command_line_is_well_formed() {
        Args::command().debug_assert();
    }

    #[test]
    fn no_arguments_are_three_local_servers() {
        let local =
            |servers, base_port| Ok(Plan::Local(LocalPlan { has_datacenters: false, servers, base_port }));
        assert_eq!(plan(&[]), local(3, 1234));
        assert_eq!(plan(&["--servers", "5", "--base-port", "7000", "--memory"]), local(5, 7000));
        assert_eq!(plan(&["--base-port", "65533"]), local(3, 65533));
    }

    #[test]
    fn an_address_is_one_server_with_its_pairs() {
        let pair = |key: &'static str, value: &'static str| (key.into(), value.into());
        let single = |pairs| {
            let name = Some(ServerName::new("127.0.0.1", 1234).unwrap());
            Ok(Plan::Single(SinglePlan { name, pairs, join: None }))
        };
        assert_eq!(plan(&["127.0.0.1", "1234"]), single(vec![]));
        assert_eq!(
            plan(&["127.0.0.1", "1234", "a", "", "b", "2"]),
            single(vec![pair("a", ""), pair("b", "2")])
        );
        assert_eq!(plan(&["127.0.0.1", "1234", "a", "1", "-n", "1"]), single(vec![pair("a", "1")]));
        assert_eq!(plan(&["127.0.0.1", "1234", "--", "-n", "1"]), single(vec![pair("-n", "1")]));
        assert_eq!(
            plan(&["--config", "x"]),
            Ok(Plan::Single(SinglePlan { name: None, pairs: vec![], join: None }))
        );
    }

    #[test]
    fn a_wrong_command_line_is_told_what_is_wrong() {
        let long = "k".repeat(KEY_LEN_MAX + 1);
        let table: &[(&[&str], &str)] = &[
            (&["127.0.0.1"], "<PORT>"),
            (&["127.0.0.1", "1234", "a"], "key \"a\" has no value"),
            (&["127.0.0.1", "1234", "", "1"], "key \"\" has 0 bytes; allowed are 1 to 32768"),
            (&["127.0.0.1", "1234", &long, "1"], "\"... has 32769 bytes; allowed are 1 to 32768"),
            (&["300.0.0.1", "1234"], "IP is \"300.0.0.1\""),
            (&["127.0.0.1", "70000"], "PORT is \"70000\"; allowed are whole numbers from 1 to 65535"),
            (&["127.0.0.1", "0"], "PORT is \"0\""),
            (&["--servers", "0"], "0 is not in 1..=64"),
            (&["--servers", "65"], "65 is not in 1..=64"),
            (&["--base-port", "65534"], "may be at most 65533"),
            (&["--memory", "--data-dir", "x"], "cannot be used with"),
            (&["--servers", "3", "127.0.0.1", "1234"], "cannot be used with"),
            (&["--servers", "3", "--config", "x"], "cannot be used with"),
            (&["--ring", "x"], "--ring is for one server: say which with IP PORT"),
            (&["--listen", "0.0.0.0:1"], "--listen is for one server"),
            (&["--insecure"], "--insecure is for one server"),
            (&["--durability", "fsnyc"], "[possible values: fsync, interval, memory]"),
            (&["--log-format", "xml"], "[possible values: human, json]"),
        ];
        for (arguments, expected) in table {
            let error = plan(arguments).unwrap_err();
            assert!(error.contains(expected), "{arguments:?} gave {error}");
        }
    }

    #[test]
    fn flags_override_the_file_and_nothing_else_does() {
        let read = Config {
            listen: Some("127.0.0.1:1".into()),
            memory: true,
            n: Some(5),
            r: Some(4),
            insecure: true,
            ..Config::default()
        };
        let overridden = |arguments: &[&str]| {
            let mut config = read.clone();
            let arguments = [&["dkvs-server", "127.0.0.1", "1234"], arguments].concat();
            Args::parse_from(arguments).into_plan().unwrap().0.override_in(&mut config);
            config
        };
        assert_eq!(overridden(&[]), read);
        let expected = Config { n: Some(3), w: Some(2), ..read.clone() };
        assert_eq!(overridden(&["-n", "3", "-w", "2"]), expected);
        let expected = Config { memory: false, data_dir: Some("d".into()), ..read.clone() };
        assert_eq!(overridden(&["--data-dir", "d"]), expected);
        let expected = Config {
            listen: Some("127.0.0.1:2".into()),
            ring_file: Some("r".into()),
            durability: DurabilityLevel::Interval,
            log_format: LogFormat::Json,
            ..read.clone()
        };
        let arguments = "--listen 127.0.0.1:2 --ring r --durability interval --log-format json";
        assert_eq!(overridden(&arguments.split(' ').collect::<Vec<_>>()), expected);
    }

    #[test]
    fn keys_and_values_may_be_any_bytes() {
        use std::os::unix::ffi::OsStringExt;
        let read = pairs(vec![OsString::from_vec(vec![0xFF, 1]), OsString::from_vec(vec![0xC0])]).unwrap();
        assert_eq!(read, [(Bytes::from_static(&[0xFF, 1]), Bytes::from_static(&[0xC0]))]);
    }
}
