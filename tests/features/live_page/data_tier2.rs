//! Browsing keys on the live page.

use std::net::SocketAddr;
use std::time::Instant;

use dkvs::ClientConfig;
use dkvs_auth::Role;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::{fleet_with_front_ends, http};
use dkvs_tests::keys::{credential, secrets, write_key};
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;
use dkvs_tests::{PATIENCE, eventually, free_ports};
use tempfile::TempDir;

use super::browser::{Page, has_browser};

/// HTML, the syntax of URLs, a terminal's escape, a change of writing direction, a byte that is no UTF-8, and the
/// text that stands for that byte.
const ODD: &[u8] = b"<img src=x>&amp;+%41#/../\x1b[1m\n\xe2\x80\xae\xc3\xa9\xff\\xff";
pub(super) const ODD_SHOWN: &str = r"<img src=x>&amp;+%41#/../\x1b[1m\n\u{202e}é\xff\\xff";
const ODD_JSON: &str = r#"{"base64":"PGltZyBzcmM9eD4mYW1wOyslNDEjLy4uLxtbMW0K4oCuw6n/XHhmZg=="}"#;

/// One server with both front ends. In all that is sent to it, `ODD` stands for those bytes.
pub(super) struct Site {
    pub(super) web: SocketAddr,
    redis: RawClient,
    _fleet: Fleet,
    _directory: TempDir,
}

impl Site {
    pub(super) async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let web = SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0]));
        let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 1, &format!("http = \"{web}\""));
        let redis = fleet.configure_redis()[0];
        fleet.start(&[0]);
        fleet.wait_for_votes(&fleet.client(ClientConfig::default()).await).await;
        Self { web, redis: RawClient::connect(redis).await, _fleet: fleet, _directory: directory }
    }

    pub(super) fn page(&self) -> Page {
        Page::open(&format!("http://{}/", self.web))
    }

    /// Writes without having seen any value, so a second put makes a sibling.
    pub(super) fn put(&self, path: &str, value: &[u8]) {
        let headers = [("dkvs-context", "none"), ("dkvs-timeout", "60")];
        let answer = http(self.web, &format!("PUT /v2/{}", with_odd(path, "%")), &headers, value);
        assert!(answer.status < 300, "{path}: {}", answer.text());
    }

    fn post(&self, path: &str, json: &str) {
        let request = format!("POST /v2/{}", with_odd(path, "%"));
        let answer =
            http(self.web, &request, &[("dkvs-timeout", "60")], json.replace("ODD", ODD_JSON).as_bytes());
        assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    }

    /// Runs one command, whose words may have any bytes.
    pub(super) async fn call(&mut self, words: &[&[u8]]) {
        let mut request = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            request.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
        }
        self.redis.send(request).await;
        let reply = self.redis.reply_bytes().await;
        assert!(!reply.starts_with(b"-"), "{}", reply.escape_ascii());
    }

    pub(super) fn page_at(&self, address: &str) -> Page {
        Page::open(&format!("http://{}/{address}", self.web))
    }

    pub(super) async fn run(&mut self, commands: &str) {
        for command in commands.split("; ") {
            let words =
                Vec::from_iter(command.split(' ').map(|word| format!("\"{}\"", with_odd(word, r"\x"))));
            self.redis.send(words.join(" ") + "\r\n").await;
            let reply = self.redis.reply_bytes().await;
            assert!(!reply.starts_with(b"-"), "{command}: {}", reply.escape_ascii());
        }
    }
}

/// Replaces `ODD` by its bytes in hexadecimal, each after `escape`.
fn with_odd(text: &str, escape: &str) -> String {
    text.replace("ODD", &Vec::from_iter(ODD.iter().map(|byte| format!("{escape}{byte:02x}"))).concat())
}

/// Types the name of a key, and checks its kind and all users' text in its view.
fn check_key(page: &mut Page, space: &str, key: &str, kind: &str, texts: &[&str]) {
    let shown = |text: &str| text.replace("ODD", ODD_SHOWN);
    page.find(space, &shown(key));
    page.wait_for_text("#summary", kind);
    assert_eq!(page.texts("#name"), [shown(key)]);
    assert_eq!(page.texts("#keys .bytes"), [shown(key)]);
    assert_eq!(page.texts("#keys .kind"), [kind]);
    assert_eq!(
        page.texts("#value .bytes"),
        Vec::from_iter(texts.iter().copied().map(shown)),
        "{key} in {space}"
    );
    page.wait_for_text("#verdict", "There is one copy.");
    assert_eq!(page.value("document.images.length"), 0);
}

