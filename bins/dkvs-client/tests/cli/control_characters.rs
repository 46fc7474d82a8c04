//! Control characters from values and arguments do not reach a terminal.

use crate::cluster::Cluster;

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
