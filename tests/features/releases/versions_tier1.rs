//! All parts of a release have one version, and that version stands for one data format and one protocol.

use std::fs;
use std::path::Path;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Files, each with a text that the version follows wherever it stands.
const MENTIONS: [(&str, &str); 14] = [
    ("Cargo.toml", "\ndkvs = { version = \""),
    ("fuzz/Cargo.lock", "name = \"dkvs-core\"\nversion = \""),
    ("clients/js/package.json", "\"version\": \""),
    ("clients/python/pyproject.toml", "\nversion = \""),
    ("packaging/helm/dkvs/Chart.yaml", "\nversion: "),
    ("packaging/helm/dkvs/Chart.yaml", "\nappVersion: "),
    ("compose.yaml", "image: dkvs:"),
    ("docs/guides/clients.md", "PATH/dkvs-"),
    ("docs/reference/packages.md", "=off dkvs:"),
    ("docs/reference/packages.md", "/data dkvs:"),
    ("docs/reference/support.md", "describes DKVS "),
    ("docs/start/install.md", "| `dkvs_"),
    ("docs/start/install.md", "| `dkvs-"),
    ("docs/start/install.md", "`dkvs:"),
];

fn read(file: &str) -> String {
    fs::read_to_string(Path::new("..").join(file)).unwrap()
}

#[test]
fn clients_packages_and_the_manual_have_the_version_of_the_crates() {
    let mut stale = Vec::new();
    for (file, before) in MENTIONS {
        let text = read(file);
        if !text.contains(before) || !text.split(before).skip(1).all(|rest| rest.starts_with(VERSION)) {
            stale.push(format!("{file}: {before}"));
        }
    }
    assert!(stale.is_empty(), "{VERSION} must follow each of {stale:#?}");
    assert!(read("CHANGELOG.md").contains(&format!("\n## {VERSION}\n")), "CHANGELOG.md lacks {VERSION}");
}

#[test]
fn a_new_data_format_or_protocol_has_a_new_version() {
    let page = read("docs/internals/formats.md");
    let rows = Vec::from_iter(page.lines().filter(|line| line.starts_with(&format!("| {VERSION} |"))));
    let start = format!("| {VERSION} | {} | {} | all |", dkvs_storage::FORMAT_VERSION, dkvs_proto::PROTOCOL);
    assert!(
        rows.len() == 1 && rows[0].starts_with(&start),
        "raise the version, and add its row to formats.md; a released row never changes: {rows:?}"
    );
}
