//! A script's source, its SHA-1 and its shebang line.

use std::sync::OnceLock;

use bytes::Bytes;
use sha1::{Digest, Sha1};

use crate::publishing::{ReadsCount, names_publish};

/// Flags that concern memory limits, replicas and Redis Cluster. They change nothing here.
const IGNORED_FLAGS: [&str; 4] = ["allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// The source of a script. It may not compile.
pub struct Script {
    source: Bytes,
    sha: String,
    shebang: Result<Shebang, String>,
    reads_count: OnceLock<ReadsCount>,
}

/// A first line such as `#!lua flags=no-writes`.
#[derive(Default)]
struct Shebang {
    /// The line's length without its line feed, which stays in the body so that line numbers are right.
    len: usize,
    is_read_only: bool,
}

impl Script {
    /// Hashes the source and parses its shebang, but does not compile it.
    pub fn new(source: Bytes) -> Self {
        Self {
            sha: sha1_hex(&source),
            shebang: Shebang::parse(&source),
            reads_count: OnceLock::new(),
            source,
        }
    }

    /// The source's SHA-1, as 40 lower-case hex digits.
    pub fn sha(&self) -> &str {
        &self.sha
    }

    /// The source, with its shebang.
    pub fn source(&self) -> &[u8] {
        &self.source
    }

    /// Whether the shebang has the flag `no-writes`.
    pub fn is_read_only(&self) -> bool {
        self.shebang.as_ref().is_ok_and(|shebang| shebang.is_read_only)
    }

    /// Whether the script has a shebang without `no-writes`, and so declares that it writes.
    pub fn declares_writes(&self) -> bool {
        self.shebang.as_ref().is_ok_and(|shebang| shebang.len > 0 && !shebang.is_read_only)
    }

    /// Whether the script may look at the reply of a `PUBLISH`, if it runs with these arguments.
    pub fn may_read_count(&self, arguments: &[Bytes]) -> bool {
        match self.reads_count.get_or_init(|| ReadsCount::of(&self.source)) {
            ReadsCount::Never => false,
            ReadsCount::IfNamed => arguments.iter().any(|argument| names_publish(argument)),
            ReadsCount::Always => true,
        }
    }

    /// The Lua code, or the error for a bad shebang.
    pub(crate) fn body(&self) -> Result<Bytes, String> {
        self.shebang.as_ref().map(|shebang| self.source.slice(shebang.len..)).map_err(String::clone)
    }
}

impl Shebang {
    fn parse(source: &[u8]) -> Result<Self, String> {
        if !source.starts_with(b"#!") {
            return Ok(Self::default());
        }
        let len = memchr::memchr(b'\n', source).ok_or("ERR Invalid script shebang")?;
        let line = String::from_utf8_lossy(&source[..len]);
        let mut words = line.split_ascii_whitespace();
        if let Some(engine) = words.next().filter(|&engine| engine != "#!lua") {
            return Err(format!("ERR Unexpected engine in script shebang: {engine:.200}"));
        }
        let mut is_read_only = false;
        for word in words {
            let Some(flags) = word.strip_prefix("flags=") else {
                return Err(format!("ERR Unknown lua shebang option: {word:.200}"));
            };
            if flags.is_empty() {
                continue;
            }
            for flag in flags.split(',') {
                if flag == "no-writes" {
                    is_read_only = true;
                } else if !IGNORED_FLAGS.contains(&flag) {
                    return Err(format!("ERR Unexpected flag in script shebang: {flag:.200}"));
                }
            }
        }
        Ok(Self { len, is_read_only })
    }
}

pub(crate) fn sha1_hex(bytes: &[u8]) -> String {
    let digits = Sha1::digest(bytes).into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
}
