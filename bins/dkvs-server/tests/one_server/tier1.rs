//! One server: its initial pairs and its configuration file.

use std::fs;

use dkvs::{Bytes, Client};

use crate::helpers::server::{Ended, up, up_on_free_port};
use crate::one_server::helpers::{arguments, two_up};

#[tokio::test]
async fn the_same_initial_pair_on_two_servers_is_one_value_older_than_any_put() {
    let directory = tempfile::tempdir().unwrap();
    let ([first, second], ports) = two_up(directory.path(), &["a", "1"]);
    assert!(first.banner.contains("one of the 2 of servers.txt"), "{}", first.banner);
    assert!(first.banner.contains("1 from the command line"), "{}", first.banner);
    let client = Client::connect(&format!("127.0.0.1:{}", ports[1])).await.unwrap();
    let got = client.get("a").r(2).await.unwrap();
    assert_eq!(got.value().unwrap(), Some(&Bytes::from("1")));
    client.put("a", "2").w(2).await.unwrap();

    // The next start has the same initial pair. The deleted value must not return.
    assert_eq!(first.end_with("TERM").status, Some(0));
    let port = ports[0].to_string();
    let again = up(directory.path(), &["127.0.0.1", &port, "a", "1"]);
    let got = client.get("a").r(2).await.unwrap();
    assert_eq!(got.value().unwrap(), Some(&Bytes::from("2")));
    drop((again, second));
}

#[tokio::test]
async fn a_configuration_file_describes_a_server_and_flags_override_it() {
    let directory = tempfile::tempdir().unwrap();
    let configs = directory.path().join("configs");
    fs::create_dir(&configs).unwrap();
    let write = |port: u16| {
        let settings = format!(
            "listen = \"127.0.0.1:{port}\"\nring_file = \"ring.txt\"\ndata_dir = \"data\"\n\
             value_len_max = 3\ndurability = \"interval\"\nlog = \"error\"\nlog_format = \"json\"\n"
        );
        fs::write(configs.join("dkvs.toml"), settings).unwrap();
        fs::write(configs.join("ring.txt"), format!("127.0.0.1 {port} 1\n")).unwrap();
        arguments(&["--config", "configs/dkvs.toml", "--log", "info"])
    };
    let (process, port) = up_on_free_port(directory.path(), write);
    assert!(process.banner.contains("the only one of configs/ring.txt"), "{}", process.banner);
    assert!(process.banner.contains("a power cut loses the last moment"), "{}", process.banner);
    assert!(configs.join("data/store").is_dir(), "a relative path starts at the file's directory");
    let client = Client::connect(&format!("127.0.0.1:{port}")).await.unwrap();
    client.put("a", "123").await.unwrap();
    assert!(client.put("a", "1234").await.unwrap_err().nothing_was_written());
    let Ended { status, stderr, .. } = process.end_with("TERM");
    assert_eq!(status, Some(0));
    assert!(stderr.lines().all(|line| line.starts_with("{\"timestamp\":")), "{stderr}");
    assert!(stderr.contains("\"start\":\"New\""), "the flag's level counts: {stderr}");
}
