//! A backup and a restore of a stream.

use crate::collections::streams_helpers::{SAVED, elements_in, lone_server, saved_in};

#[test]
fn a_stream_comes_back_with_its_groups_and_commands_go_on_with_it() {
    for (stored, db) in [(1, 101), (16, 16)] {
        let cluster = lone_server();
        cluster.file("saved", &saved_in(stored));
        cluster.run_all(&["restore saved"]);
        let export = cluster.run("export -");
        assert_eq!(elements_in(export.text()), elements_in(SAVED));
        assert!(export.text().starts_with("{\"dkvs_export\":7,"), "{export:?}");

        let select = format!("SELECT {db}");
        cluster.redis(&[&select, "XGROUP CREATE empty g $ MKSTREAM"]);
        cluster.run_all(&["backup backup"]);
        for _ in 0..2 {
            cluster.check_redis(&[
                (&select, "OK"),
                ("XLEN log", "2"),
                ("XADD log 5-* c 1", "5-1"),
                ("XGROUP DELCONSUMER log g ann", "1"),
                ("XGROUP DESTROY empty g", "1"),
            ]);
            assert_eq!(cluster.run("restore --yes --json backup").json()["replaced"]["keys"], 2);
        }
    }
}
