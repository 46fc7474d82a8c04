//! A credential that is limited to some databases reaches no others by HTTP, by DKVS's own protocol, or by
//! `dkvs-client`.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use dkvs::{Bytes, Client, ClientConfig, EndpointConfig, Keys, Partition, ServerIndex};
use dkvs_auth::Role;
use dkvs_commands::{Command as RegisterCommand, Reply};
use dkvs_core::causal::record::OpId;
use dkvs_core::register::name_of;
use dkvs_proto::message::Durability;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, List};
use dkvs_proto::message::front_end::FrontEndAsk;
use dkvs_proto::message::pages::{ReadPages, WritePages};
use dkvs_proto::message::register::Effect;
use dkvs_proto::message::register::{Action, Order, Outcome, Propose, ReadRegisters};
use dkvs_proto::message::run::{ReadRun, RunNames, RunPart, RunWrite, WriteRun};
use dkvs_proto::message::watch::{Interest, Watch};
use dkvs_proto::page::Descriptor;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::http;
use dkvs_tests::keys::{credential, limited, secrets, write_key};
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;
use dkvs_tests::{PATIENCE, SILENCE_MAX, eventually, free_ports};
use tokio::time::Instant;

const OWNER: ServerIndex = ServerIndex::new(0);

/// One server with a key and both front ends.
struct Server {
    fleet: Fleet,
    web: SocketAddr,
    redis: SocketAddr,
}

impl Server {
    async fn start(directory: &Path) -> Self {
        write_key(directory, &secrets());
        let mut fleet = Fleet::new(&binary("dkvs-server"), directory, 1, "cluster_key = \"cluster.key\"");
        let redis = fleet.configure_redis()[0];
        let web = SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0]));
        fleet.configure(0, &format!("http = \"{web}\""));
        fleet.start(&[0]);
        let server = Self { fleet, web, redis };
        server.fleet.wait_for_votes(&server.client(&credential(Role::Admin)).await).await;
        server
    }

    async fn client(&self, line: &str) -> Client {
        let endpoint =
            EndpointConfig { keys: Keys::client(line.parse().unwrap()), ..EndpointConfig::default() };
        let config =
            ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, endpoint, ..ClientConfig::default() };
        let client = self.fleet.client(config).await;
        client.refresh().await.unwrap();
        client
    }

    /// Sends Redis commands as an admin, and returns the last reply.
    async fn redis(&self, commands: &str) -> String {
        RawClient::connect(self.redis)
            .await
            .last(&format!("AUTH {}; {commands}", credential(Role::Admin)))
            .await
    }
}

/// Sends one request, and returns its answer or the text of its refusal.
async fn ask(client: &Client, request: ClientRequest) -> Result<ClientAnswer, String> {
    let driver = client.driver();
    let answer = driver.ask_owner(&driver.snapshot(), OWNER, request, Instant::now() + PATIENCE, false).await;
    answer.unwrap().map_err(|report| format!("{report:?}"))
}

fn list_all(client: &Client) -> List {
    List {
        ring: client.ring().id(),
        owner: OWNER,
        from: Partition::new(0),
        after: Bytes::new(),
        last: Partition::new(u16::MAX),
        records_max: 1,
    }
}

fn propose(client: &Client, names: &[&Bytes]) -> ClientRequest {
    let fetch = |name: &&Bytes| Order {
        name: (*name).clone(),
        action: Action::Read(RegisterCommand::FetchStored.encode()),
    };
    ClientRequest::Propose(Propose {
        ring: client.ring().id(),
        owner: OWNER,
        passed_over: Vec::new(),
        timeout_ms: 30_000,
        orders: names.iter().map(fetch).collect(),
    })
}

