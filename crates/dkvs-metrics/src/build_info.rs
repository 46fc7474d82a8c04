//! The release and the commit that this process was built from.
//!
//! A program passes its commit in when it starts. If a library had it as a constant, each commit would recompile that
//! library and all that depend on it.

use std::sync::OnceLock;

/// The version of the release, such as `0.5.0`.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

static BUILD: OnceLock<Build> = OnceLock::new();

struct Build {
    commit: &'static str,
    description: String,
}

/// Records the program's commit. An empty string means that it is unknown. Only the first known commit is kept.
pub fn set_commit(commit: &'static str) {
    if !commit.is_empty() {
        BUILD.get_or_init(|| Build { commit, description: format!("{VERSION} ({commit})") });
    }
}

/// The first digits of the commit, if it is known.
pub fn commit() -> Option<&'static str> {
    BUILD.get().map(|build| build.commit)
}

/// The version for people: `0.5.0 (abc12345)`, or `0.5.0`. Scripts may take its first word.
pub fn description() -> &'static str {
    BUILD.get().map_or(VERSION, |build| &build.description)
}

/// The version for status reports, with the commit as its build metadata: `0.5.0+abc12345`, or `0.5.0`.
pub fn semantic_version() -> String {
    match commit() {
        Some(commit) => format!("{VERSION}+{commit}"),
        None => VERSION.into(),
    }
}