#[tokio::test]
async fn quorum_keys_and_items_open_with_any_bytes_as_text() {
    if !has_browser() {
        return;
    }
    let site = Site::start().await;
    site.put("keys/cartODD", b"milk");
    site.put("keys/cartODD", ODD);
    site.put("keys/~2e~2e?escape=tilde&ttl=1209600", br#"{"id":12345678901234567890}"#);
    site.post("counters/viewsODD", r#"{"add":42}"#);
    site.post("sets/tagsODD", r#"{"add":[ODD]}"#);
    site.post("hashes/userODD", r#"{"set":[[ODD,ODD]]}"#);
    site.put("items/roomODD/b", b" ");
    site.put("items/roomODD/aODD", ODD);

    let page = &mut site.page();
    page.wait_for_text("#listed", "5 keys");
    check_key(page, "keys", "cartODD", "2 siblings", &["ODD", "milk"]);
    check_key(page, "keys", "..", "string", &["{\n  \"id\": 12345678901234567890\n}"]);
    assert_eq!(page.texts("#keys time"), ["14 days"]);
    check_key(page, "keys", "viewsODD", "counter", &["42"]);
    check_key(page, "keys", "userODD", "hash", &["ODD", "ODD"]);
    check_key(page, "keys", "tagsODD", "set", &["ODD"]);
    page.wait_for_text("#owners", "set that merges");
    check_key(page, "items", "roomODD", "items", &["aODD", "ODD", "b", r"\x20"]);
    page.click("#value [data-id=b]");
    page.wait_for_text("#place-title", "Where the item b lives");

    // A partition key that is sought among the quorum keys leads to its items, and Back leads back.
    page.find("keys", &format!("room{ODD_SHOWN}"));
    page.click("#value .link");
    page.wait_for_text("#summary", "2 items");
    page.value("history.back()");
    page.wait_for_text("#value", "Open it under “Items”");

    site.put("keys/quote", br#"["say \"hi\"\n\\"]"#);
    check_key(
        page,
        "keys",
        "quote",
        "string",
        &[concat!("[\n  ", r#""say \"hi\""#, "\n  ", r#"\\""#, "\n]")],
    );

    // A binary value in a table does not take an element for each byte.
    site.put("items/photos/a", &[0xff; 50]);
    check_key(page, "items", "photos", "items", &["a", &r"\xff".repeat(50)]);
    assert_eq!(page.texts("#value .escape, #value .dense").len(), 1);

    page.submit("prefix", r"C:\dir");
    page.wait_for_text("#listed", r"Write a backslash as \\");
    page.assert_no_script_errors();
}

#[tokio::test]
async fn registers_bundles_and_locks_open_with_any_bytes_as_text() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    let page = &mut site.page();
    for db in ["101", "0"] {
        site.run(&format!(
            "SELECT {db}; SET aODD ODD; HSET bODD ODD ODD; RPUSH cODD ODD last; SADD dODD ODD; \
             ZADD eODD 2 ODD 1.5 low; XADD fODD 1-1 ODD ODD; XGROUP CREATE fODD ODD 0"
        ))
        .await;
        check_key(page, db, "aODD", "string", &["ODD"]);
        check_key(page, db, "bODD", "hash", &["ODD", "ODD"]);
        check_key(page, db, "cODD", "list", &["0", "ODD", "1", "last"]);
        check_key(page, db, "dODD", "set", &["ODD"]);
        check_key(page, db, "eODD", "sorted set", &["low", "1.5", "ODD", "2"]);
        check_key(page, db, "fODD", "stream", &["ODD", "0-0", "1-1", "ODD", "ODD"]);
    }
    page.wait_for_text("#owners", "bundle of");

    site.put("locks/2/ODD?ttl=600&holder=%3Cimg%3E", b"");
    let wait = with_odd("PUT /v2/locks/2/ODD?ttl=600&holder=second&wait=1", "%");
    assert_eq!(http(site.web, &wait, &[("dkvs-timeout", "60")], b"").status, 409);
    page.find("102", ODD_SHOWN);
    page.wait_for_text("#value", "Holder<img>");
    page.wait_for_text("#value", "Waiter 1second");
    page.assert_no_script_errors();
}

#[tokio::test]
async fn the_page_reads_more_only_on_demand_and_drops_late_answers() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    let numbers = Vec::from_iter((0..70).map(|number| number.to_string()));
    site.run(&format!("SELECT 101; SET a early; RPUSH b {}", numbers.join(" "))).await;
    let mut page = site.page();
    page.find("101", "");
    page.wait_for_text("#listed", "2 keys");

    // The answer for the first key has arrived, but is read only after the second key is open.
    page.value(
        "{ const real = fetch; fetch = async (path, options) => { \
         if (!path.endsWith('value?key=a')) return real(path, options); \
         const json = await (await real(path)).json(); \
         return { ok: true, json: () => new Promise(go => window.resume = () => go(json)) } }; 0 }",
    );
    for key in ["/", "ArrowDown", "Enter", "ArrowDown", "Enter"] {
        page.value(&format!("!press {key}"));
    }
    page.wait_for_text("#shown", "50 elements so far");
    page.click("#more-value");
    page.wait_for_text("#shown", "70 elements");
    page.wait_for("window.resume");
    page.value("resume()");
    assert_eq!(page.texts("#value td:last-child"), numbers);

    site.run(&format!("SET long {}", "ODD".repeat(100))).await;
    page.find("101", "long");
    page.click("#value .bytes .link");
    assert_eq!(page.texts("#value .bytes"), [ODD_SHOWN.repeat(100)]);

    // These answers stand for a database that is too large to scan.
    page.value(
        "{ const real = fetch; fetch = async (path, options) => !path.includes('prefix=rare') ? real(path, options) \
         : Response.json({ keys: [], scanned: 1000, next: '00' }); 0 }",
    );
    page.submit("prefix", "rare");
    page.wait_for_text("#listed", "0 keys among 4,000 scanned so far");
    page.click("#more-keys");
    page.wait_for_text("#listed", "0 keys among 8,000 scanned so far");
    page.assert_no_script_errors();
}

#[tokio::test]
async fn a_key_that_changes_between_two_pages_is_shown_as_it_is_now() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    let numbers = Vec::from_iter((0..200).map(|number| number.to_string())).join(" ");
    let entries = ["XADD k * a b"; 60].join("; ");
    // The page does not follow the keys of a bundle, so only the click can notice the change.
    site.run("SELECT 16").await;
    let mut page = site.page();
    for (before, change, summary, shown) in [
        (format!("RPUSH k {numbers}"), "RPUSH k more", "201 elements", "100 elements so far"),
        (format!("RPUSH k {numbers}"), "LTRIM k 0 9", "10 elements", "10 elements ·"),
        (entries, "DEL k; RPUSH k a b", "2 elements", "2 elements ·"),
    ] {
        site.run(&format!("DEL k; {before}")).await;
        page.find("16", "k");
        page.wait_for("/^50 \\w+ so far/.test(document.getElementById('shown').textContent)");
        site.run(change).await;
        page.click("#more-value");
        page.wait_for_text("#shown", shown);
        assert!(page.texts("#summary")[0].contains(summary), "{change}");
    }

    site.run(&format!("RPUSH k {numbers}")).await;
    page.click("#refresh");
    page.wait_for_text("#shown", "50 elements so far");
    site.run("DEL k").await;
    page.click("#more-value");
    page.wait_for_text("#value", "has exactly this name");
    page.assert_no_script_errors();
}

#[tokio::test]
async fn a_new_ttl_leaves_a_long_value_unfolded() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    let long = "x".repeat(5_000);
    site.run(&format!("SELECT 101; SET doc {long}")).await;
    let mut page = site.page();
    page.find("101", "doc");
    page.click("#value .bytes .link");
    site.run("EXPIRE doc 1209600").await;
    page.wait_for_text("#summary", "expires in 14 days");
    assert_eq!(page.texts("#value .bytes"), [long]);

    // The page cannot know whether a key that it has not read again was renewed.
    let later =
        "serverAheadMs += 1209600_000; updateMoments(); document.querySelector('#keys time').textContent";
    assert_eq!(page.value(later), "expired?");
    page.assert_no_script_errors();
}

#[tokio::test]
async fn a_whole_name_opens_before_the_scan_ends_and_is_sought_in_all_databases() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    for db in 1..=8 {
        site.run(&format!("SELECT {db}; SET color green")).await;
    }
    site.run("SELECT 19; SET job new").await;
    let mut page = site.page();
    page.wait_for_text("#spaces", "Database 19");
    page.find("keys", "job");
    page.wait_for_text("#value", "Open it under “Database 19”");

    // The scan seems to go on after its first page, and the second never arrives.
    page.value(
        "{ const real = fetch; fetch = async (path, options) => path.includes('cursor=') ? new Promise(() => {}) \
         : !path.includes('prefix=color') ? real(path, options) \
         : Response.json({ ...await (await real(path)).json(), next: '00' }); 0 }",
    );
    page.find("1", "color");
    page.wait_for_text("#value", "green");
    page.assert_no_script_errors();
}

#[tokio::test]
async fn slow_commands_are_shown_and_a_busy_key_opens() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    site.run("SELECT 1; CONFIG SET slowlog-log-slower-than 0; SET ODD hot").await;
    let mut page = site.page();
    page.wait_for_text("#slowest", &format!("SET \"{ODD_SHOWN}\" hot"));
    site.run(&format!("SLOWLOG RESET; SET long {}", "x".repeat(5_128))).await;
    page.wait_for_text("#slowest", "xxx… (5,000 more bytes)");
    site.run(r"SLOWLOG RESET; EVAL --\x20Takes\x20a\x20<b>job\nreturn(1) 1 jobs").await;
    page.wait_for_text("#slowest", "jobs · Takes a <b>job");
    let start = Instant::now();
    while page.texts("#busiest button") != [ODD_SHOWN] {
        assert!(start.elapsed() < PATIENCE, "the key is not shown as busy");
        site.run(&["SET ODD hot"; 20].join("; ")).await;
    }
    page.click("#busiest button");
    page.wait_for_text("#value", "hot");
    assert_eq!(page.value("document.images.length"), 0);

    // Two windows that follow a key cause this rate, unless the front end's cache answers them.
    page.value(
        "{ const real = fetch; const busiest = [{ space: 'keys', key: 'followed', per_second: 2 }]; \
         fetch = async (path, options) => !path.includes('activity') ? real(path, options) \
         : Response.json({ slowest: [], busiest, missing: [] }); 0 }",
    );
    page.wait_for_text("#slowest", "No Redis command");
    assert_eq!(page.texts("#busiest"), ["No key is busy."]);
    page.assert_no_script_errors();
}

#[tokio::test]
async fn data_is_shown_only_while_a_credential_may_read_it() {
    if !has_browser() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    write_key(directory.path(), &secrets());
    let (fleet, front_ends) = fleet_with_front_ends(directory.path(), "cluster_key = \"cluster.key\"");
    let bearer = format!("Bearer {}", credential(Role::Write));
    let put =
        || http(front_ends[0], "PUT /v2/keys/salary?overwrite", &[("authorization", &bearer)], b"princely");
    eventually("the put", async || (put().status == 204).then_some(())).await;
    let has_data = "/salary|princely/.test(document.documentElement.outerHTML)";

    let url = format!("http://{}/", front_ends[0]);
    let mut page = Page::open(&format!("{url}#salary"));
    page.wait_for_text("h1", "This cluster has a key");
    assert_eq!(page.value("fetch('v2/browse/keys/value?key=salary').then(answer => answer.status)"), 401);
    page.submit("credential", "dkvs1.mistyped");
    page.wait_for_text("h1.bad", "not accepted");
    assert_eq!(page.value(has_data), false);

    page.submit("credential", &credential(Role::Monitor));
    page.wait_for_text("#sub", "only fetches the metrics");
    assert_eq!(page.value(has_data), false);

    page.submit("credential", &credential(Role::Read));
    page.wait_for_text("#value", "princely");
    page.wait_for_text("#keys", "salary");
    page.wait_for_text("#sub", "need a credential with the role admin");
    assert_eq!(page.value("document.getElementById('servers').checkVisibility()"), false);
    page.click("#forget");
    assert_eq!(page.value(has_data), false);

    page.submit("credential", &credential(Role::Admin));
    // The tab remembers it.
    page.value(&format!("!open {url}?db=keys#salary"));
    page.wait_for_text("h1", "All 3 servers are up");
    page.wait_for_text("#place-title", "salary");
    assert_eq!(page.value("document.getElementById('unlock').hidden"), true);

    fleet.configure(0, r#"revoked = ["admin"]"#);
    fleet.signal(0, "HUP");
    page.wait_for_text("h1.bad", "not accepted");
    assert_eq!(page.value(has_data), false);
    page.assert_no_script_errors();
}
