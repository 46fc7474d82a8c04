//! Bundles as an operator sees them, with real programs.

use std::process::Command;

use dkvs_tests::eventually;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;

#[tokio::test]
async fn database_0_is_a_bundle_which_tools_show_under_that_number() {
    let directory = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 3, "");
    let redis = fleet.configure_redis()[0];
    fleet.start(&fleet.all());
    let replies = async |commands: &str, expected: &str| {
        let ask =
            async || RawClient::connect(redis).await.last(commands).await.contains(expected).then_some(());
        eventually(commands, ask).await;
    };
    replies("MSETNX a 1 b 2; MGET a b", "[1, 2]").await;
    replies("INFO keyspace", "db0:keys=2,").await;
    replies("CONFIG GET databases", "[databases, 32]").await;
    replies("SELECT 32", "out of range").await;

    for (command, expected) in [
        ("status", "BUNDLE KEYS BYTES FULL WRITER 0 2 "),
        ("status", "0% 127.0.0.1:"),
        ("largest", "0% 0 bundle (all keys)"),
        ("explain --db 0 a", " bundle, "),
    ] {
        let shows = async || {
            let mut client = Command::new(binary("dkvs-client"));
            let output = client.args(command.split(' ')).current_dir(&directory).output().unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            Vec::from_iter(text.split_whitespace()).join(" ").contains(expected).then_some(())
        };
        eventually(command, shows).await;
    }
}
