//! The build script finds the commit in each form of the source. A tiny program with that script stands in for ours.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::{env, fs};

use dkvs_tests::tools::has_tool;

const FILES: [(&str, &str); 6] = [
    (".gitattributes", include_str!("../../../../.gitattributes")),
    (".gitignore", "target\nCargo.lock\n"),
    ("Cargo.toml", "[workspace]\nmembers = ['bins/*']\nresolver = '3'\n"),
    ("bins/build.rs", include_str!("../../build.rs")),
    ("bins/tiny/Cargo.toml", "[package]\nname = 'tiny'\nversion = '1.0.0'\nedition = '2024'\n"),
    ("bins/tiny/src/main.rs", r#"fn main() { print!("{}", env!("DKVS_COMMIT")) }"#),
];

/// Runs a program without the user's settings for git and Cargo, and returns its output.
fn run(directory: &Path, program: &str, arguments: &str) -> Output {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        if ["GIT_", "CARGO_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command.env("GIT_CONFIG_GLOBAL", "/dev/null").env("CARGO_HOME", directory.join("target/home"));
    let output = command.args(arguments.split_whitespace()).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{program} {arguments}: {output:?}");
    output
}

fn write_source(parent: &Path) -> PathBuf {
    let source = parent.join("source");
    fs::create_dir_all(source.join("bins/tiny/src")).unwrap();
    for (file, text) in FILES {
        fs::write(source.join(file), text).unwrap();
    }
    symlink("../build.rs", source.join("bins/tiny/build.rs")).unwrap();
    source
}

/// Commits all files, and returns the first digits of the commit.
fn commit(repository: &Path) -> String {
    run(repository, "git", "add .");
    run(repository, "git", "-c user.name=test -c user.email=test@localhost commit --allow-empty -m test");
    String::from_utf8_lossy(&run(repository, "git", "rev-parse HEAD").stdout[..8]).into_owned()
}

/// Builds the program, and returns the commit that it shows. Checks that a second build has nothing to do.
fn shown(source: &Path) -> String {
    let first = run(source, env!("CARGO"), "run");
    let second = run(source, env!("CARGO"), "build --verbose");
    assert!(String::from_utf8_lossy(&second.stderr).contains("Fresh tiny"), "{second:?}");
    String::from_utf8(first.stdout).unwrap()
}

#[test]
fn a_build_follows_the_commits_of_a_clone_and_of_a_worktree() {
    if !has_tool("git", &["--version"]) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let source = write_source(directory.path());
    run(&source, "git", "init");
    commit(&source);
    run(&source, "git", "worktree add -b topic/one ../worktree");
    for checkout in [source, directory.path().join("worktree")] {
        let first = commit(&checkout);
        run(&checkout, "git", "pack-refs --all");
        assert_eq!(shown(&checkout), first);
        for branch in ["packed", "a file"] {
            let next = commit(&checkout);
            assert_eq!(shown(&checkout), next, "the branch was {branch}");
        }
        run(&checkout, "git", "checkout --detach HEAD~2");
        assert_eq!(shown(&checkout), first);
    }
}

#[test]
fn an_archive_a_crate_and_an_installation_from_git_have_their_commit() {
    if !has_tool("git", &["--version"]) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let parent = directory.path();
    let source = write_source(parent);
    run(&source, "git", "init");
    let expected = commit(&source);

    run(&source, "git", "archive --prefix archive/ --output ../archive.tar HEAD");
    run(parent, "tar", "-xf archive.tar");
    assert_eq!(shown(&parent.join("archive")), expected);

    run(&source, env!("CARGO"), "package --no-verify");
    run(parent, "tar", "-xf source/target/package/tiny-1.0.0.crate");
    assert_eq!(shown(&parent.join("tiny-1.0.0")), expected);

    run(parent, env!("CARGO"), &format!("install --debug --root . --git file://{} tiny", source.display()));
    assert_eq!(Command::new(parent.join("bin/tiny")).output().unwrap().stdout, expected.as_bytes());
}

#[test]
fn a_plain_copy_has_no_commit_even_in_another_repository() {
    if !has_tool("git", &["--version"]) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let source = write_source(directory.path());
    assert_eq!(shown(&source), "");

    run(directory.path(), "git", "init");
    commit(directory.path());
    run(&source, env!("CARGO"), "clean");
    assert_eq!(shown(&source), "");
}
