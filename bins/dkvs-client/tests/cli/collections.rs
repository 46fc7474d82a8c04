//! Registers that hold collections: showing them, and refusing wrong ones in a file.

use crate::cluster::Cluster;

#[test]
fn a_collection_is_shown_as_a_line_for_each_element() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    let file = r#"{"db":1,"key":"cart","type":"hash","elements":[["grün","a\tb"],["bell",{"base64":"B/8="}]]}
                  {"db":1,"key":"scores","type":"zset","elements":[["ada",2],["bob","-inf"]]}"#;
    assert_eq!(cluster.run_with_stdin("import -", file.as_bytes()).code, 0);
    cluster.run("register get cart").is(0, "OK hash with 2 elements\ngrün\ta\\x09b\nbell\t\\x07\\xff\n", "");
    cluster.run("register get --raw scores").is(0, "bob\t-inf\nada\t2\n", "");
    cluster.run("keys --db 1 --count").is(0, "2\n", "");
    assert!(cluster.run("explain --db 1 scores").text().contains("zset, "));
    let add = cluster.run("register add cart");
    assert!(add.code == 4 && add.stderr.ends_with("nothing was changed\n"), "{add:?}");

    let twice =
        cluster.run_with_stdin("import -", br#"{"db":1,"key":"s","type":"set","elements":["a","a"]}"#);
    twice.is(4, "FAIL\n", "stdin, line 1: \"elements\" has \"a\" twice. Nothing was imported\n");
}
