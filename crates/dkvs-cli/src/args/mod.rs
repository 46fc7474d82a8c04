//! The command line: `dkvs-client [OPTIONS] OP [OPTIONS] -- ARGS`.
//!
//! Common options are clap's global arguments, so they may come before or after OP. Keys and values may hold any bytes,
//! and are never converted to text.

pub(crate) mod bench;

pub(crate) mod cluster;

mod data;

pub(crate) mod item;
pub(crate) mod merging;

pub(crate) mod register;

pub(crate) mod wait;

pub(crate) mod bulk;

pub(crate) mod backup;

mod numbers;

mod help;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::builder::{OsStringValueParser, PossibleValuesParser, TypedValueParser, ValueHint};
use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Command, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use dkvs::{Durability, Quorum, Scope};
use dkvs_bulk::terminal::one_line;
use dkvs_core::numbering;

use self::bench::BenchOp;
use self::bulk::BulkOp;
use self::cluster::ClusterOp;
pub(crate) use self::data::DataOp;
use self::help::AFTER_HELP;
use self::item::{ItemCommand, ItemOp};
use self::merging::MergingOp;
use self::numbers::{count, timeout};
use self::register::RegisterOp;
use self::wait::{LockOp, WatchOp};
use crate::failure::Failure;
use crate::passwords::without_password;

/// The client of DKVS, a leaderless, replicated, durable key-value store
#[derive(Debug, Parser)]
#[command(name = "dkvs-client", version = dkvs_metrics::build_info::description(), after_help = AFTER_HELP)]
#[command(
    subcommand_value_name = "OP",
    subcommand_help_heading = "Operations",
    override_usage = "dkvs-client [OPTIONS] OP [--] [ARGS]",
    arg_required_else_help = true,
    args_override_self = true
)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) op: Op,
    /// The name of the operation, as users type it.
    #[arg(skip)]
    pub(crate) op_name: String,
}

/// Options of all operations. Help lists them after the operation's own options.
#[derive(Clone, Debug, clap::Args)]
#[command(next_display_order = 100)]
pub(crate) struct Common {
    /// Read the list of servers from this file, one line IP PORT COUNT for each
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub(crate) servers: Option<OsString>,

    /// Ask these servers for the list of servers; one answer is enough
    #[arg(long, global = true, value_name = "HOST:PORT,...")]
    pub(crate) connect: Option<OsString>,

    /// Read the credential from this file. With the cluster's key in it, the role is admin
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub(crate) credential_file: Option<std::path::PathBuf>,

    /// Longest time for each read or write: 500ms, 1s, 2m, or seconds without a unit. The default grows for far servers
    #[arg(long, global = true, value_name = "D", default_value = "1s", value_parser = timeout)]
    #[arg(allow_hyphen_values = true)]
    pub(crate) timeout: Duration,

    /// Servers that keep a copy of the key [default: the cluster's N, usually 3]
    #[arg(short, global = true, value_name = "N", value_parser = count::<usize>, allow_negative_numbers = true)]
    pub(crate) n: Option<usize>,

    /// Servers that must have a write before it succeeds [default: the cluster's W, usually a majority of N]
    #[arg(short, global = true, value_name = "W", value_parser = count::<usize>, allow_negative_numbers = true)]
    pub(crate) w: Option<usize>,

    /// Servers that must agree on a read [default: the cluster's R, usually a majority of N]
    #[arg(short, global = true, value_name = "R", value_parser = count::<usize>, allow_negative_numbers = true)]
    pub(crate) r: Option<usize>,

    /// The datacenters in which N, R and W count: this client's, each of them, or all together [default: the
    /// cluster's, usually local; each for backup and restore]
    #[arg(long, global = true, value_name = "SCOPE", value_parser = scope())]
    pub(crate) scope: Option<Scope>,

