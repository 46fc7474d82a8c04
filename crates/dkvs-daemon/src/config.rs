//! The configuration file.
//!
//! The file is flat, and each key ends in its unit. `configs/dkvs.toml` documents every key, and a test keeps it in
//! sync with [`Config`]. Unknown keys are errors, so that a typo cannot go unnoticed.
//!
//! [`crate::settings`] checks the ranges, whether a value comes from the file, a variable, a flag or a default.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use clap::ValueEnum;
use dkvs_cluster::SiblingLimits;
use dkvs_core::eviction::{Cache, CacheError};
use dkvs_core::limits::VALUE_LEN_MAX_DEFAULT;
use dkvs_core::quorum::scope::Scope;
use dkvs_core::text;
use dkvs_net::EndpointConfig;
use dkvs_storage::{DiskConfig, Durability};
use serde::Deserialize;
use toml::Table;

/// Every setting with its default and an explanation. In the repository, the file is a link to `configs/dkvs.toml`.
pub(crate) const ANNOTATED: &str = include_str!("../dkvs.toml");

/// Minimum Jaro-Winkler similarity for suggesting a known key in place of an unknown one.
const LIKENESS_MIN: f64 = 0.75;

/// The settings of a configuration file. `configs/dkvs.toml` explains them.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Config {
    pub(crate) listen: Option<String>,
    pub(crate) advertise: Option<String>,
    pub(crate) cluster_key: Option<PathBuf>,
    pub(crate) revoked: Vec<String>,
    pub(crate) tls_cert: Option<PathBuf>,
    pub(crate) tls_key: Option<PathBuf>,
    pub(crate) tls: Option<TlsChoice>,
    pub(crate) insecure: bool,
    pub(crate) ring_file: Option<PathBuf>,
    pub(crate) join: Option<String>,
    pub(crate) join_wait_ms: u64,
    pub(crate) zone: Option<String>,
    pub(crate) servers_per_machine: u16,
    pub(crate) redis: Option<String>,
    pub(crate) http: Option<String>,
    pub(crate) http_hosts: Vec<String>,
    pub(crate) front_end_threads: Option<usize>,
    pub(crate) redis_merge_keys: Vec<String>,
    pub(crate) redis_master_name: String,
    pub(crate) redis_cluster: bool,
    pub(crate) redis_announce: Option<String>,
    pub(crate) redis_flush: Option<bool>,
    pub(crate) redis_connections_max: Option<usize>,
    pub(crate) redis_request_bytes_max: Option<usize>,
    pub(crate) redis_idle_max_ms: u64,

    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) memory: bool,
    pub(crate) durability: DurabilityLevel,
    pub(crate) flush_interval_ms: u64,
    pub(crate) cache_bytes_max: Option<u64>,
    pub(crate) table_bytes_max: Option<usize>,
    pub(crate) log_bytes_max: Option<u64>,
    pub(crate) disk_free_bytes_min: u64,
    pub(crate) evict_from: Vec<CacheName>,
    pub(crate) evict_above_bytes: u64,
    pub(crate) scrub_bytes_per_s: u64,
    pub(crate) scrub_pause_ms: u64,
    pub(crate) hint_bytes_max: u64,
    pub(crate) repair_interval_ms: u64,
    pub(crate) repair_bytes_per_s_max: u64,
    pub(crate) reap_interval_ms: u64,

    pub(crate) n: Option<usize>,
    pub(crate) r: Option<usize>,
    pub(crate) w: Option<usize>,
    pub(crate) sloppy: bool,
    pub(crate) scope: String,

    pub(crate) value_len_max: usize,
    pub(crate) siblings_warn: usize,
    pub(crate) siblings_max: usize,
    pub(crate) datagram_len_max: usize,
    pub(crate) calls_max: usize,
    pub(crate) requests_max: usize,
    pub(crate) sessions_max: usize,
    pub(crate) streams_max: usize,
    pub(crate) stream_bytes_max: Option<usize>,

    pub(crate) timeout_max_ms: u64,
    pub(crate) ping_interval_ms: u64,
    pub(crate) retransmit_min_ms: u64,
    pub(crate) retransmit_max_ms: u64,
    pub(crate) stream_idle_max_ms: u64,
    pub(crate) stop_grace_ms: u64,
    pub(crate) clock_skew_max_ms: u64,

    pub(crate) log: Option<String>,
    pub(crate) log_format: LogFormat,
}

/// `durability`: the moment at which a write may be acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum DurabilityLevel {
    /// When it is on disk
    Fsync,
    /// Up to flush_interval_ms before it is on disk
    Interval,
    /// At any time before the operating system writes it to disk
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

