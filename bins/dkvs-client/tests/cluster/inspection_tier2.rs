//! Looking at the ring and its servers.

use std::time::Duration;

use crate::cluster::inspection_helpers::node_lines;
use crate::helpers::cluster::Cluster;

#[test]
fn dump_ring_counts_what_fills_many_pages() {
    let pair = |number: u32| (format!("key{number:05}").into(), vec![b'v'; 2_000].into());
    let cluster = Cluster::start_with(1, 1, (0..3_000).map(pair).collect());
    let dumped = cluster.run("dump-ring");
    let (_, dump) = dumped.text().split_once("storing 3000 key-value pairs:\n").expect("the count");
    let mut keys: Vec<_> = dump.lines().map(|line| line.split_once(" --> ").expect("a pair").0).collect();
    keys.sort_unstable();
    assert!(keys.iter().copied().eq((0..3_000).map(|number| format!("key{number:05}"))));

    let json = cluster.run("dump-ring --json").json();
    assert_eq!((&json["ok"], &json["nodes"].as_array().map(Vec::len)), (&true.into(), &Some(4)));
    let server = &json["servers"][0];
    assert_eq!((&server["keys"], server["entries"].as_array().map(Vec::len)), (&3_000.into(), Some(3_000)));
}

#[test]
fn dump_ring_goes_on_without_a_server_that_is_silent() {
    let cluster = Cluster::start_with(2, 1, vec![("k".into(), "v".into())]);
    let dumped = cluster.run("dump-ring --timeout 1s");
    let [up, silent] = [&cluster.names[0], &cluster.names[1]];
    let expected = format!(
        "Ring nodes:\n{}\n{up}:\nstoring 1 key-value pairs:\nk --> v\n{silent}:\n",
        node_lines(&cluster)
    );
    assert_eq!((dumped.code, dumped.text()), (0, &*expected), "{dumped:?}");
    assert!(dumped.stderr.starts_with(&format!("cannot reach {silent}: ")), "{dumped:?}");
}

#[test]
fn what_nobody_answers_is_status_3() {
    let cluster = Cluster::start_with(1, 0, Vec::new());
    let name = &cluster.names[0];
    let dumped = cluster.run("dump-ring --timeout 200ms");
    let expected = format!("Ring nodes:\n{}\n{name}:\n", node_lines(&cluster));
    assert_eq!((dumped.code, dumped.text()), (3, &*expected), "{dumped:?}");
    assert!(dumped.stderr.ends_with("no server answered\n"), "{dumped:?}");

    let status = cluster.run("status --timeout 200ms");
    assert_eq!((status.code, status.text().lines().count()), (3, 2), "{status:?}");
    assert!(status.stderr.ends_with("no server answered\n"), "{status:?}");
    let status = cluster.run("status --timeout 200ms --json");
    assert_eq!((status.code, &status.json()["ok"], &*status.stderr), (3, &false.into(), ""));
}

#[test]
fn ring_of_a_key_shows_owners_and_fallbacks() {
    let cluster = Cluster::start_with(1, 0, Vec::new());
    cluster.file("known.txt", b"127.0.0.1 1234 1\n127.0.0.1 1235 2\n127.0.0.1 1236 3\n127.0.0.1 1237 2\n");
    let expected = "position bdb480de655aa6ec75ca058c849c4faf3c0f75b1, partition bdb4\n\
                    127.0.0.1:1235  owner\n\
                    127.0.0.1:1236  owner\n\
                    127.0.0.1:1237  owner\n\
                    127.0.0.1:1234  fallback\n";
    cluster.run("ring cc --servers known.txt").is(0, expected, "");
    let json = cluster.run("ring -n 2 --json cc --servers known.txt").json();
    assert_eq!(json["preference_list"][2]["role"], "fallback");
}