    /// The datacenter that this client is in [default: the nearest]
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) datacenter: Option<String>,

    /// Let other servers stand in for owners that are down; a read may then miss the latest write
    #[arg(long, global = true)]
    pub(crate) sloppy: bool,

    /// Let no other servers stand in, even if the cluster's configuration allows it
    #[arg(long, global = true)]
    pub(crate) strict: bool,

    /// When servers acknowledge the write; it can only be safer than their own setting
    #[arg(long, global = true, value_enum, value_name = "LEVEL")]
    pub(crate) durability: Option<DurabilityLevel>,

    /// Print only the bytes of the value, without OK, FAIL, newline or escapes
    #[arg(long, global = true)]
    pub(crate) raw: bool,

    /// Print a JSON object
    #[arg(long, global = true)]
    pub(crate) json: bool,

    /// Show the list of servers, the servers that answered, and the context, on stderr
    #[arg(short, long, global = true)]
    pub(crate) verbose: bool,

    /// The most bytes of long answers to receive at a time, if the operation wants fewer than the library's default.
    #[arg(skip)]
    pub(crate) answers_len_max: Option<usize>,
}

/// The durability levels of a write.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum DurabilityLevel {
    /// When it is on disk
    Fsync,
    /// Shortly before it is on disk
    Interval,
    /// As the servers are configured
    Memory,
}

impl From<DurabilityLevel> for Durability {
    fn from(level: DurabilityLevel) -> Self {
        match level {
            DurabilityLevel::Fsync => Self::Fsync,
            DurabilityLevel::Interval => Self::Interval,
            DurabilityLevel::Memory => Self::Memory,
        }
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Op {
    #[command(flatten)]
    Data(DataOp),
    /// Write and read items, which a partition key keeps in order
    Item(ItemOp),
    #[command(flatten)]
    Merging(MergingOp),
    /// Print each new state of a key, or run a command for it
    Watch(WatchOp),
    /// Run a program under a lock
    Lock(LockOp),
    /// Read and change an atomic key: count, or compare and set
    Register(RegisterOp),
    #[command(flatten)]
    Bulk(BulkOp),
    #[command(flatten)]
    Inspect(InspectOp),
    /// Show or change the servers, while clients read and write
    Cluster(ClusterOp),
    /// Measure throughput and latencies under load
    Bench(BenchOp),
    #[command(flatten)]
    Manual(ManualOp),
}

/// Operations on servers.
#[derive(Debug, Subcommand)]
pub(crate) enum InspectOp {
    /// Show the ring, and all keys and values of each server
    DumpRing,
    /// Show the nodes of the ring, or the servers of a key, owners first
    ///
    /// With --servers FILE it asks no server, and shows the ring of that file.
    Ring {
        /// The key; without it, all nodes of the ring are shown
        #[arg(value_parser = bytes())]
        key: Option<Bytes>,
    },
    /// Show the health of each server; exit status 3 for a problem
    ///
    /// EQUAL is the time since anti-entropy last found the server's copies equal to those of all its peers. VOTES
    /// says whether it takes part in the commands on registers.
    Status {
        /// First wait until all servers are healthy and have all their keys, for at most TIME [default: 10m]
        #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "10m")]
        #[arg(value_parser = numbers::run_time)]
        wait: Option<Duration>,
    },
    /// Watch all servers, once a second, until q
    ///
    /// KEYS and BYTES leave out registers and bundles. HINTS are writes that a server keeps for others. EQUAL is the
    /// time since anti-entropy last found its copies equal to theirs, DIFFERING the partitions that are not, and COPIED
    /// the records that it has repaired. TICK is the longest iteration of its event loop, during which requests wait.
    ///
    /// Below the servers are the slowest Redis commands of the last two minutes, and the busiest keys of the last
    /// seconds. With --json, it prints these two lists once.
    Top,
    /// List the largest collections and bundles, or what fills a bundle
    ///
    /// FULL is the share of their limit: 1 GiB, or 32 GiB for a bundle. Servers keep an index, so this scans nothing.
    ///
    /// With --db, it reads all keys of that bundle, and lists the largest keys and prefixes. BYTES is the space that
    /// they take there, SHARE their part of the bundle, and VALUE the size of a key's value alone.
    Largest {
        /// List the keys and prefixes that fill this Redis database, 0 to 31
        #[arg(long, value_name = "DB", value_parser = numbering::parse, allow_negative_numbers = true)]
        db: Option<u8>,
        /// How many to list, up to 100
        #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..=100))]
        limit: u8,
    },
    /// Tell what a key is, and compare its copies on all servers
    ///
    /// It shows versions, times and sizes, but not the values. Then stderr names each key that has this name, of any
    /// kind and in any database, and the command that reads it.
    Explain {
        /// The key to look at
        #[arg(value_parser = bytes())]
        key: Bytes,
        /// Look at the key in this Redis database: each acceptor's promise, ballot and version. In a bundle, any key
        /// shows its one register. The registers of the namespace 1 are in 101
        #[arg(long, value_name = "DB", value_parser = numbering::parse, allow_negative_numbers = true)]
        db: Option<u8>,
    },
}

/// Files for an installation.
#[derive(Debug, Subcommand)]
pub(crate) enum ManualOp {
    /// Print completions for a shell
    ///
    /// For example: source <(dkvs-client completions bash)
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Print the manual, or write all its pages to a directory
    Man {
        /// The directory, for example /usr/local/share/man/man1
        #[arg(value_name = "DIR", value_hint = ValueHint::DirPath)]
        directory: Option<PathBuf>,
    },
}

/// The command line. The help of an operation leaves out common options that have no effect on it.
pub(crate) fn command() -> Command {
    let command = help::with_layout(Args::command());
    let common: Vec<Arg> = command.get_arguments().filter(|option| option.is_global_set()).cloned().collect();
    command.mut_subcommands(|op| {
        let name = op.get_name().to_owned();
        let hidden = common.iter().filter(|option| !has_effect(&name, option.get_id().as_str()));
        op.args(hidden.map(|option| option.clone().hide(true)))
    })
}

/// Whether an operation uses the common option with this id.
fn has_effect(op: &str, option: &str) -> bool {
    let is_among = |options: &[&str]| options.contains(&option);
    let is_about_quorums =
        is_among(&["n", "r", "w", "durability", "sloppy", "strict", "scope", "datacenter"]);
    match op {
        "put" | "delete" => option != "r",
        "get" | "find" => !is_among(&["w", "durability"]),
        "register" => !is_about_quorums,
        "lock" => is_among(&["servers", "connect", "credential_file", "timeout"]),
        "keys" | "watch" => !is_among(&["w", "durability", "sloppy", "strict"]),
        "export" | "backup" => !is_among(&["w", "durability", "sloppy", "strict", "raw"]),
        "restore" => !is_among(&["sloppy", "strict", "raw"]),
        "import" | "bench" => option != "raw",
        "ring" | "explain" => option == "n" || !is_about_quorums && option != "raw",
        "dump-ring" | "status" | "cluster" => !is_about_quorums && option != "raw",
        "top" => is_among(&["json", "servers", "connect", "credential_file", "timeout"]),
        "verify" => is_among(&["credential_file", "json"]),
        "completions" | "man" => option == "credential_file",
        _ => true,
    }
}

/// Whether an argument is a key of the cluster.
pub(crate) fn is_key(argument: &Arg) -> bool {
    ["key", "keys", "dest", "haystack", "needle", "prefix"].contains(&argument.get_id().as_str())
}

/// The option with this name, if a value follows it as the next word.
pub(crate) fn taking_value<'a>(command: &'a Command, word: &str) -> Option<&'a Arg> {
    let takes_value = |option: &&Arg| option.get_action().takes_values();
    command.get_opts().filter(takes_value).find(|option| {
        let is_long = option.get_long().is_some_and(|long| word.strip_prefix("--") == Some(long));
        is_long || option.get_short().is_some_and(|short| word.strip_prefix('-') == Some(&short.to_string()))
    })
}

