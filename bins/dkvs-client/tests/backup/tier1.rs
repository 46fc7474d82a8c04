//! Making and verifying backups.

use serde_json::json;

use crate::backup::helpers::verify;
use crate::export::helpers::fill;
use crate::helpers::cluster::Cluster;
use crate::registers::helpers::FORMAT_2;

#[test]
fn a_backup_has_both_kinds_of_keys_and_tells_its_time() {
    let cluster = Cluster::start();
    fill(&cluster);
    assert_eq!(cluster.run_with_stdin("import -", FORMAT_2.as_bytes()).code, 0);
    let made = cluster.run("backup --json all.gz").json();
    let file = cluster.read("all.gz");
    let found = verify(&file, &["--json"]).json();
    for (field, value) in [("keys", 14), ("with_siblings", 2), ("registers", 7), ("file_bytes", file.len())] {
        assert_eq!((&made[field], &found[field]), (&json!(value), &json!(value)), "{field}");
    }
    assert!(found["started"].is_u64() && found["started"] == made["started"], "{found}");
    let text = verify(&file, &[]);
    assert!(text.text().starts_with("OK a backup from 20") && text.stderr.is_empty(), "{text:?}");
    #[cfg(unix)]
    {
        let metadata = cluster.directory.path().join("all.gz").metadata().unwrap();
        assert_eq!(std::os::unix::fs::PermissionsExt::mode(&metadata.permissions()) & 0o777, 0o600);
    }
    for stdout in ["-", "/dev/stdout"] {
        let piped = cluster.run_args(["backup", stdout]).stdout;
        assert_eq!(cluster.run_with_stdin("verify --json -", &piped).json()["keys"], 14);
    }
    assert_eq!(cluster.run("import --json all.gz").json()["keys"], 14, "a backup is an export too");
    cluster.run("backup all.zst").is_usage_error("a backup is gzip");
}
