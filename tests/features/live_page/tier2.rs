//! The live page in a real browser, headless.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use dkvs::{Client, ClientConfig, Keys, Role};
use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::{fleet_with_front_ends, http};
use dkvs_tests::keys::{credential, secrets, write_key};
use dkvs_tests::processes::Process;
use dkvs_tests::tls::write_certificate;
use dkvs_tests::tools::has_tool;
use dkvs_tests::{eventually, free_ports};

use super::browser::{Page, has_browser};

const WATCHES: &str = include_str!("../../../docs/guides/watches.md");

/// A killed server must be red within this time.
const RED_MAX: Duration = Duration::from_secs(3);

/// Another program may take the processors just then. So this many kills may be looked at.
const TRIES: usize = 5;

#[tokio::test]
async fn the_live_page_finds_owners_and_shows_a_killed_server_within_3_s() {
    if !has_browser() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let (mut fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    let client = fleet.client(ClientConfig::default()).await;
    client.put("color", "green").w(3).await.unwrap();

    let mut page = Page::open(&format!("http://{}/", front_ends[0]));
    page.wait_for("document.querySelector('h1').textContent === 'All 3 servers are up'");
    page.wait_for_text("#servers", "free on disk");
    page.wait_for_text("#servers", concat!("release ", env!("CARGO_PKG_VERSION")));

    page.find("keys", "color");
    page.wait_for("document.querySelectorAll('#owners li').length === 3");
    let ring = client.ring();
    let owners = ring.owners_of_key(b"color", 3).iter().map(|owner| ring.servers()[*owner].name.to_string());
    let shown = page.value("[...document.querySelectorAll('#owners h3')].map(name => name.textContent)");
    assert_eq!(shown, serde_json::json!(owners.collect::<Vec<_>>()));
    page.wait_for(
        "document.getElementById('verdict').textContent.startsWith('All owners hold the same record.')",
    );

    client.register(3, "color").timeout(dkvs_tests::PATIENCE).set("blue").await.unwrap();
    page.find("103", "color");
    page.wait_for("document.getElementById('owners').textContent.includes('string of 4')");
    assert_eq!(page.value("location.search + location.hash"), "?db=103&q=color#color");
    page.wait_for("/3 of 3 servers.*[23] values/.test(document.getElementById('registers').textContent)");
    page.wait_for("document.getElementById('registers-title').textContent.startsWith('Redis databases')");

    // While the page's rounds hang, only the poll of the opened key can bring the new value.
    page.value(
        "{ const real = fetch; fetch = (path, options) => !path.includes('status') ? real(path, options) \
         : new Promise(go => window.resume = () => go((fetch = real)(path))); 0 }",
    );
    page.wait_for("window.resume");
    client.register(3, "color").timeout(dkvs_tests::PATIENCE).set("magenta").await.unwrap();
    page.wait_for_text("#value", "magenta");
    page.wait_for_text("#owners", "string of 7");
    page.value("resume()");

    let killed = fleet.address(2);
    let row = format!(
        "[...document.querySelectorAll('.servers li')].find(row => row.textContent.includes('{killed}'))"
    );
    let mut times = Vec::new();
    loop {
        let start = Instant::now();
        fleet.kill(&[2]);
        page.wait_for(&format!("{row}.className === 'bad'"));
        times.push(start.elapsed());
        let color = page.value(&format!("getComputedStyle({row}.querySelector('.state')).color"));
        assert_eq!(color, "rgb(194, 47, 27)", "it is red");
        if start.elapsed() <= RED_MAX {
            break;
        }
        assert!(times.len() < TRIES, "a killed server was red after {times:?}");
        fleet.start(&[2]);
        page.wait_for("document.querySelector('h1').textContent === 'All 3 servers are up'");
    }
    assert_eq!(
        page.value("document.querySelector('h1').textContent"),
        format!("1 of 3 servers is down: {killed}")
    );
    page.wait_for("document.querySelector('#registers .busy')?.textContent.includes('2 of 3 servers')");
    page.assert_no_script_errors();

    fleet.kill(&[1]);
    page.wait_for_text("#sub", "too few copies");
    assert!(!page.texts("#servers")[0].contains("answer for it"), "reads fail, so nobody does");

    // The page outlives the server that it came from.
    fleet.kill(&[0]);
    page.wait_for("document.querySelector('h1').textContent === 'The server of this page does not answer'");
    fleet.start(&[0, 1, 2]);
    page.wait_for("document.querySelector('h1').textContent === 'All 3 servers are up'");
}

/// Starts three servers with a key, and nginx with the lines in docs/guides/http.md and docs/guides/watches.md. Returns
/// nginx's address too. `upstream` has the servers that nginx asks in turn.
async fn behind_nginx(directory: &Path, upstream: [usize; 3]) -> (Fleet, Process, SocketAddr) {
    write_key(directory, &secrets());
    let (fleet, front_ends) = fleet_with_front_ends(directory, "cluster_key = \"cluster.key\"");
    let ports = free_ports(2);
    let proxy = SocketAddr::from(([127, 0, 0, 1], ports[0]));
    let paths =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path t;"));
    // The browser trusts no certificate of a test, so it gets a port without TLS.
    let guide = include_str!("../../../docs/guides/http.md");
    let below_a_path = block(guide.split_once("```nginx").unwrap().1, "nginx");
    let for_visitors = block(WATCHES, "nginx").replace("CREDENTIAL", &credential(Role::Read));
    let mut config = block(guide, "nginx")
        .replace("location / {", &format!("{below_a_path} {for_visitors} location / {{"))
        .replace("listen 443 ssl;", &format!("listen 127.0.0.1:{} ssl; listen {proxy};", ports[1]))
        .replace(
            "http {",
            &format!("daemon off; master_process off; pid pid; http {{ access_log off; {}", paths.concat()),
        );
    for (host, server) in ["kv1", "kv2", "kv3"].into_iter().zip(upstream) {
        config = config.replace(&format!("{host}:8080"), &front_ends[server].to_string());
    }
    write_certificate(directory);
    std::fs::write(directory.join("nginx.conf"), config).unwrap();
    let mut nginx = Command::new("nginx");
    nginx.arg("-p").arg(directory).args(["-c", "nginx.conf", "-e", "stderr"]);
    let nginx = Process::spawn(&mut nginx, Stdio::null());
    eventually("nginx to listen", async || TcpStream::connect(proxy).ok()).await;
    (fleet, nginx, proxy)
}

async fn writer(fleet: &Fleet) -> Client {
    let mut config = ClientConfig { timeout: dkvs_tests::PATIENCE, ..ClientConfig::default() };
    config.endpoint.keys = Keys::client(secrets().credential(Role::Write, "shop"));
    fleet.client(config).await
}

#[tokio::test]
async fn a_visitor_behind_nginx_follows_one_key_and_can_do_nothing_else() {
    if !has_tool("nginx", &["-v"]) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let (fleet, _nginx, proxy) = behind_nginx(directory.path(), [0; 3]).await;
    writer(&fleet).await.put("color", "green").await.unwrap();
    let mut stream = TcpStream::connect(proxy).unwrap();
    stream.set_read_timeout(Some(dkvs_tests::PATIENCE)).unwrap();
    // DKVS would refuse this option, if it arrived.
    write!(stream, "GET /live/color?r=9 HTTP/1.0\r\n\r\n").unwrap();
    let event = BufReader::new(stream).lines().map(Result::unwrap).find(|line| line.starts_with("data:"));
    assert!(event.as_ref().is_some_and(|event| event.contains("green")), "{event:?}");
    for (request, status) in [
        ("DELETE /live/color?overwrite", 403),
        ("GET /live/color/../../v2/keys/color", 401),
        ("GET /v2/keys/color", 401),
        ("GET /metrics", 401),
        ("GET /dkvs/metrics", 401),
    ] {
        assert_eq!(http(proxy, request, &[("host", "localhost")], b"").status, status, "{request}");
    }
}

#[tokio::test]
async fn a_browser_behind_nginx_follows_a_key_through_a_restart_of_its_server() {
    if !has_browser() || !has_tool("nginx", &["-v"]) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let (mut fleet, _nginx, proxy) = behind_nginx(directory.path(), [0; 3]).await;

    let mut page = Page::open(&format!("http://{proxy}/"));
    let script = block(WATCHES, "js").replace('\n', " ");
    page.value(&format!("{{ window.show = state => window.shown = state.values[0]?.value; {script} 0 }}"));
    let admin = credential(Role::Admin);
    let put = format!(
        "fetch('/v2/keys/color?overwrite', {{ method: 'PUT', body: 'red', \
         headers: {{ authorization: 'Bearer {admin}' }} }}).then(answer => answer.status)"
    );
    assert_eq!(page.value(&put), 204);
    page.wait_for("window.shown === 'red'");

    fleet.kill(&[0]);
    let client = writer(&fleet).await;
    client.put("color", "green").await.unwrap();
    // The proxy's error makes a browser give up, unless the script opens the stream again.
    page.value(
        "{ const Real = EventSource; EventSource = class extends Real { \
         constructor(url) { super(url); window.reopened = true } }; 0 }",
    );
    page.wait_for("window.reopened");
    fleet.start(&[0]);
    page.wait_for("window.shown === 'green'");
    client.put("color", "blue").await.unwrap();
    page.wait_for("window.shown === 'blue'");

    page.value(&format!("sessionStorage.setItem('credential', '{admin}') ?? 0"));
    page.value(&format!("!open http://{proxy}/dkvs/#color"));
    page.wait_for_text("#value", "blue");
    page.wait_for_text("#owners", "Owner 3");
    let stays_below = "performance.getEntriesByType('resource').every(({ name }) => name.includes('/dkvs/'))";
    assert_eq!(page.value(stays_below), true);
}

#[tokio::test]
async fn the_live_page_behind_nginx_works_while_one_of_its_servers_is_down() {
    if !has_browser() || !has_tool("nginx", &["-v"]) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let (mut fleet, _nginx, proxy) = behind_nginx(directory.path(), [0, 1, 2]).await;
    writer(&fleet).await.put("color", "green").await.unwrap();
    let mut page = Page::open(&format!("http://{proxy}/dkvs/#color"));
    page.submit("credential", &credential(Role::Read));
    page.wait_for_text("#value", "green");

    fleet.kill(&[2]);
    // nginx sends every third request to the dead server.
    let failures = page.value(
        "(async () => { const failures = []; for (let read = 0; read < 30; read++) \
         await askValue('keys', { key: 'color' }, new AbortController().signal) \
         .catch(error => failures.push(error.message)); \
         return failures })()",
    );
    assert_eq!(failures, serde_json::json!([]));
    page.assert_no_script_errors();
}

/// The first block of a page in this language.
fn block<'p>(page: &'p str, language: &str) -> &'p str {
    page.split_once(&format!("```{language}\n")).unwrap().1.split_once("```").unwrap().0
}

