//! A real server freezes, its clients fail over, and it goes on.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use dkvs::ClientConfig;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::http;
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;
use dkvs_tests::{PATIENCE, eventually, free_ports};
use tempfile::TempDir;

/// The timeout that the manual gives to clients.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(500);

/// A bundle, the quorum keys and a namespace of registers.
const DATABASES: [u8; 3] = [0, 100, 101];

struct Servers {
    fleet: Fleet,
    redis: Vec<SocketAddr>,
    web: Vec<SocketAddr>,
    _directory: TempDir,
}

impl Servers {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 3, "");
        let redis = fleet.configure_redis();
        let web =
            Vec::from_iter(free_ports(3).into_iter().map(|port| SocketAddr::from(([127, 0, 0, 1], port))));
        for (server, address) in web.iter().enumerate() {
            fleet.configure(server, &format!("http = \"{address}\""));
        }
        fleet.start(&fleet.all());
        let client = fleet.client(ClientConfig { timeout: PATIENCE, ..ClientConfig::default() }).await;
        fleet.wait_for_votes(&client).await;
        Self { fleet, redis, web, _directory: directory }
    }
}

fn send(to: SocketAddr, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(to).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

/// A connection that the server has accepted, with this database selected.
fn select(to: SocketAddr, db: u8) -> TcpStream {
    let mut stream = send(to, &format!("SELECT {db}\r\n"));
    stream.read_exact(&mut [0; 5]).unwrap();
    stream
}

/// Lets the first client time out, and closes all. Only their sending sides close, so that the test can see when the
/// server is done with them.
fn give_up(clients: &mut [TcpStream]) {
    clients[0].set_read_timeout(Some(CLIENT_TIMEOUT)).unwrap();
    assert_eq!(clients[0].read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    for client in clients {
        client.shutdown(Shutdown::Write).unwrap();
    }
}

fn await_ends(clients: Vec<TcpStream>) {
    for mut client in clients {
        client.set_read_timeout(Some(PATIENCE)).unwrap();
        let ended = client.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
        assert!(matches!(ended, Ok(_) | Err(ErrorKind::ConnectionReset)), "{ended:?}");
    }
}

#[tokio::test]
async fn a_server_that_thaws_runs_the_redis_writes_of_clients_that_wait_and_no_others() {
    let Servers { fleet, redis, _directory, .. } = Servers::start().await;
    let writes = ["SET plain old", "MULTI\r\nSET multi old\r\nEXEC"];
    let pooled = DATABASES.map(|db| writes.map(|_| select(redis[0], db)));
    let mut patient = RawClient::select(redis[0], 0).await;

    fleet.pause(0);
    let mut gone = Vec::new();
    for (mut client, write) in pooled.into_iter().flatten().zip(writes.iter().cycle()) {
        client.write_all(format!("{write}\r\n").as_bytes()).unwrap();
        gone.push(client);
    }
    gone.extend(DATABASES.map(|db| send(redis[0], &format!("SELECT {db}\r\nSET unaccepted old\r\n"))));
    patient.send("SET patient waits\r\n").await;
    give_up(&mut gone);
    for db in DATABASES {
        let mut client = RawClient::select(redis[1], db).await;
        assert_eq!(client.last("SET plain new; SET multi new; SET unaccepted new").await, "OK");
    }
    fleet.signal(0, "CONT");
    await_ends(gone);

    assert_eq!(patient.reply().await, "OK");
    for db in DATABASES {
        let mut client = RawClient::select(redis[1], db).await;
        assert_eq!(client.ask("MGET plain multi unaccepted").await, "[new, new, new]", "{db}");
    }
}

#[tokio::test]
async fn a_server_that_thaws_runs_no_http_write_of_a_client_that_has_gone() {
    let Servers { fleet, web, _directory, .. } = Servers::start().await;
    let long = "x".repeat(100_000);
    let writes = [
        ("PUT", "/v2/keys/put?overwrite", "old"),
        ("PUT", "/v2/keys/long?overwrite", &long),
        ("DELETE", "/v2/keys/deleted?overwrite", ""),
        ("PUT", "/v2/registers/1/put", "old"),
    ];

    fleet.pause(0);
    let mut gone = Vec::from(writes.map(|(method, path, body)| {
        let head = format!("{method} {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}", body.len());
        send(web[0], &format!("{head}\r\n\r\n{body}"))
    }));
    give_up(&mut gone);
    let patience = [("dkvs-timeout", "30")];
    for (_, path, _) in writes {
        assert!(http(web[1], &format!("PUT {path}"), &patience, b"new").status < 300);
    }
    fleet.signal(0, "CONT");
    await_ends(gone);

    // This write follows whatever the server has begun.
    assert!(http(web[0], "PUT /v2/registers/1/later", &patience, b"new").status < 300);
    for (_, path, _) in writes {
        let path = path.trim_end_matches("?overwrite");
        assert_eq!(http(web[0], &format!("GET {path}"), &patience, b"").text(), "new", "{path}");
    }
}

#[tokio::test]
async fn a_healthy_server_runs_what_a_client_has_sent_before_closing() {
    let Servers { redis, fleet: _fleet, _directory, .. } = Servers::start().await;
    for db in DATABASES {
        drop(send(redis[0], &format!("SELECT {db}\r\nSET sent closed\r\n")));
        let is_written = async || {
            let mut client = RawClient::select(redis[1], db).await;
            (client.ask("GET sent").await == "closed").then_some(())
        };
        eventually("the write of a closed connection", is_written).await;
    }
}
