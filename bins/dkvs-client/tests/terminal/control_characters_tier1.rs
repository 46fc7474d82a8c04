//! Control characters from values and arguments do not reach a terminal.

use crate::helpers::cluster::Cluster;

#[test]
fn json_escapes_all_control_characters() {
    let text = "ü\u{9b}2J\u{7f}!";
    let cluster = Cluster::start();
    for write in ["put k", "item put p s", "register set r"] {
        cluster.run_all(&[&format!("{write} {text}")]);
    }
    for read in ["get k", "watch --count 1 k", "item range p", "register get r", "dump-ring"] {
        let ran = cluster.run(&format!("{read} --json"));
        assert!(ran.text().contains(r"ü\u009b2J\u007f!") && !ran.text().contains('\u{9b}'), "{ran:?}");
    }
    assert_eq!(cluster.run("get k --json").json()["value"], text);
}

#[test]
fn an_error_escapes_the_argument_that_it_quotes() {
    let cluster = Cluster::start();
    for line in [
        "@",
        "get --@",
        "get k @",
        "get -r @ k",
        "completions @",
        "cluster add 127.0.0.1 @",
        "verify @",
        "export @/file",
    ] {
        let words: Vec<_> = line.split(' ').map(|word| word.replace('@', "x\r\nforged\u{9b}")).collect();
        let error = cluster.run_args(words).stderr;
        assert!(error.contains("forged"), "{line}: {error:?}");
        assert!(!error.contains(['\r', '\u{9b}']) && !error.contains("\nforged"), "{line}: {error:?}");
    }
}