#[test]
fn the_live_page_shows_a_health_state_with_its_cure() {
    if !has_browser() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let (mut fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    assert!(fleet.terminate(2).success());
    fleet.configure(2, "disk_free_bytes_min = 1000000000000000000");
    fleet.start(&[2]);
    let mut page = Page::open(&format!("http://{}/", front_ends[0]));
    page.wait_for(&format!("document.querySelector('h1').textContent === '{}: disk full'", fleet.address(2)));
    page.wait_for("document.getElementById('sub').textContent.endsWith('Make space on the disk.')");
    page.assert_no_script_errors();
}

#[test]
fn the_live_page_tells_of_siblings_and_of_stopped_registers() {
    if !has_browser() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let web = format!("127.{}.0.1:8080", 1 + free_ports(1)[0] % 250);
    let arguments = ["--datacenters", "--memory", "--base-port", "0", "--redis", "off", "--http", &web];
    let servers = Process::server(directory.path(), &arguments);
    for value in ["milk", "tea"] {
        let put =
            || http(web.parse().unwrap(), "PUT /v2/keys/cart", &[("dkvs-context", "none")], value.as_bytes());
        while put().status != 204 {}
    }
    let mut page = Page::open(&format!("http://{web}/#cart"));
    page.wait_for("/has \\d+ siblings/.test(document.getElementById('verdict').textContent)");
    page.wait_for("/in eu.*in us|in us.*in eu/.test(document.getElementById('owners').textContent)");
    servers.signal("USR1");
    page.wait_for(
        "document.querySelector('h1').textContent === 'us cannot be reached, and registers have stopped'",
    );
    let told = page.texts("#sub").concat().to_lowercase();
    let (going_on, failing) = told.split_once("go on").unwrap();
    assert!(going_on.contains("counters") && !failing.contains("counters"), "{told}");
    page.assert_no_script_errors();
}
