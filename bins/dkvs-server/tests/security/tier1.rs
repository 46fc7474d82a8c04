//! Who is served in a cluster with a key.

use std::path::Path;
use std::time::Duration;

use dkvs::{Bytes, Client, ClientConfig, EndpointConfig, Error, Keys, ServerIndex};

use crate::one_server::helpers::two_up;
use crate::security::helpers::{keygen, make_key};

async fn client(directory: &Path, port: u16, role: &str) -> Client {
    let line = keygen(directory, &["--client", "shop", "--role", role]).unwrap();
    let keys = Keys::client(line.parse().unwrap());
    let endpoint = EndpointConfig { keys, ..EndpointConfig::default() };
    let config = ClientConfig { timeout: Duration::from_secs(30), endpoint, ..ClientConfig::default() };
    Client::connect_with(&format!("127.0.0.1:{port}"), config).await.unwrap()
}

#[tokio::test]
async fn only_the_holders_of_credentials_are_served_and_each_in_its_role() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    make_key(path);
    let (_servers, ports) = two_up(path, &["--memory", "--cluster-key", "cluster.key"]);
    let writer = client(path, ports[0], "write").await;
    for value in [Bytes::from("short"), Bytes::from(vec![b'x'; 100_000])] {
        writer.put("k", value.clone()).w(2).await.unwrap();
        assert_eq!(writer.get("k").r(2).await.unwrap().value().unwrap(), Some(&value));
    }
    let refusal = |error: Error| error.to_string();
    let error = refusal(writer.status(ServerIndex::new(0)).await.unwrap_err());
    assert!(error.contains("this takes a credential with the role admin, not write"), "{error}");
    let reader = client(path, ports[1], "read").await;
    assert!(reader.get("k").await.unwrap().value().unwrap().is_some());
    let error = reader.put("k", "v").await.unwrap_err();
    assert!(error.nothing_was_written(), "{error}");
    assert!(error.to_string().contains("this takes a credential with the role write, not read"), "{error}");
    let admin = client(path, ports[0], "admin").await;
    assert!(admin.status(ServerIndex::new(0)).await.is_ok());

    let soon = ClientConfig { timeout: Duration::from_millis(300), ..ClientConfig::default() };
    let stranger = Client::connect_with(&format!("127.0.0.1:{}", ports[0]), soon).await;
    assert!(matches!(stranger, Err(Error::Unavailable(_))), "{stranger:?}");
}