impl Common {
    /// Whether a sloppy quorum is allowed; `None` if the cluster decides.
    pub(crate) fn sloppy(&self) -> Option<bool> {
        match (self.sloppy, self.strict) {
            (false, false) => None,
            (sloppy, _) => Some(sloppy),
        }
    }
}

impl Args {
    /// Reads a command line. The first word is the name of the program.
    pub(crate) fn read(words: impl IntoIterator<Item = OsString>) -> Result<Self, clap::Error> {
        let words = cluster::split_names(words, &command());
        let mut matches =
            command().try_get_matches_from(words).map_err(escape_arguments).map_err(explain_db)?;
        let op_name = matches.subcommand_name().unwrap_or_default().to_owned();
        let args = Self::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command()))?;
        Ok(Self { op_name, ..args })
    }

    /// Makes the checks that clap cannot make and that need no ring.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        let usage = |text: String| Err(Failure::Usage(text));
        let Common { raw, json, n, r, w, sloppy, strict, .. } = self.common;
        if raw && json {
            return usage("--raw and --json cannot be used together".into());
        }
        if sloppy && strict {
            return usage("--sloppy and --strict cannot be used together".into());
        }
        let has_raw = matches!(
            &self.op,
            Op::Data(_)
                | Op::Item(_)
                | Op::Merging(_)
                | Op::Register(_)
                | Op::Watch(_)
                | Op::Bulk(BulkOp::Keys(_))
        );
        if raw && !has_raw {
            return usage(format!("--raw does not apply to {}", self.op_name));
        }
        let shows_siblings = matches!(
            &self.op,
            Op::Data(DataOp::Get { siblings: true, .. })
                | Op::Item(ItemOp { command: ItemCommand::Get { siblings: true, .. } })
        );
        if raw && shows_siblings {
            return usage(
                "--raw shows one value, and --siblings several: use --json to tell them apart".into(),
            );
        }
        if let Some(n) = n {
            Quorum::new(n, r.unwrap_or(1), w.unwrap_or(1)).map_err(dkvs::Error::from)?;
        }
        match &self.op {
            Op::Data(op) => op.keys().into_iter().try_for_each(|key| Ok(dkvs::check_key(key)?)),
            Op::Inspect(InspectOp::Ring { key: Some(key) } | InspectOp::Explain { key, db: None }) => {
                Ok(dkvs::check_key(key)?)
            }
            Op::Inspect(InspectOp::Explain { key, db: Some(_) }) => Ok(register::check_key(key)?),
            Op::Register(op) => Ok(register::check_key(op.command.key())?),
            Op::Watch(WatchOp { key, db: None, .. }) => Ok(dkvs::check_key(key)?),
            Op::Watch(WatchOp { key, .. }) | Op::Lock(LockOp { key, .. }) => Ok(register::check_key(key)?),
            Op::Bench(op) => op.check(),
            Op::Cluster(op) => op.check(),
            Op::Bulk(op) => op.check(),
            Op::Inspect(
                InspectOp::Ring { key: None }
                | InspectOp::DumpRing
                | InspectOp::Largest { .. }
                | InspectOp::Status { .. }
                | InspectOp::Top,
            )
            | Op::Item(_)
            | Op::Merging(_)
            | Op::Manual(_) => Ok(()),
        }
    }
}