/// An item of `evict_from`. A database may be a number or a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "toml::Value")]
pub(crate) struct CacheName(pub(crate) Cache);

impl TryFrom<toml::Value> for CacheName {
    type Error = CacheError;

    fn try_from(value: toml::Value) -> Result<Self, CacheError> {
        value.as_str().map_or_else(|| value.to_string().parse(), str::parse).map(Self)
    }
}

/// `tls`: the operator's consent to unencrypted front ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TlsChoice {
    /// Other machines may reach a front end without encryption
    Off,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    /// A line of text for each message
    Human,
    /// A JSON object for each message, for log collectors
    Json,
}

impl Default for Config {
    fn default() -> Self {
        let endpoint = EndpointConfig::default();
        let store = DiskConfig::default();
        let siblings = SiblingLimits::default();
        let redis = dkvs_redis::Config::default();
        Self {
            listen: None,
            advertise: None,
            cluster_key: None,
            revoked: Vec::new(),
            tls_cert: None,
            tls_key: None,
            tls: None,
            insecure: false,
            ring_file: None,
            join: None,
            join_wait_ms: 0,
            zone: None,
            servers_per_machine: 1,
            redis: None,
            http: None,
            http_hosts: Vec::new(),
            front_end_threads: None,
            redis_merge_keys: Vec::new(),
            redis_master_name: redis.master_name,
            redis_cluster: redis.is_cluster,
            redis_announce: None,
            redis_flush: None,
            redis_connections_max: None,
            redis_request_bytes_max: None,
            redis_idle_max_ms: redis.idle_max.map_or(0, millis),
            data_dir: None,
            memory: false,
            durability: DurabilityLevel::Fsync,
            flush_interval_ms: millis(store.flush_interval),
            cache_bytes_max: None,
            table_bytes_max: None,
            log_bytes_max: None,
            disk_free_bytes_min: 256 << 20,
            evict_from: Vec::new(),
            evict_above_bytes: 0,
            scrub_bytes_per_s: 4 << 20,
            scrub_pause_ms: 3_600_000,
            hint_bytes_max: 256 << 20,
            repair_interval_ms: 10_000,
            repair_bytes_per_s_max: 1 << 30,
            reap_interval_ms: 10_000,
            n: None,
            r: None,
            w: None,
            sloppy: false,
            scope: Scope::default().name().into(),
            value_len_max: VALUE_LEN_MAX_DEFAULT,
            siblings_warn: siblings.warn,
            siblings_max: siblings.max,
            datagram_len_max: endpoint.datagram_len_max,
            calls_max: endpoint.calls_max,
            requests_max: endpoint.requests_max,
            sessions_max: endpoint.sessions_max,
            streams_max: endpoint.streams_max,
            stream_bytes_max: None,
            timeout_max_ms: 60_000,
            ping_interval_ms: 1_000,
            retransmit_min_ms: millis(endpoint.retransmit_min),
            retransmit_max_ms: millis(endpoint.retransmit_max),
            stream_idle_max_ms: millis(endpoint.stream_idle_max),
            stop_grace_ms: 5_000,
            clock_skew_max_ms: 60_000,
            log: None,
            log_format: LogFormat::Human,
        }
    }
}

impl Config {
    /// Reads a file alone, without the environment.
    #[cfg(test)]
    pub(crate) fn read(path: &Path) -> anyhow::Result<Self> {
        Self::read_under(path, &Table::new())
    }

    /// Reads a file, and applies `overrides`. Relative paths from the file are resolved against its directory.
    pub(crate) fn read_under(path: &Path, overrides: &Table) -> anyhow::Result<Self> {
        let unreadable = || format!("cannot read the configuration file {}", path.display());
        check_path("--config", path, Path::new(""))?;
        let text = crate::small_file::read(path).with_context(unreadable)?;
        // The file is first parsed alone, because errors from the merged table would have no line numbers.
        let Self { revoked, .. } = Self::parse(&text, &path.display().to_string())?;
        let mut table: Table = text.parse()?;
        table.extend(overrides.clone());
        let mut config: Self = table.try_into()?;
        // A revocation is never undone, so an override adds to the file's names.
        if overrides.contains_key("revoked") {
            config.revoked = [revoked, config.revoked].concat();
        }
        let directory = path.parent().unwrap_or(Path::new(""));
        for (key, setting) in config.paths().filter(|(key, _)| !overrides.contains_key(*key)) {
            check_path(&format!("{key} in {}", path.display()), setting, directory)?;
            *setting = directory.join(&*setting);
        }
        Ok(config)
    }

