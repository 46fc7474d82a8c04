//! Membership changes of real servers: under load, across a restart, and as docs/guides/operations.md has them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use dkvs::cluster::{Layout, ServerEntry};
use dkvs::{Bytes, Client, Error, ServerList, ServerName};
use dkvs_tests::eventually_within;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::processes::binary;

use crate::membership::helpers::{CHANGE_MAX, alone, change_to, config, name};

/// Keys that a worker writes and reads.
const KEYS: usize = 20;

/// Writes and reads keys of its own until it must stop. Each get must find the value that was acknowledged last.
async fn work(client: Client, number: usize, is_over: Arc<AtomicBool>, done: Arc<AtomicUsize>) {
    let key = |place: usize| format!("{number}/{place}");
    let mut round = 0;
    while !is_over.load(Ordering::Relaxed) {
        round += 1;
        for place in 0..KEYS {
            let value = Bytes::from(format!("{round} of {}", key(place)));
            let context = client.get(key(place)).await.expect("a get").context().clone();
            client.put(key(place), value.clone()).context(&context).await.expect("a put");
            for _ in 0..4 {
                let got = client.get(key(place)).await.expect("a get");
                assert_eq!(got.value().expect("one writer"), Some(&value), "{}", key(place));
            }
            done.fetch_add(1, Ordering::Relaxed);
            // The change yields to clients, so a saturating load would only make the test long.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_come_and_go_while_clients_read_and_write() {
    let directory = tempfile::tempdir().unwrap();
    let old_directory = directory.path().join("old");
    std::fs::create_dir_all(&old_directory).unwrap();
    let mut old = Fleet::new(&binary("dkvs-server"), &old_directory, 3, "durability = \"memory\"");
    old.start(&old.all());
    let client = old.client(config()).await;
    for number in 0..400 {
        client.put(format!("still {number}"), number.to_string()).await.unwrap();
    }

    let (is_over, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let mut workers = Vec::new();
    for number in 0..4 {
        let client = old.client(config()).await;
        workers.push(tokio::spawn(work(client, number, is_over.clone(), done.clone())));
    }

    let [mut fourth, fifth, sixth] = ["4", "5", "6"].map(|name| alone(directory.path(), name));
    let all = [name(&old, 0), name(&old, 1), name(&old, 2), name(&fourth, 0), name(&fifth, 0)];
    change_to(&client, &all, &[]).await;
    change_to(&client, &all[1..], &[]).await;
    // A disk dies, and another server takes its place.
    fourth.kill(&[0]);
    let replaced = [all[1].clone(), all[2].clone(), all[4].clone(), name(&sixth, 0)];
    change_to(&client, &replaced, &[all[3].clone()]).await;

    is_over.store(true, Ordering::Relaxed);
    for worker in workers {
        worker.await.expect("no acknowledged write is lost");
    }
    assert!(done.load(Ordering::Relaxed) > 100);
    for number in 0..400 {
        let got = client.get(format!("still {number}")).r(3).await.unwrap();
        assert_eq!(got.value().unwrap(), Some(&Bytes::from(number.to_string())), "{number}");
    }
}

/// The work of an operator between the commands of docs/guides/operations.md.
fn before(command: &str, old: &mut Fleet, new: &mut [Fleet; 3]) {
    match command {
        "cluster replace --lost 10.0.0.3 1234 10.0.0.3 1234" => {
            old.kill(&[2]);
            std::fs::remove_dir_all(old.data(2)).unwrap();
            old.start(&[2]);
        }
        "cluster replace --lost 10.0.0.3 1234 10.0.0.5 1234" => old.kill(&[2]),
        "cluster remove --lost 10.0.0.2 1234" => old.kill(&[1]),
        recover if recover.contains("cluster recover --lost 10.0.0.4 1234 --lost 10.0.0.5 1234") => {
            new[..2].iter_mut().for_each(|lost| lost.kill(&[0]));
        }
        _ => {}
    }
}

/// The words of a text without its numbers.
fn words(line: &str) -> Vec<&str> {
    let is_number = |word: &&str| word.starts_with(|first: char| first.is_ascii_digit() || first == '(');
    line.split_whitespace().filter(|word| !is_number(word) && !word.ends_with("B)")).collect()
}

#[tokio::test]
async fn the_commands_of_the_operations_page_work_in_their_order() {
    let page = include_str!("../../../docs/guides/operations.md");
    let directory = tempfile::tempdir().unwrap();
    let mut old = Fleet::new(&binary("dkvs-server"), directory.path(), 3, "durability = \"memory\"");
    old.start(&old.all());
    let mut new = ["4", "5", "6"].map(|name| alone(directory.path(), name));
    let mut addresses: Vec<_> = old.all().into_iter().map(|server| old.address(server)).collect();
    addresses.extend(new.iter().map(|server| server.address(0)));
    let on_machine = |number: usize| format!("10.0.0.{number} 1234");
    let run = |command: &str| {
        let mut line = command.to_owned();
        for (number, address) in (1..).zip(&addresses) {
            line = line.replace(&on_machine(number), &format!("{} {}", address.ip(), address.port()));
            line = line.replace(&on_machine(number).replace(' ', ":"), &address.to_string());
        }
        let mut client = std::process::Command::new(binary("dkvs-client"));
        client.args(line.split_whitespace()).current_dir(directory.path());
        let output = client.output().unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let client = old.client(config()).await;
    for number in 0..100 {
        client.put(format!("{number}"), "v").w(3).await.unwrap();
    }

    let blocks = page.split("```console\n").skip(1).map(|block| block.split("```").next().unwrap());
    let mut commands = 0;
    for session in blocks.flat_map(|block| block.split("$ ").skip(1)) {
        let (line, expected) = session.split_once('\n').unwrap();
        for command in line.split(" && ") {
            let command = command.strip_prefix("dkvs-client ").unwrap();
            if command.contains("remove --lost") {
                // Three copies need three servers.
                run("cluster add 10.0.0.6 1234");
                run("cluster status --wait");
            }
            before(command, &mut old, &mut new);
            let shown = run(command);
            if let Some(expected) = expected.lines().next() {
                assert_eq!(words(shown.lines().next().unwrap()), words(expected), "{command}: {shown}");
            }
            if command.contains("replace") || command.contains("remove --lost") {
                run("cluster status --wait");
            }
            commands += 1;
        }
    }
    assert!(commands >= 8, "{commands} commands");
    run("--connect 10.0.0.6:1234 cluster status --wait");
    let client = Client::connect(&new[2].address(0).to_string()).await.unwrap();
    for number in 0..100 {
        let got = client.get(format!("{number}")).await.unwrap();
        assert_eq!(got.value().unwrap().unwrap(), "v");
    }
}

#[tokio::test]
async fn a_command_that_is_impossible_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let [first, full] = ["1", "2"].map(|name| alone(directory.path(), name));
    full.client(config()).await.put("k", "v").await.unwrap();
    let client = first.client(config()).await;
    let layout = |servers: &[&ServerName]| {
        let entries = servers.iter().map(|name| ServerEntry::new((*name).clone(), 16));
        Some(Layout { copies: 1, servers: ServerList::new(entries.collect()).unwrap() })
    };
    let refused = async |epoch, goal| match client.change(epoch, goal, &BTreeSet::new()).await {
        Err(Error::Refused { reason, .. }) => reason.to_string(),
        other => panic!("{other:?}"),
    };
    let (first, full) = (name(&first, 0), name(&full, 0));
    let nobody: ServerName = "127.0.0.1:9".parse().unwrap();
    assert!(refused(0, None).await.starts_with("no change is under way"));
    let holds = refused(0, layout(&[&first, &full])).await;
    assert!(holds.contains(&format!("{full} has data already (records: 1)")), "{holds}");
    let silent = refused(0, layout(&[&first, &nobody])).await;
    assert!(silent.contains("127.0.0.1:9 does not answer"), "{silent}");
    assert_eq!(client.cluster().await.unwrap().view.epoch, 0);
}

#[tokio::test]
async fn a_restarted_server_goes_on_with_the_servers_in_its_data() {
    let directory = tempfile::tempdir().unwrap();
    let mut servers = ["1", "2"].map(|name| alone(directory.path(), name));
    let names: Vec<ServerName> = servers.iter().map(|server| name(server, 0)).collect();
    let [client, idle] = [servers[0].client(config()).await, servers[0].client(config()).await];
    client.put("k", "v").await.unwrap();
    let view = client.cluster().await.unwrap().view;
    let entries = names.iter().map(|name| ServerEntry::new(name.clone(), 16));
    let goal = Layout { copies: 2, servers: ServerList::new(entries.collect()).unwrap() };
    client.change(view.epoch, Some(goal), &BTreeSet::new()).await.unwrap();
    let settled = async |client: &Client| {
        eventually_within(CHANGE_MAX, "the change to end", || async {
            let view = client.cluster().await.ok()?.view;
            view.new.is_none().then_some(view)
        })
        .await
    };
    let view = settled(&client).await;
    idle.put("copied", "v").n(2).w(2).await.expect("a client notices that there are more servers");
    let stale = client.change(0, Some(Layout { copies: 1, ..view.old.clone() }), &BTreeSet::new()).await;
    assert!(
        matches!(&stale, Err(Error::Refused { reason, .. }) if reason.to_string().contains("and you have seen 0")),
        "{stale:?}"
    );

    // The first finds a list that lacks it, and the second one of itself alone.
    std::fs::write(directory.path().join("1/servers.txt"), "127.0.0.1 9 1\n").unwrap();
    for server in &mut servers {
        assert!(server.terminate(0).success());
    }
    for server in &mut servers {
        server.start(&[0]);
    }
    let client = Client::connect(&names[1].to_string()).await.unwrap();
    assert_eq!(settled(&client).await, view);
    assert_eq!(client.get("k").n(2).r(2).await.unwrap().value().unwrap().unwrap(), "v");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_configured_w_holds_while_the_servers_change() {
    let directory = tempfile::tempdir().unwrap();
    let settings = "durability = \"memory\"\nn = 3\nr = 1\nw = 3";
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 3, settings);
    fleet.start(&[0, 1, 2]);
    let client = Client::connect_with(&fleet.address(0).to_string(), config()).await.unwrap();
    let first = name(&fleet, 0);
    let weigh = async |nodes| {
        let view = client.cluster().await.unwrap().view;
        let goal = dkvs::cluster::weight(view.goal(), &first, nodes).unwrap();
        client.change(view.epoch, Some(goal), &BTreeSet::new()).await.unwrap();
    };
    let have_met = || async { (client.cluster().await.ok()?.view.epoch > 0).then_some(()) };
    eventually_within(CHANGE_MAX, "the servers to meet", have_met).await;

    fleet.kill(&[2]);
    let from_file = fleet.client(config()).await.put("k", "default").timeout(Duration::from_secs(2)).await;
    assert!(from_file.is_err(), "a client with a ring file needs W = 3 too: {from_file:?}");
    // This change cannot end, for it waits for the server that is down.
    weigh(18).await;
    let has_heard = || async { client.refresh().await.ok().filter(|()| client.ring().is_changing()) };
    eventually_within(CHANGE_MAX, "the client to hear of the change", has_heard).await;
    client.put("k", "chosen").w(2).await.unwrap();
    let put = client.put("k", "default").timeout(Duration::from_secs(2)).await;
    assert!(put.is_err(), "two servers are too few for W = 3: {put:?}");
}
