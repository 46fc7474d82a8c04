//! The pages whose examples need curl or Python.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::{fleet_with_front_ends, http};
use dkvs_tests::processes::binary;
use dkvs_tests::tools::has_tool;

const GUIDE: &str = include_str!("../../../docs/guides/http.md");
const REFERENCE: &str = include_str!("../../../docs/reference/http-api.md");

/// A shell in which the recipes of the manual reach a real cluster.
struct Shell {
    directory: tempfile::TempDir,
    fleet: Fleet,
    front_end: SocketAddr,
}

impl Shell {
    fn open() -> Option<Self> {
        if !has_tool("curl", &["--version"]) || !has_tool("openssl", &["version"]) {
            return None;
        }
        let directory = tempfile::tempdir().unwrap();
        let (fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
        Some(Self { directory, fleet, front_end: front_ends[0] })
    }

    /// Returns the output, as an error if the last command has failed.
    fn run(&self, script: &str) -> Result<String, String> {
        let keys = "keys=http://127.0.0.1:8080/v2/keys";
        let script = format!("{keys}\n{script}").replace("127.0.0.1:8080", &self.front_end.to_string());
        let mut shell = Command::new("sh");
        shell.args(["-c", &script]).current_dir(&self.directory).env("DKVS_CREDENTIAL", "none");
        let output = shell.output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    fn get(&self, path: &str) -> String {
        http(self.front_end, &format!("GET /v2/{path}"), &[], b"").text().to_owned()
    }
}

/// The block of shell commands that has this text.
fn recipe<'p>(page: &'p str, text: &str) -> &'p str {
    let mut blocks = page.split("```sh\n").skip(1).filter_map(|block| block.split("```").next());
    blocks.find(|block| block.contains(text)).expect(text)
}

#[test]
fn the_commands_for_http_do_what_their_comments_say() {
    let Some(shell) = Shell::open() else { return };
    fs::write(shell.directory.path().join("photo.jpg"), [0xff, 0xd8, 0xff]).unwrap();
    for line in recipe(GUIDE, "photo.jpg").lines().skip(1) {
        let (command, expected) = line.split_once(" # ").unwrap();
        let answer = shell.run(&format!("{command} -sS -w ' %{{http_code}}'")).unwrap();
        assert!(answer.contains(expected.trim()), "{line}: {answer}");
    }
    let without_cluster_key = shell.run(recipe(GUIDE, "Bearer")).unwrap();
    assert!(without_cluster_key.contains("not_found"), "{without_cluster_key}");

    let compare_and_set = recipe(GUIDE, "If-Match");
    assert!(shell.run(compare_and_set).is_ok() && shell.run(compare_and_set).is_err());
    assert_eq!([shell.get("registers/1/mode"), shell.get("registers/1/visits")], ["fast", "2"]);
    let repeat = format!(
        "id=$(printf %016x8%015x%016x 1 2 $(date +%s999))\n{0}{0}",
        recipe(REFERENCE, "DKVS-Operation")
    );
    let listed = shell.run(&(repeat + recipe(REFERENCE, "?from="))).unwrap();
    assert!(listed.contains(r#""visits""#) && shell.get("registers/1/visits") == "3", "{listed}");
}

#[test]
fn the_recipe_to_read_modify_and_write_destroys_nothing_with_siblings_or_in_an_outage() {
    let Some(shell) = Shell::open() else { return };
    let append = recipe(GUIDE, "DKVS-Context");
    shell.run(&append.repeat(2)).unwrap();
    assert_eq!(shell.get("keys/tags"), "new\nnew\n");

    [1, 2].into_iter().for_each(|server| shell.fleet.pause(server));
    shell.run(append).unwrap_err();
    [1, 2].into_iter().for_each(|server| shell.fleet.signal(server, "CONT"));
    while !shell.get("keys/tags?r=3").starts_with("new") {}
    assert_eq!(shell.get("keys/tags"), "new\nnew\n");

    while http(shell.front_end, "PUT /v2/keys/tags", &[("dkvs-context", "none")], b"rival").status != 204 {}
    assert!(shell.run(append).unwrap_err().contains("merge the siblings"));
    let siblings = shell.get("keys/tags");
    assert!(siblings.contains(r#""new\nnew\n""#) && siblings.contains(r#""rival""#), "{siblings}");
}

#[test]
fn the_recipe_for_a_lock_frees_none_that_has_passed_to_another() {
    let Some(shell) = Shell::open() else { return };
    let lock = recipe(GUIDE, "/locks/");
    assert!(shell.run(&lock.repeat(2)).unwrap().matches("working with token 1").count() == 2);

    let rival = "curl -fsS -X PUT 'http://127.0.0.1:8080/v2/locks/1/nightly?holder=rival&ttl=600&wait=25'";
    let expires = lock
        .replace("ttl=30", "ttl=0.1")
        .replace("curl -fsS -X DELETE", &format!("{rival} && curl -fsS -X DELETE"));
    assert!(shell.run(&expires).unwrap_err().contains("409"));
    assert!(shell.get("registers/1/nightly").ends_with(" rival\n"));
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
