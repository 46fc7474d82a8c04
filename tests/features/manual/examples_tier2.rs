//! The programs in `examples/` print what its README says, on a new local cluster.

use std::process::Command;

use dkvs_tests::free_ports;
use dkvs_tests::processes::Process;
use dkvs_tests::tools::has_tool;

use crate::redis_clients::applications_tier2::client_program;

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples");

/// `front_end` is the server's flag, and `scheme` goes before the address in the program's argument.
fn prints_what_the_readme_says(mut program: Command, front_end: &str, scheme: &str) {
    let directory = tempfile::tempdir().unwrap();
    let address = format!("127.0.0.1:{}", free_ports(1)[0]);
    let other = if front_end == "--redis" { "--http" } else { "--redis" };
    let arguments = ["--memory", "--base-port", "0", front_end, &address, other, "off"];
    let _server = Process::server(directory.path(), &arguments);
    program.arg(format!("{scheme}{address}"));

    let readme = include_str!("../../../examples/README.md");
    let first = readme.split_once("```text\n").unwrap().1.split_once("```").unwrap().0;
    // The second run gets the lock only if the first has freed it.
    for expected in [first.to_owned(), first.replace("orders: 1", "orders: 2")] {
        let output = program.output().unwrap();
        assert!(output.status.success() && output.stdout == expected.as_bytes(), "{output:?}");
    }
}

#[test]
fn the_python_example_runs() {
    if let Some(program) = client_program(&format!("{EXAMPLES}/shop.py"), &["redis"]) {
        prints_what_the_readme_says(program, "--redis", "");
    }
}

#[test]
fn the_javascript_example_runs() {
    if let Some(program) = client_program(&format!("{EXAMPLES}/shop.js"), &["ioredis"]) {
        prints_what_the_readme_says(program, "--redis", "");
    }
}

#[test]
fn the_java_example_runs() {
    if has_tool("javac", &["--version"]) {
        let mut program = Command::new("java");
        // The optimizing compiler only slows a short program down.
        program.arg("-XX:TieredStopAtLevel=1").arg(format!("{EXAMPLES}/Shop.java"));
        prints_what_the_readme_says(program, "--http", "http://");
    }
}
