//! Importing from a server that speaks the Redis protocol. The second tier does so from a real Redis.

use dkvs_tests::Plan;
use dkvs_tests::redis::RedisFrontEnd;

use crate::helpers::cluster::Cluster;

#[test]
fn strings_and_collections_are_checked_and_imported_from_a_redis_front_end() {
    // Its threads run the front end while this one waits for the client.
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let source = runtime.block_on(dkvs_tests::Cluster::start(Plan::of(1)));
    let front_end = runtime.block_on(RedisFrontEnd::open(&source));
    let writes = [
        ("SET color green", "OK"),
        ("SELECT 1; HSET cart apples 3", "1"),
        ("SELECT 100; SET session ada EXAT 4102444800", "OK"),
        ("SELECT 101; RPUSH jobs a b", "2"),
    ];
    runtime.block_on(async { front_end.connect_as_user().await.check(&writes).await });
    let url = format!("redis://{}", front_end.address());

    let cluster = Cluster::start_with(1, 1, Vec::new());
    let checked = cluster.run(&format!("import --check --json {url}/1")).json();
    assert_eq!(checked["databases"][0]["types"]["hash"]["keys"], 1, "{checked}");
    for arguments in ["0", "1", "0 --db 100", "1 --db 102", "100 --db 2", "101 --db 3"] {
        cluster.run_all(&[&format!("import {url}/{arguments}")]);
    }
    cluster.run("get color").is(0, "OK green\n", "");
    cluster.run("register get --db 2 cart").is(0, "OK hash with 1 element\napples\t3\n", "");
    cluster.check_redis(&[
        ("GET color", "green"),
        ("SELECT 1; HGET cart apples", "3"),
        ("SELECT 2; PERSIST session", "1"),
        ("SELECT 3; LLEN jobs", "2"),
    ]);
    cluster.run(&format!("import {url}/1 --db 100")).says(4, "quorum keys take only strings");
    cluster.run(&format!("import {url}/40")).is_usage_error("DKVS has no database 40");

    let old = Cluster::start_configured(1, 1, Vec::new(), |config| config.has_old_numbers = true);
    old.run(&format!("import {url}/0")).is_usage_error("database 0 is closed");
    runtime.block_on(async { front_end.connect_as_user().await.check(&[("SADD tags a", "1")]).await });
    old.run(&format!("import {url}/0 --db 100")).says(4, "add --allow-loss");
    old.run(&format!("import {url}/0 --db 100 --allow-loss"))
        .says(0, "left out 1 keys, which have the type set");
    old.run("get color").is(0, "OK green\n", "");
}

#[test]
fn a_collection_that_merges_is_left_out_if_the_front_end_refuses_to_read_it() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let source = runtime.block_on(dkvs_tests::Cluster::start(Plan::of(1)));
    let front_end = runtime.block_on(RedisFrontEnd::open(&source));
    runtime.block_on(async {
        // A command in a bundle waits until the cluster has more than plain quorum keys.
        front_end.connect_as_user().await.check(&[("EXISTS nothing", "0")]).await;
        let library = source.client().await;
        library.put("color", "green").await.expect("a put");
        library.merging("visits").add(7).await.expect("a counter");
        library.merging("cart").add_members(["tea"]).await.expect("a set");
    });
    let import = format!("import redis://{}/100 --db 1", front_end.address());

    let cluster = Cluster::start_with(1, 1, Vec::new());
    cluster.run(&import).says(4, "add --allow-loss");
    cluster.run(&format!("{import} --allow-loss")).says(0, "redis_merge_keys of the source): cart");
    cluster.check_redis(&[("SELECT 1; GET color", "green"), ("GET visits", "7"), ("EXISTS cart", "0")]);
}