#[test]
fn status_has_a_row_for_each_server_whether_it_is_up_or_not() {
    let cluster = Cluster::start_with(2, 1, vec![("k".into(), "value".into())]);
    let status = cluster.run("status --timeout 1s");
    assert_eq!(status.code, 3, "{status:?}");
    let rows: Vec<Vec<&str>> = status.text().lines().map(|line| line.split_whitespace().collect()).collect();
    let [up, silent] = [cluster.names[0].to_string(), cluster.names[1].to_string()];
    assert_eq!(rows[0], ["SERVER", "STATE", "VERSION", "UPTIME", "EQUAL", "KEYS", "BYTES"]);
    assert_eq!(rows[1][..3], [up.as_str(), "up", env!("CARGO_PKG_VERSION")]);
    assert_eq!(rows[1][4..7], ["not", "yet", "1"]);
    assert_eq!(rows[2], [silent.as_str(), "down", "-", "-", "-", "-", "-"]);
    let ends: Vec<_> = status.text().lines().map(str::len).collect();
    assert!(ends.iter().all(|&end| end == ends[0]), "the last column is aligned on its right: {status:?}");
    // The server that is up may have noticed by now as well.
    let seen = format!("{up} sees {silent} suspect for ");
    let ours: Vec<_> = status.stderr.lines().filter(|line| !line.starts_with(&seen)).collect();
    let unhealthy = format!("unhealthy: {silent} does not answer");
    let [reason, health] = ours[..] else { panic!("{status:?}") };
    assert!(reason.starts_with(&format!("cannot reach {silent}: it was silent for ")), "{reason}");
    assert_eq!(health, unhealthy);

    let status = cluster.run("status --json --timeout 1s");
    let json = status.json();
    assert_eq!(json["servers"][0]["peers"][0]["server"], silent);
    assert_eq!((status.code, &json["ok"], &json["servers"][0]["keys"]), (3, &false.into(), &1.into()));
    assert_eq!(json["servers"][1]["state"], "down");
    assert_eq!(json["problems"], serde_json::json!([format!("{silent} does not answer")]));
    assert_eq!((&json["kind"], &json["error"]), (&"unhealthy".into(), &unhealthy.into()));
}

#[test]
fn status_waits_for_no_peer_of_a_lone_server() {
    let status = Cluster::start_with(1, 1, Vec::new()).run("status --wait 60s");
    assert_eq!(status.code, 0, "{status:?}");
}

#[test]
fn status_waits_for_health_only_as_long_as_it_is_told() {
    assert_eq!(Cluster::start().run("status --wait").code, 0);
    let one_down = Cluster::start_with(2, 1, Vec::new());
    let start = std::time::Instant::now();
    one_down.run("status --timeout 100ms --wait 1s").says(3, "does not answer");
    assert!(start.elapsed() >= Duration::from_secs(1));
}

#[test]
fn status_says_when_servers_were_found_equal_and_how_long_it_takes_at_most() {
    let cluster = Cluster::start_configured(3, 3, Vec::new(), |config| {
        config.repair_interval = Duration::from_millis(100);
    });
    cluster.run("put -w 3 k v").is(0, "OK\n", "");
    let mut looks = std::iter::repeat_with(|| cluster.run("status")).take(1_000);
    looks.find(|status| status.text().matches("s ago").count() == 3).expect("all agree");
    let json = cluster.run("status --json").json();
    // Two pings, an interval, and the longest wait of anti-entropy.
    assert_eq!(json["servers"][0]["converges_ms"], 2 * 1_000 + 2 + 100 + 1_500);
    assert!(json["servers"][0]["peers"][0]["agreed_ms"].as_u64().is_some_and(|ms| ms < 30_000), "{json}");

    let alone = Cluster::start_configured(2, 2, Vec::new(), |config| config.repair_interval = Duration::ZERO);
    let json = alone.run("status --json").json();
    assert_eq!(json["servers"][0]["converges_ms"], serde_json::Value::Null);
    assert!(alone.run("status").text().lines().skip(1).all(|row| row.contains("  -  ")));
}

#[test]
fn a_put_that_finds_too_many_siblings_is_told_the_context_that_resolves_them() {
    let cluster = Cluster::start_configured(3, 3, Vec::new(), |config| config.siblings.max = 2);
    let put = |value| cluster.run_args(["put", "-w", "3", "--json", "--context", "", "k", value]);
    assert_eq!((put("a").code, put("b").code), (0, 0));
    let refused = put("c");
    let json = refused.json();
    assert_eq!((refused.code, &json["kind"]), (4, &"too_many_siblings".into()), "{refused:?}");
    assert_eq!((&json["siblings"], &json["siblings_max"]), (&2.into(), &2.into()));
    let text = cluster.run_args(["put", "--verbose", "--context", "", "k", "c"]);
    let context = json["context"].as_str().expect("a context");
    assert!(text.stderr.contains("the key has 2 siblings") && text.stderr.contains(context), "{text:?}");
    cluster.run_args(["put", "--context", context, "k", "a and b"]).is(0, "OK\n", "");
    cluster.run("get -r 3 k").is(0, "OK a and b\n", "");
}

