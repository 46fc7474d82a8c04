//! With `redis_cluster`, all servers describe the same cluster.

use tokio::time::sleep;

use crate::helpers::redis_stage::{Redis, bundle_owners, give_inbox};
use crate::helpers::stage::{LONG, address, layout, play_with};

#[test]
fn servers_that_listen_on_all_interfaces_name_the_same_master_and_replicas() {
    play_with(layout(3, "ABCD"), give_inbox, async |stage| {
        sleep(LONG).await;
        let client = stage.register_client();
        client.refresh().await.unwrap();
        let owners = bundle_owners(&client, 16);
        let other = "ABCD".chars().find(|server| !owners.contains(*server)).unwrap();
        // The proposer is the second server of its process, through which the others reach no front end.
        let processes = [&format!("{other}{}", &owners[..1]), &owners[1..2], &owners[2..]];
        let mut front_ends = Vec::new();
        for servers in processes {
            front_ends.push(Redis::for_cluster_clients(stage, servers).await);
        }
        sleep(LONG).await;

        let slots = front_ends[0].ask("CLUSTER SLOTS").await;
        let shards = front_ends[0].ask("CLUSTER SHARDS").await;
        for (redis, servers) in front_ends.iter_mut().zip(processes) {
            assert_eq!(redis.ask("CLUSTER SLOTS").await, slots);
            assert_eq!(redis.ask("CLUSTER SHARDS").await, shards);
            let id = redis.ask("CLUSTER MYID").await.replace("$40 ", "");
            let host = address(servers.chars().next().unwrap()).ip();
            let nodes = redis.ask("CLUSTER NODES").await;
            assert!(nodes.contains(&format!("{id} {host}:6379@0 myself,")), "{nodes}");
        }
    });
}

#[test]
fn a_server_says_that_it_is_in_a_cluster_and_has_data() {
    play_with(layout(1, "A"), give_inbox, async |stage| {
        let mut redis = Redis::for_cluster_clients(stage, "A").await;
        assert_eq!(redis.ask("CONFIG GET cluster-enabled").await, "*2 $15 cluster-enabled $3 yes");
        assert!(redis.ask("INFO replication").await.contains("master_repl_offset:1"));
        assert!(redis.ask("CLUSTER SHARDS").await.contains("replication-offset :1"));
    });
}
