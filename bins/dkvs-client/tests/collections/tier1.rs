//! Registers that hold collections: showing and saving them, and refusing wrong ones in a file.

use crate::helpers::cluster::Cluster;

#[test]
fn a_collection_is_shown_as_a_line_for_each_element() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    let file = r#"{"db":1,"key":"cart","type":"hash","elements":[["grün","a\tb"],["bell",{"base64":"B/8="}]]}
                  {"db":1,"key":"scores","type":"zset","elements":[["ada",2],["bob","-inf"]]}"#;
    assert_eq!(cluster.run_with_stdin("import -", file.as_bytes()).code, 0);
    cluster.run("register get cart").is(0, "OK hash with 2 elements\ngrün\ta\\x09b\nbell\t\\x07\\xff\n", "");
    cluster.run("register get --raw scores").is(0, "bob\t-inf\nada\t2\n", "");
    cluster.run("keys --db 101 --count").is(0, "2\n", "");
    assert!(cluster.run("explain --db 101 scores").text().contains("zset, "));
    let add = cluster.run("register add cart");
    assert!(add.code == 4 && add.stderr.ends_with("nothing was changed\n"), "{add:?}");

    let twice =
        cluster.run_with_stdin("import -", br#"{"db":1,"key":"s","type":"set","elements":["a","a"]}"#);
    twice.is(4, "FAIL\n", "stdin, line 1: \"elements\" has \"a\" twice. Nothing was imported\n");
}

#[test]
fn a_large_collection_is_listed_saved_in_parts_and_restored() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    let line = |part: usize| {
        let fields = (0..700).rev().map(|number| [format!("{part}-{number:03}"), "v".repeat(983)]);
        let fields = Vec::from_iter(fields);
        serde_json::json!({"db": 1, "key": "big", "type": "hash", "part": [part, 2], "elements": fields})
    };
    let cut = cluster.run_with_stdin("import -", line(1).to_string().as_bytes());
    assert!(cut.code == 4 && cut.stderr.contains("line 2: the next part of big is missing"), "{cut:?}");
    assert_eq!(cluster.run_with_stdin("import -", format!("{}\n{}", line(1), line(2)).as_bytes()).code, 0);
    cluster.run("largest").is(0, "    BYTES  FULL   DB  TYPE  KEY\n1,400,004    0%  101  hash  big\n", "");
    let before = cluster.run("register get big").text().to_owned();
    assert!(before.starts_with("OK hash with 1400 elements\n1-699\t"));

    let export = cluster.run("export -").text().to_owned();
    assert!(export.starts_with("{\"dkvs_export\":7,") && export.contains("\"part\":[3,3]"));
    for command in ["backup saved.gz", "verify saved.gz", "register delete big", "restore saved.gz"] {
        let ran = cluster.run(command);
        assert_eq!(ran.code, 0, "{ran:?}");
    }
    assert!(cluster.run("register get big").text() == before);
}