    /// The settings that name a file or directory, with their keys.
    pub(crate) fn paths(&mut self) -> impl Iterator<Item = (&'static str, &mut PathBuf)> {
        let paths = [
            ("ring_file", &mut self.ring_file),
            ("data_dir", &mut self.data_dir),
            ("cluster_key", &mut self.cluster_key),
            ("tls_cert", &mut self.tls_cert),
            ("tls_key", &mut self.tls_key),
        ];
        paths.into_iter().filter_map(|(key, path)| Some((key, path.as_mut()?)))
    }

    fn parse(text: &str, file: &str) -> anyhow::Result<Self> {
        toml::from_str(text).map_err(|error| {
            let line = error.span().map(|span| 1 + text[..span.start].matches('\n').count());
            let location = line.map_or(file.to_owned(), |line| format!("{file} line {line}"));
            let content = line.and_then(|line| text.lines().nth(line - 1)).unwrap_or_default();
            match unknown_key(error.message()) {
                Some((key, suggestion)) => anyhow!("unknown key {key:?} in {location}; {suggestion}"),
                None => anyhow!("{location}: {}{}", in_plain_words(error.message()), likely_cause(content)),
            }
        })
    }
}

/// Rejects a path that a shell should have expanded, such as `~/dkvs`. The literal path is accepted if it exists in
/// `directory`, because a server may already have its data there.
pub(crate) fn check_path(name: &str, path: &Path, directory: &Path) -> anyhow::Result<()> {
    match text::unexpanded(path) {
        Some(error) if !directory.join(path).exists() => bail!("{name} is {path:?}, and {error}"),
        Some(_) | None => Ok(()),
    }
}

/// Explains a parse error whose cause is hard to see in an editor.
fn likely_cause(line: &str) -> &'static str {
    if line.contains(['\u{201c}', '\u{201d}', '\u{201e}', '\u{2018}', '\u{2019}']) {
        "; the line has typographic quotation marks: write \" instead"
    } else if line.contains('\u{a0}') {
        "; the line has a no-break space: write a plain one"
    } else if line.contains('\r') {
        "; the lines end in CR: save the file with LF or CR LF"
    } else {
        ""
    }
}

/// Converts a duration to the unit of the file.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Replaces the Rust type names in serde's message.
pub(crate) fn in_plain_words(message: &str) -> String {
    let message = message.trim_end().replace('\n', "; ");
    let types = ["u16", "u32", "u64", "usize"];
    types
        .iter()
        .fold(message, |text, name| text.replace(&format!("expected {name}"), "expected a whole number"))
}

/// Extracts the unknown key from serde's message and suggests a known one. Serde offers both only as text, so if its
/// wording changes, users see its own message instead.
fn unknown_key(message: &str) -> Option<(&str, String)> {
    let (key, known) = message.strip_prefix("unknown field `")?.split_once('`')?;
    let likeness = |candidate: &str| strsim::jaro_winkler(candidate, &key.replace('-', "_").to_lowercase());
    let nearest = known_keys(known).map(|known| (likeness(known), known)).max_by(|a, b| a.0.total_cmp(&b.0));
    let suggestion = match nearest {
        _ if key == "redis_db0" => "this setting has ended: see the upgrade steps in CHANGELOG.md".into(),
        Some((likeness, nearest)) if likeness >= LIKENESS_MIN => format!("did you mean \"{nearest}\"?"),
        _ => format!("known are {}", known_keys(known).collect::<Vec<_>>().join(", ")),
    };
    Some((key, suggestion))
}

