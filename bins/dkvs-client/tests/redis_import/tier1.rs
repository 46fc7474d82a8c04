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
    let writes = [("SET color green", "OK"), ("SELECT 1; HSET cart apples 3", "1")];
    runtime.block_on(async { front_end.connect().await.check(&writes).await });
    let url = format!("redis://{}", front_end.address());

    let cluster = Cluster::start_with(1, 1, Vec::new());
    let checked = cluster.run(&format!("import --check --json {url}/1")).json();
    assert_eq!(checked["databases"][0]["types"]["hash"]["keys"], 1, "{checked}");
    cluster.run_all(&[&format!("import {url}/0"), &format!("import --db 2 {url}/1")]);
    cluster.run("get color").is(0, "OK green\n", "");
    cluster.run("register get --db 2 cart").is(0, "OK hash with 1 element\napples\t3\n", "");
}