#[tokio::test]
async fn http_serves_only_the_databases_of_the_limit() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path()).await;
    assert_eq!(server.redis("SELECT 1; SET k v; SELECT 2; SET k v").await, "OK");
    let ask = |line: &str, request: &str| {
        let body: &[u8] = if request.starts_with("PUT") { b"v" } else { b"" };
        // The header of a proxy ends the trust that loopback has for the metrics.
        http(server.web, request, &[("authorization", &format!("Bearer {line}")), ("via", "proxy")], body)
    };
    let team = limited("1,102");
    for request in
        ["PUT /v2/registers/2/k", "GET /v2/registers/2", "GET /v2/browse/1/value?key=k", "GET /v2/ring"]
    {
        let answer = ask(&team, request);
        assert!(answer.status < 300, "{request}: {answer:?}");
    }
    for request in [
        "GET /v2/keys/k",
        "PUT /v2/keys/k?overwrite",
        "GET /v2/items/p",
        "GET /v2/counters/c",
        "GET /v2/sets/s",
        "GET /v2/hashes/h",
        "GET /v2/registers/1",
        "GET /v2/registers/1/k",
        "GET /v2/registers/~31/k?escape=tilde",
        "PUT /v2/locks/1/k",
        "GET /v2/browse/keys",
        "GET /v2/browse/items",
        "GET /v2/browse/2",
        "GET /v2/browse/2/value?key=k",
        "GET /v2/browse/33",
        "GET /metrics",
    ] {
        let answer = ask(&team, request);
        assert!(
            answer.status == 403 && answer.text().contains("limited to --db 1,102"),
            "{request}: {answer:?}"
        );
    }
    assert_eq!(ask(&limited("100"), "PUT /v2/keys/k?overwrite").status, 204);

    let listed = |line: &str| {
        let overview = ask(line, "GET /v2/browse").json();
        Vec::from_iter(
            overview["databases"].as_array().into_iter().flatten().filter_map(|it| it["db"].as_u64()),
        )
    };
    let all_are_counted = async || {
        let all = listed(&credential(Role::Read));
        [1, 2, 102].iter().all(|db| all.contains(db)).then_some(())
    };
    eventually("all databases are counted", all_are_counted).await;
    assert_eq!(listed(&team), [1, 102]);
}

#[tokio::test]
async fn each_request_is_checked_by_the_keys_that_it_touches() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path()).await;
    let team = server.client(&limited("101")).await;
    for value in [Bytes::from("short"), Bytes::from(vec![b'x'; 100_000])] {
        team.register(1, "k").set(value).await.unwrap();
    }
    assert!(team.register(1, "k").get().await.unwrap().is_some());
    let refusals = [
        team.put("k", "v").await.unwrap_err().to_string(),
        team.get("k").await.unwrap_err().to_string(),
        team.register(2, "k").set("v").await.unwrap_err().to_string(),
        team.register(2, "k").get().await.unwrap_err().to_string(),
    ];
    assert!(refusals.iter().all(|text| text.contains("limited to --db 101")), "{refusals:#?}");
    server.client(&limited("100")).await.put("k", "v").await.unwrap();

    let ring = team.ring().id();
    let own = name_of(1, b"k");
    let foreign = name_of(2, b"k");
    let read_run =
        |names| ClientRequest::ReadRun(ReadRun { list: list_all(&team), names, wanted: RunPart::Values });
    let write_run = |are_registers, key: &Bytes| {
        let op = OpId { client: 1, sequence: 1 };
        let writes = vec![RunWrite { key: key.clone(), op, value: None }];
        ClientRequest::WriteRun(WriteRun {
            ring,
            owner: OWNER,
            are_registers,
            durability: Durability::Memory,
            writes,
        })
    };
    let watch = |interest| {
        let add = vec![(1, interest)];
        ClientRequest::Watch(Watch {
            ring,
            owner: OWNER,
            session: 1,
            sequence: 1,
            revision: 1,
            heard: 0,
            add,
            remove: Vec::new(),
        })
    };
    let names = vec![own.clone(), foreign.clone()];
    for request in [
        ClientRequest::List(list_all(&team), RunNames::Keys),
        ClientRequest::List(list_all(&team), RunNames::Items),
        ClientRequest::List(list_all(&team), RunNames::Registers(2)),
        ClientRequest::ReadRegisters(ReadRegisters { ring, owner: OWNER, command: Bytes::new(), names }),
        propose(&team, &[&own, &foreign]),
        ClientRequest::ReadPages(ReadPages {
            name: foreign.clone(),
            pin: None,
            ids: Vec::new(),
            prefetch: Bytes::new(),
        }),
        read_run(RunNames::Keys),
        read_run(RunNames::Registers(2)),
        write_run(false, &own),
        write_run(true, &foreign),
        watch(Interest::Key(own.clone())),
        watch(Interest::Register {
            name: foreign.clone(),
            command: RegisterCommand::Fetch.encode(),
            is_reply_only: false,
        }),
        ClientRequest::LargestCollections,
        ClientRequest::FrontEnd(FrontEndAsk::Publish(Vec::new())),
    ] {
        let answer = ask(&team, request.clone()).await;
        assert!(
            answer.as_ref().is_err_and(|text| text.contains("limited to --db 101")),
            "{request:?}: {answer:?}"
        );
    }
}

