//! The server and its check, run by root.

use std::os::unix::fs::{MetadataExt, chown};
use std::process::Command;

use crate::helpers::server::{command, ran, up_on_free_port};

#[test]
fn root_leaves_only_files_that_the_owner_of_the_directory_can_use() {
    const SERVICE: u32 = 4_242;
    let directory = tempfile::tempdir().unwrap();
    let (directory, data) = (directory.path(), directory.path().join("data"));
    // A server that is refilled has its old data there.
    std::fs::create_dir_all(data.join("dkvs-old")).unwrap();
    if chown(&data, Some(SERVICE), Some(SERVICE)).is_err() {
        return dkvs_tests::tools::skip("only root can give a directory away");
    }
    let (process, _) = up_on_free_port(directory, |port| {
        ["127.0.0.1", &port.to_string(), "--data-dir", "data"].map(str::to_owned).to_vec()
    });
    assert_eq!(process.end_with("TERM").status, Some(0));
    assert_eq!(ran(&mut command(directory, "check --data-dir data")).status, Some(0));
    let foreign =
        Command::new("find").arg(&data).args(["!", "-uid", "4242", "!", "-name", "dkvs-old"]).output();
    assert_eq!(String::from_utf8_lossy(&foreign.unwrap().stdout), "");
    assert_eq!(data.join("FORMAT").metadata().unwrap().gid(), SERVICE);
}