#[test]
fn status_tells_of_a_server_on_another_ring() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    cluster.file("other.txt", cluster.ring.servers().to_string().replace(" 4\n", " 5\n").as_bytes());
    let status = cluster.run("status --servers other.txt");
    let name = &cluster.names[0];
    let start = format!("{name} is on another ring ({}) than this client (", cluster.ring.id());
    assert_eq!(status.code, 3);
    assert!(status.stderr.starts_with(&start), "{status:?}");
    assert_eq!(status.stderr.lines().last(), Some(&*format!("unhealthy: {name} is on another ring")));
}

#[test]
fn status_says_which_name_has_no_address() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    let list = format!("{}no-such-host.invalid 9 1\n", cluster.ring.servers());
    cluster.file("other.txt", list.as_bytes());
    let status = cluster.run("status --servers other.txt");
    assert!(status.text().contains("\nno-such-host.invalid:9  down "), "{status:?}");
    let reason = "cannot reach no-such-host.invalid:9: no address for no-such-host.invalid: ";
    assert!(status.stderr.contains(reason), "{status:?}");
}

#[test]
fn explain_shows_who_is_down_and_what_is_kept_for_it() {
    let cluster = Cluster::start_with(3, 2, Vec::new());
    cluster.run("put --timeout 2s color green").is(0, "OK\n", "");
    // The coordinator writes the hint when it gives up the silent owner, and that may be after its answer.
    let mut looks = (0..30).map(|_| cluster.run("explain --verbose --timeout 1s color"));
    let ran = looks.find(|ran| ran.text().contains("  hint ")).expect("a hint");
    let down = &cluster.names[2];
    let hint = ran.text().lines().find(|line| line.starts_with("  hint ")).expect("a hint");
    assert!(hint.contains(&format!(" for {down}: record ")) && hint.len() <= 100, "{hint}");
    assert!(
        ran.text().contains(&format!("\n{down}: down\n")) && ran.stderr.contains(&down.to_string()),
        "{ran:?}"
    );
    assert!(
        ran.code == 0 && ran.text().ends_with("\nsome owners did not answer, or have a corrupt record\n"),
        "{ran:?}"
    );
    let (_, kept) = ran.text().split_once(hint).expect("the hint");
    let kept: Vec<_> = kept.lines().skip(1).take_while(|line| line.starts_with("    ")).collect();
    assert!(kept.len() == 2 && kept[0].starts_with("    knows ") && kept[1].contains(" 5 B"), "{ran:?}");
    let json = cluster.run("explain --timeout 1s --json color").json();
    assert_eq!(
        (&json["agree"], json["owners"].as_array().map(Vec::len)),
        (&serde_json::Value::Null, Some(3))
    );
    let owners = json["owners"].as_array().into_iter().flatten();
    let hint = owners.filter_map(|owner| owner["hints"].get(0)).next().expect("a hint");
    assert_eq!((&hint["for"], &hint["siblings"][0]["bytes"]), (&down.to_string().into(), &5.into()));
    assert_eq!(hint["version_vector"].as_array().map(Vec::len), Some(1));

    let stranger = Cluster::start_with(4, 3, Vec::new());
    let down = &stranger.names[3];
    let key = stranger.key_of(&stranger.names[0]);
    let ran = stranger.run(&format!("explain -n 1 --timeout 1s {key}"));
    let line = format!("\n{down}: down; does not own the key, but may keep hints for it\n");
    assert!(ran.code == 0 && ran.text().contains(&line) && ran.stderr.contains(&down.to_string()), "{ran:?}");
    let json = stranger.run(&format!("explain -n 1 --timeout 1s --json {key}")).json();
    assert_eq!((&json["others"][0]["state"], &json["agree"]), (&"down".into(), &true.into()));

    let silent = Cluster::start_with(2, 0, Vec::new());
    let ran = silent.run("explain --timeout 1s color");
    assert!(ran.code == 3 && ran.stderr.contains("no server answered"), "{ran:?}");
    let json = silent.run("explain --timeout 1s --json color");
    assert_eq!(
        (json.code, &json.json()["ok"], &json.json()["kind"]),
        (3, &false.into(), &"unavailable".into())
    );
}
