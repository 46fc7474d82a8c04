//! The build script of both programs: sets `DKVS_COMMIT` to the commit of their source, or to nothing if it is unknown.
//!
//! It does not look for uncommitted changes, because it would then have to run after each edit.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

/// `git archive` replaces this with the commit, as `.gitattributes` tells it to.
const ARCHIVED: &str = "$Format:%H$";

const DIGITS_SHOWN: usize = 8;

fn main() {
    watch(Path::new("build.rs"));
    let commit = abbreviate(ARCHIVED).or_else(of_packaged_crate).or_else(of_checkout);
    println!("cargo::rustc-env=DKVS_COMMIT={}", commit.unwrap_or_default());
}

fn of_packaged_crate() -> Option<String> {
    let path = Path::new(".cargo_vcs_info.json");
    watch(path);
    let json = fs::read_to_string(path).ok()?;
    let (_, after_name) = json.split_once("\"sha1\"")?;
    abbreviate(after_name.split('"').nth(1)?)
}

fn of_checkout() -> Option<String> {
    // The repository of another project, with a copy of ours inside, has this file at another path or not at all.
    let own_path = format!("bins/{}/build.rs", env::var("CARGO_PKG_NAME").ok()?);
    if git(&["ls-files", "--full-name", "build.rs"])? != own_path {
        return None;
    }
    watch_head()?;
    abbreviate(&git(&["rev-parse", "HEAD"])?)
}

/// Watches the files that change when the checkout moves to another commit.
fn watch_head() -> Option<()> {
    // A worktree has its own HEAD, and shares the branches.
    let own = git(&["rev-parse", "--git-dir"])?;
    let shared = git(&["rev-parse", "--git-common-dir"])?;
    watch(&Path::new(&own).join("HEAD"));
    for directory in [&own, &shared] {
        watch(&Path::new(directory).join("reftable"));
    }
    if let Some(branch) = git(&["symbolic-ref", "HEAD"]) {
        // A packed branch has no file until its next commit, which then changes the directory.
        watch(Path::new(&shared).join(branch).ancestors().find(|path| path.exists())?);
    }
    Some(())
}

/// Has Cargo run this script again when `path` changes. For a missing path, Cargo would do so in every build.
fn watch(path: &Path) {
    if path.exists() {
        println!("cargo::rerun-if-changed={}", path.display());
    }
}

fn git(arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    // In a git hook, these may name another repository.
    for name in ["GIT_DIR", "GIT_COMMON_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE"] {
        command.env_remove(name);
    }
    let output = command.args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim_end().to_owned())
}

fn abbreviate(commit: &str) -> Option<String> {
    let digits = commit.get(..DIGITS_SHOWN)?;
    digits.bytes().all(|digit| digit.is_ascii_hexdigit()).then(|| digits.to_owned())
}
