//! The pages whose examples need curl or Python.

use std::fs;
use std::process::Command;

use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::{fleet_with_front_ends, http};
use dkvs_tests::processes::binary;
use dkvs_tests::tools::has_tool;

const HTTP: &str = include_str!("../../docs/http.md");

#[test]
fn the_commands_of_the_http_page_do_what_their_comments_say() {
    if !has_tool("curl", &["--version"]) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    fs::write(directory.path().join("photo.jpg"), [0xff, 0xd8, 0xff]).unwrap();
    assert_eq!(http(front_ends[0], "PUT /v1/keys/tags", &[], b"old\n").status, 204);
    let run = |script: &str| {
        let script = script.replace("127.0.0.1:8080", &front_ends[0].to_string());
        let mut shell = Command::new("sh");
        shell.args(["-ec", &script]).current_dir(directory.path()).env("DKVS_CREDENTIAL", "none");
        let output = shell.output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let blocks: Vec<&str> =
        HTTP.split("```sh\n").skip(1).map(|block| block.split("```").next().unwrap()).collect();
    let [credential, keys, context, registers, repeat, list] = blocks[..] else {
        panic!("{} blocks", blocks.len())
    };
    let (url, commands) = keys.split_once('\n').unwrap();
    for line in commands.lines() {
        let (command, expected) = line.split_once(" # ").unwrap();
        let answer = run(&format!("{url}; {command} -sS -w ' %{{http_code}}'"));
        assert!(answer.contains(expected.trim()), "{line}: {answer}");
    }
    assert!(run(credential).contains("not_found"), "a front end without a key takes any credential");
    run(&format!("{url}\n{context}"));
    run(&format!("{url}\n{}", context.replace("$keys/tags", "$keys/fresh")));
    assert_eq!(http(front_ends[0], "GET /v2/keys/fresh", &[], b"").body, b"new\n");
    let script =
        format!("id={}\n{registers}{repeat}{list}", "0".repeat(16) + &"8".repeat(16) + &"0".repeat(15) + "1");
    let answers = run(&script);
    assert!(answers.starts_with('1') && answers.contains("visits") && !answers.contains("lock"), "{answers}");
    assert_eq!(http(front_ends[0], "GET /v1/keys/tags", &[], b"").body, b"old\nnew\n");
}

/// So the page lacks nothing that a client needs.
#[test]
fn a_client_that_follows_the_protocol_page_writes_and_reads() {
    if !has_tool("python3", &["-c", "import cryptography"]) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 3, "durability = \"memory\"");
    fleet.start(&fleet.all());
    let program = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/small_client.py");
    let port = fleet.address(0).port().to_string();
    let output = Command::new("python3").args([program, &port]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "[b'green']\n", "{output:?}");
}
