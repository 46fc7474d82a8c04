//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use dkvs::{Client, ClientConfig, EndpointConfig};
use dkvs_auth::{Keys, Role};
use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::{HttpAnswer, http};
use dkvs_tests::keys::{credential, secrets, write_key};
use dkvs_tests::processes::binary;
use dkvs_tests::{PATIENCE, eventually, free_ports};

pub(crate) const KEY: &str = "/v2/keys/k";

pub(crate) const REGISTER: &str = "/v2/registers/1/k";

pub(crate) struct Server {
    pub(crate) fleet: Fleet,
    pub(crate) http: SocketAddr,
    pub(crate) redis: SocketAddr,
    pub(crate) client: Client,
}

/// A get with the credential `read`.
pub(crate) fn get(to: SocketAddr, path: &str, header: (&str, &str)) -> HttpAnswer {
    http(
        to,
        &format!("GET {path}"),
        &[("authorization", &format!("Bearer {}", credential(Role::Read))), header],
        b"",
    )
}

impl Server {
    pub(crate) async fn start(directory: &Path) -> Self {
        write_key(directory, &secrets());
        let mut fleet =
            Fleet::new(&binary("dkvs-server"), directory, 1, "cluster_key = \"cluster.key\"\nlog = \"info\"");
        let (http, redis) =
            (SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0])), fleet.configure_redis()[0]);
        fleet.configure(0, &format!("http = \"{http}\""));
        fleet.start(&[0]);
        let keys = Keys::client(secrets().credential(Role::Admin, "test"));
        let endpoint = EndpointConfig { keys, ..EndpointConfig::default() };
        // A put ends when its last server is silent, whatever its timeout. Here only a busy machine causes silence.
        let config =
            ClientConfig { timeout: PATIENCE, silence_max: PATIENCE, endpoint, ..ClientConfig::default() };
        let client = fleet.client(config).await;
        fleet.wait_for_votes(&client).await;
        Self { fleet, http, redis, client }
    }

    pub(crate) async fn write(&self, value: &'static str) {
        self.client.put("k", value).await.unwrap();
        self.client.register(1, "k").set(value).await.unwrap();
    }

    /// The id and the data of each event.
    pub(crate) fn events(&self, path: &str, headers: &str) -> impl Iterator<Item = (String, String)> + use<> {
        let mut stream = TcpStream::connect(self.http).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let head = format!(
            "host: localhost\r\naccept: text/event-stream\r\nauthorization: Bearer {}",
            credential(Role::Read)
        );
        write!(stream, "GET {path} HTTP/1.1\r\n{head}\r\nconnection: close\r\n{headers}\r\n").unwrap();
        let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
        assert_eq!(lines.next().unwrap(), "HTTP/1.0 200 OK");
        std::iter::from_fn(move || {
            Some((lines.find_map(|line| Some(line.strip_prefix("id: ")?.to_owned()))?, lines.next()?))
        })
    }

    pub(crate) async fn until_gauge(&self, name: &str, sum: f64) {
        eventually(name, async || {
            let metrics = http(self.http, "GET /metrics", &[], b"").text();
            let values = metrics
                .lines()
                .filter(|line| line.starts_with(name))
                .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
            (values.sum::<f64>() == sum).then_some(())
        })
        .await;
    }
}
