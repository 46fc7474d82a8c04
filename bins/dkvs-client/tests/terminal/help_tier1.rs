//! Help, shell completions and man pages.

use crate::helpers::cluster::{Cluster, client, ran};

#[test]
fn without_a_terminal_there_is_help_and_no_prompt() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    let alone = ran(&mut client(cluster.directory.path()));
    assert_eq!((alone.code, alone.text()), (2, ""), "{alone:?}");
    assert!(alone.stderr.contains("Usage: dkvs-client [OPTIONS] OP"), "{alone:?}");
    cluster.run("top").is_usage_error("it needs a terminal");
}

#[test]
fn help_begins_with_the_common_operations_and_fits_80_columns() {
    for word in ["help", "--help", "-h"] {
        let help = ran(client(&std::env::temp_dir()).env_remove("COLUMNS").arg(word));
        let start = "[ARGS]\n\nOperations:\n Most common\n  put          Write a value [alias: set]\n  get ";
        assert!(help.text().contains(start), "{help:?}");
        assert_eq!(help.text().lines().find(|line| line.len() > 80), None);
    }
}

#[test]
fn completions_and_man_pages_name_every_operation() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    for shell in ["bash", "zsh", "fish", "powershell", "elvish"] {
        let script = cluster.run(&format!("completions {shell}"));
        assert_eq!((script.code, &*script.stderr), (0, ""), "{shell}");
        assert!(["put", "dump-ring", "import"].iter().all(|op| script.text().contains(op)), "{shell}");
    }
    cluster.run("man pages").is(0, "", "");
    for page in ["dkvs-client.1", "dkvs-client-put.1", "dkvs-client-export.1"] {
        let page = std::fs::read_to_string(cluster.directory.path().join("pages").join(page)).expect(page);
        assert!(page.contains(".TH "), "{page}");
    }
    assert!(cluster.run("man").text().contains("dkvs\\-client\\-put"));
}