fn known_keys(expected: &str) -> impl Iterator<Item = &str> {
    expected.split('`').skip(1).step_by(2)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn error(text: &str) -> String {
        Config::parse(text, "dkvs.toml").unwrap_err().to_string()
    }

    #[test]
    fn a_mistake_is_named_with_its_line_and_what_is_allowed() {
        let table = [
            (
                "n = 3\n\ndurabilty = 1\n",
                "unknown key \"durabilty\" in dkvs.toml line 3; did you mean \"durability\"?",
            ),
            ("ring-file = 1", "unknown key \"ring-file\" in dkvs.toml line 1; did you mean \"ring_file\"?"),
            ("data = \"x\"", "unknown key \"data\" in dkvs.toml line 1; did you mean \"data_dir\"?"),
            ("colour = 1", "unknown key \"colour\" in dkvs.toml line 1; known are listen, advertise, "),
            ("[limits]\nn = 1", "unknown key \"limits\" in dkvs.toml line 1; "),
            ("n = -1", "dkvs.toml line 1: invalid value: integer `-1`"),
            ("\nn = \"3\"", "dkvs.toml line 2: invalid type: string \"3\", expected a whole number"),
            (
                "durability = \"no\"",
                "dkvs.toml line 1: unknown variant `no`, expected one of `fsync`, `interval`",
            ),
            ("n = 1\nn = 2", "dkvs.toml line 2: duplicate key"),
            ("n = ", "dkvs.toml line 1: "),
            ("\"\\u001b[2J\" = 1", "unknown key \"\\u{1b}[2J\" in "),
        ];
        for (text, expected) in table {
            assert!(error(text).starts_with(expected), "{text:?} gave {}", error(text));
        }
    }

    #[test]
    fn the_annotated_file_names_every_key_and_its_default() {
        assert_eq!(Config::parse(ANNOTATED, "annotated").unwrap(), Config::default());
        // A default that depends on other settings appears as a comment, `# key = example`.
        let uncommented: String = ANNOTATED.lines().map(|line| uncomment(line) + "\n").collect();
        Config::parse(&uncommented, "uncommented").unwrap();

        let message = error("no_such_key = 1");
        let (_, known) = message.split_once("known are ").unwrap();
        for key in known.split(", ") {
            let lines = uncommented.lines().filter(|line| line.starts_with(&format!("{key} = "))).count();
            assert_eq!(lines, 1, "{key} must be in configs/dkvs.toml once");
        }
    }

    /// Strips `# ` from a line that is a setting in a comment.
    fn uncomment(line: &str) -> String {
        let setting = line.strip_prefix("# ").filter(|rest| {
            rest.split_once(" = ")
                .is_some_and(|(key, _)| key.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '_')))
        });
        setting.unwrap_or(line).to_owned()
    }

    #[test]
    fn the_three_server_files_are_read_and_differ_only_in_their_address() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../configs/three-servers");
        let ring = fs::read_to_string(directory.join("servers.txt")).unwrap();
        let ring = dkvs_core::ring::servers::parse(&ring, "servers.txt").unwrap();
        let small = Config {
            table_bytes_max: Some(64 << 20),
            cache_bytes_max: Some(16 << 20),
            stream_bytes_max: Some(32 << 20),
            ..Config::default()
        };
        for (number, entry) in (1..).zip(&ring) {
            let mut config = Config::read(&directory.join(format!("server-{number}.toml"))).unwrap();
            assert_eq!(config.listen.take(), Some(entry.name.to_string()));
            assert_eq!(config.redis.take(), Some(format!("127.0.0.1:638{number}")));
            assert_eq!(config.http.take(), Some(format!("127.0.0.1:808{number}")));
            assert_eq!(config.ring_file.take(), Some(directory.join("servers.txt")));
            assert_eq!(config, small);
        }
        assert_eq!(ring.len(), 3);
    }

    #[test]
    fn a_file_is_read_however_it_was_saved_or_the_cause_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("dkvs.toml");
        let read = |content: &[u8]| {
            fs::write(&path, content).unwrap();
            Config::read(&path).map_err(|error| format!("{error:#}"))
        };
        assert_eq!(read(b"\xef\xbb\xbfn = 2\r\n").unwrap().n, Some(2));
        for (content, part) in [
            (&b"\xff\xfen\0"[..], "it is saved as UTF-16"),
            (b"n = 2\n# gr\xfcn", "line 2 is not UTF-8"),
            ("log = \u{201c}info\u{201d}".as_bytes(), "typographic quotation marks"),
            (b"data_dir = \"~/dkvs\"", "is \"~/dkvs\", and only a shell expands ~"),
            (b"tls_key = \"$HOME/key\"", "only a shell expands $HOME"),
        ] {
            let error = read(content).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
        fs::create_dir_all(directory.path().join("~/dkvs")).unwrap();
        assert_eq!(read(b"data_dir = \"~/dkvs\"").unwrap().data_dir, Some(directory.path().join("~/dkvs")));
    }

    #[test]
    fn paths_in_a_file_start_at_its_directory() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("dkvs.toml");
        fs::write(&path, "ring_file = \"servers.txt\"\ndata_dir = \"/var/lib/dkvs\"\n").unwrap();
        let config = Config::read(&path).unwrap();
        assert_eq!(config.ring_file, Some(directory.path().join("servers.txt")));
        assert_eq!(config.data_dir, Some("/var/lib/dkvs".into()));
    }
}