impl Op {
    /// Whether the operation handles Ctrl-C itself, to report or to clean up.
    pub(crate) fn ends_itself(&self) -> bool {
        matches!(
            self,
            Self::Bench(_)
                | Self::Bulk(
                    BulkOp::Export(_) | BulkOp::Import(_) | BulkOp::Backup { .. } | BulkOp::Restore(_)
                )
                | Self::Inspect(InspectOp::Top)
        )
    }
}

fn scope() -> impl TypedValueParser<Value = Scope> {
    PossibleValuesParser::new(Scope::ALL.map(Scope::name)).try_map(|name| name.parse::<Scope>())
}

fn bytes() -> impl TypedValueParser<Value = Bytes> {
    OsStringValueParser::new().map(|text: OsString| Bytes::from(text.into_vec()))
}

/// Escapes the arguments that an error of clap quotes, and hides the password of a URL.
fn escape_arguments(mut error: clap::Error) -> clap::Error {
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidValue, ContextKind::InvalidSubcommand] {
        let Some(ContextValue::String(argument)) = error.get(kind) else { continue };
        let shown = one_line(&without_password(argument));
        if shown != *argument {
            error.insert(kind, ContextValue::String(shown));
            // A tip would repeat the argument.
            error.remove(ContextKind::Suggested);
        }
    }
    error
}