#[tokio::test]
async fn a_listing_has_no_key_of_another_database_as_its_cursor() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path()).await;
    let admin = server.client(&credential(Role::Admin)).await;
    // Equal keys share a partition, so the databases alternate on the disk.
    for key in 0..10 {
        for db in [1, 2] {
            admin.register(db, format!("k{key}")).set("v").await.unwrap();
        }
    }
    let team = server.client(&limited("101")).await;
    let mut list = list_all(&team);
    let mut found = 0;
    loop {
        let answer = ask(&team, ClientRequest::List(list.clone(), RunNames::Registers(1))).await;
        let Ok(ClientAnswer::List(listed)) = answer else { panic!("{answer:?}") };
        found += listed.keys.len();
        let Some(cursor) = listed.reached else { break };
        assert_eq!(cursor.0[0], 1, "{cursor:?}");
        list.after = cursor.0;
    }
    assert_eq!(found, 10);
}

#[tokio::test]
async fn the_id_of_a_page_reaches_no_other_database() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path()).await;
    let elements = vec!["e".repeat(100); 200].join(" ");
    assert_eq!(server.redis(&format!("SELECT 102; RPUSH list {elements}")).await, "200");
    let name = name_of(2, b"list");
    let owner = server.client(&limited("102")).await;
    let answer = ask(&owner, propose(&owner, &[&name])).await;
    let Ok(ClientAnswer::Proposed(outcomes)) = &answer else { panic!("{answer:?}") };
    let [Outcome::Done { reply, .. }] = &outcomes[..] else { panic!("{outcomes:?}") };
    let Some(Reply::Timed(value, _)) = Reply::decode(reply) else { panic!("{reply:?}") };
    let root = Descriptor::root_of(value.as_ref()).unwrap();

    let read = |name| {
        ClientRequest::ReadPages(ReadPages { name, pin: None, ids: vec![root], prefetch: Bytes::new() })
    };
    let answer = ask(&owner, read(name)).await;
    let Ok(ClientAnswer::Pages(pages)) = answer else { panic!("{answer:?}") };
    assert_eq!(pages.len(), 1);
    let team = server.client(&limited("101")).await;
    assert_eq!(ask(&team, read(name_of(1, b"list"))).await, Ok(ClientAnswer::Pages(Vec::new())));
    let upload =
        ClientRequest::WritePages(WritePages { name: name_of(1, b"list"), root, pages }, Effect::Put);
    assert!(ask(&team, upload).await.is_err_and(|text| text.contains("limited to --db 101")));
}

#[tokio::test]
async fn keygen_makes_a_limited_credential_which_makes_no_backup() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let server = Server::start(path).await;
    let keygen = |role| {
        let arguments = ["keygen", "--client", "team", "--role", role, "--db", "100,1"];
        Command::new(binary("dkvs-server")).args(arguments).current_dir(path).output().unwrap()
    };
    let line = String::from_utf8(keygen("write").stdout).unwrap();
    assert_eq!(line.trim(), limited("1,100"));
    for role in ["monitor", "admin"] {
        let refused = keygen(role);
        assert!(
            refused.stdout.is_empty() && String::from_utf8_lossy(&refused.stderr).contains("leave out --db")
        );
    }

    let client = |line: &str, arguments: &str| {
        let mut client = Command::new(binary("dkvs-client"));
        client.args(["--timeout", "30s", "--connect", &server.fleet.address(0).to_string()]);
        client.args(arguments.split(' ')).env("DKVS_CREDENTIAL", line).current_dir(path).output().unwrap()
    };
    assert!(client(&line, "put k v").status.success());
    assert!(client(&credential(Role::Read), "backup all.gz").status.success());
    let from_redis = format!("import redis://{}/1", server.redis);
    for arguments in ["backup own", "export own", "restore all.gz --yes", "import all.gz", &from_redis] {
        let refused = client(&line, arguments);
        let text = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && text.contains("limited to --db 1,100"), "{arguments}: {text}");
    }
    assert!(!path.join("own").exists());

    assert!(client(&line, "keys").status.success());
    for arguments in ["keys", "keys --partitions", "keys --db 101", "largest", "dump-ring"] {
        let refused = client(&limited("1,2"), arguments);
        let text = String::from_utf8_lossy(&refused.stderr);
        assert!(
            refused.status.code() == Some(4) && text.contains("limited to --db 1,2"),
            "{arguments}: {text}"
        );
    }
}