/// Gives tips for a `--db` that the operation lacks. Clap would suggest `--durability` instead.
fn explain_db(mut error: clap::Error) -> clap::Error {
    if matches!(error.get(ContextKind::InvalidArg), Some(ContextValue::String(argument)) if argument == "--db")
    {
        let tips = [
            "for a string in the Redis database N: redis-cli -n N GET KEY",
            "for a register in the namespace N: dkvs-client register get --db N KEY",
            "to find any key, and the command that reads it: dkvs-client explain KEY",
        ];
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::Usage);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips.map(Into::into).into()));
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Args, String> {
        let args = Args::read(format!("dkvs-client {line}").split_ascii_whitespace().map(OsString::from));
        args.map_err(|error| error.to_string()).and_then(|args| match args.check() {
            Ok(()) => Ok(args),
            Err(failure) => Err(failure.to_string()),
        })
    }

    #[test]
    fn a_refused_url_is_shown_without_its_password() {
        for line in ["import redis://:s3@cret@host/x", "import file redis://me:s3cret@host/x"] {
            let error = parse(line).err().unwrap();
            assert!(error.contains("redis://***@host/x") && !error.contains("cret"), "{error}");
        }
        for url in
            ["redis://host/x?password=s3@cret", "redis://:pw@host/x?password=s3cret", "redis://:s3@cret?x@h"]
        {
            let error = parse(&format!("import file {url}")).err().unwrap();
            assert!(error.contains("redis://***") && !error.contains("cret"), "{error}");
        }
    }

    #[test]
    fn the_command_is_well_formed() {
        command().debug_assert();
    }

    #[test]
    fn help_shows_the_options_that_an_operation_uses() {
        for (op, shown, hidden) in [
            ("get", "-r <R>", "-w <W>"),
            ("put", "-w <W>", "-r <R>"),
            ("register set", "--db <NAMESPACE>", "-w <W>"),
            ("cluster abort", "--connect", "--sloppy"),
            ("man", "--help", "--connect"),
        ] {
            let help = parse(&format!("{op} --help")).unwrap_err();
            assert!(help.contains(shown) && !help.contains(hidden), "{op}: {help}");
        }
        assert_eq!(parse("cluster status -n 3 --json").unwrap().common.n, Some(3), "hidden, but allowed");
    }

    #[test]
    fn options_stand_before_and_after_the_operation() {
        for line in [
            "-n 4 -w 3 -r 2 --timeout 2s --json put k v",
            "put -n 4 -w 3 -r 2 --timeout 2s --json -- k v",
            "put k v -n 4 -w 3 -r 2 --timeout 2s --json",
            "-n4 -w3 put --json -r2 k --timeout=2 v",
        ] {
            let args = parse(line).expect(line);
            let common = &args.common;
            assert_eq!((common.n, common.w, common.r), (Some(4), Some(3), Some(2)), "{line}");
            assert_eq!((common.timeout, common.json), (Duration::from_secs(2), true), "{line}");
            assert_eq!(args.op_name, "put");
        }
    }

    #[test]
    fn an_option_given_again_replaces_the_first() {
        for line in ["-n 2 -n 3 get k", "-n 2 get k -n 3", "get -n 2 k -n 3"] {
            assert_eq!(parse(line).expect(line).common.n, Some(3), "{line}");
        }
    }

    #[test]
    fn neither_sloppy_nor_strict_leaves_it_to_the_cluster() {
        for (line, expected) in [
            ("put k v", None),
            ("put --sloppy k v", Some(true)),
            ("--sloppy get k", Some(true)),
            ("delete k --strict", Some(false)),
        ] {
            assert_eq!(parse(line).expect(line).common.sloppy(), expected, "{line}");
        }
    }

    #[test]
    fn arguments_that_start_with_a_dash_stand_after_two_dashes() {
        let args = parse("get -- -n").unwrap();
        assert!(matches!(args.op, Op::Data(DataOp::Get { key, .. }) if key == "-n"));
        let args = parse("cat -v -- -a - --json -r").unwrap();
        assert!(matches!(args.op, Op::Data(DataOp::Cat { keys }) if keys == ["-a", "-", "--json", "-r"]));
        assert!(args.common.verbose && !args.common.json);
    }

    #[test]
    fn negative_positions_need_no_dashes() {
        for line in ["substr k -3 2 d", "substr -- k -3 2 d"] {
            let args = parse(line).expect(line);
            assert!(matches!(args.op, Op::Data(DataOp::Substr { pos: -3, len: 2, .. })), "{line}");
        }
    }

    #[test]
    fn only_a_put_has_a_time_to_live() {
        let args = parse("put --ttl 5m k v").unwrap();
        let expected = Some(Duration::from_secs(300));
        assert!(matches!(args.op, Op::Data(DataOp::Put { ttl, .. }) if ttl == expected));
        assert!(parse("delete --ttl 5m k").is_err());
    }

    #[test]
    fn usage_errors_name_what_is_wrong() {
        for (line, part) in [
            ("", "Usage:"),
            ("frobnicate", "unrecognized subcommand 'frobnicate'"),
            ("put k", "<VALUE>"),
            ("put k v w", "unexpected argument 'w'"),
            ("get", "<KEY>"),
            ("get -k", "unexpected argument '-k'"),
            ("cat a", "2 values required"),
            ("substr k x 1 d", "invalid value 'x' for '<POS>'"),
            ("substr k 0 -1 d", "invalid value '-1' for '<LEN>': it must be a whole number, at least 0"),
            ("find a", "<NEEDLE>"),
            ("dump-ring x", "unexpected argument 'x'"),
            ("-n 0 get k", "invalid value '0' for '-n <N>': it must be a whole number, at least 1"),
            ("-w -1 get k", "invalid value '-1' for '-w <W>'"),
            ("-r many get k", "invalid value 'many' for '-r <R>'"),
            ("-n 2 -r 3 get k", "r is 3; it must be at most 2, the number of copies (n)"),
            ("put k v -n 2 -w 3", "w is 3; it must be at most 2, the number of copies (n)"),
            ("--timeout 0 get k", "invalid value '0' for '--timeout <D>': it must be a number with a unit"),
            ("--timeout -1s get k", "invalid value '-1s' for '--timeout <D>'"),
            ("put k v --context xyz", "a context is an even number of hexadecimal digits"),
            ("--raw get k --json", "--raw and --json cannot be used together"),
            ("--sloppy get k --strict", "--sloppy and --strict cannot be used together"),
            ("--raw status", "--raw does not apply to status"),
            ("get --raw --siblings k", "--raw shows one value"),
            ("item put p s", "<VALUE>"),
            ("item range p --cursor x", "a cursor is an even number of hexadecimal digits"),
            ("item delete-range p", "--all"),
            ("item delete-range p --all --below 7", "cannot be used with"),
            ("register", "Usage:"),
            ("register get --db 32 k", "the namespace of a register is from 0 to 15"),
            ("register get --db 101 k", "give the namespace 1"),
            ("lock --db 116 k -- true", "give the namespace 0"),
            ("keys --db 32", "from 100 to 116"),
            ("register get --db 16 k", "try redis-cli -n 16"),
            ("keys --db -1", "a database is a number from 0 to 31"),
            ("keys --db 1 --partitions", "cannot be used with"),
            ("keys --long --count", "cannot be used with"),
            ("register add k 1.5", "invalid value '1.5' for '[AMOUNT]'"),
            ("register set --if-absent --if-version 7 k v", "cannot be used with"),
            ("register delete --if-version x k", "as 'register get --with-version' prints it"),
            ("register delete --id x k", "invalid value 'x' for '--id <HEX>'"),
            ("import --yes all.jsonl", "use 'dkvs-client restore'"),
            ("import --db 1 all.jsonl", "--db applies only to an import from Redis"),
            ("import --follow all.jsonl", "apply only to an import from Redis"),
            ("export --yes all.jsonl", "apply only to an export to Redis"),
            ("export --resume redis://h", "apply only to an export to a file"),
            ("import --check all.jsonl", "--check needs the URL of a Redis"),
            ("import --cacert ca.pem redis://h", "begins with rediss://"),
            ("cluster recover --yes", "--lost <IP> <PORT>"),
            ("cluster recover --registers --lost 10.0.0.4 4000", "cannot be used with"),
            ("cluster", "Usage:"),
            ("cluster add 10.0.0.4", "<PORT>"),
            ("cluster add 10.0.0.4 x", "PORT is \"x\"; allowed are whole numbers from 1 to 65535"),
            ("cluster add 10.0.0.4 4000 --nodes 0", "it must be a whole number, at least 1"),
            ("cluster replace 10.0.0.4 4000 10.0.0.5 0", "PORT is \"0\""),
            ("cluster zone 10.0.0.4 4000 a/b/c", "it must have 1 to 32 letters"),
            ("cluster status --dry-run", "--dry-run does not apply to status"),
        ] {
            let error = parse(line).map(|args| args.op_name).expect_err(line);
            assert!(error.contains(part), "{line}: {error}");
        }
    }

    #[test]
    fn keys_have_limits() {
        let check = |key: &str| {
            let args = Args::try_parse_from(["dkvs-client", "cat", "a", key]).unwrap();
            args.check().map_err(|failure| failure.to_string())
        };
        assert_eq!(check(""), Err("the key is empty; it must have at least 1 byte".into()));
        assert_eq!(check(&"k".repeat(32_768)), Ok(()));
        assert_eq!(
            check(&"k".repeat(32_769)),
            Err("the key has 32769 bytes; at most 32768 are allowed".into())
        );
    }
}
