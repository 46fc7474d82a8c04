//! The Redis client library for Rust runs unchanged.

use dkvs_tests::redis::RedisFrontEnd;
use dkvs_tests::{Cluster, Plan};
use redis::AsyncCommands;

#[tokio::test]
async fn redis_rs_works() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    for version in ["resp2", "resp3"] {
        let client =
            redis::Client::open(format!("redis://{}/?protocol={version}", front_end.address())).unwrap();
        let mut connection = client.get_multiplexed_async_connection().await.unwrap();
        let () = connection.set("a", "1").await.unwrap();
        let () = connection.set_ex("b", "2", 10_000).await.unwrap();
        assert_eq!(connection.get::<_, String>("a").await.unwrap(), "1");
        assert_eq!(
            connection.mget::<_, Vec<Option<i32>>>(&["a", "b", "c"]).await.unwrap(),
            [Some(1), Some(2), None]
        );
        assert!((9000..=10_000).contains(&connection.ttl::<_, i64>("b").await.unwrap()));
        assert_eq!(connection.del::<_, i32>(&["a", "b", "c"]).await.unwrap(), 2);

        let mut pipeline = redis::pipe();
        pipeline.set("a", 5).ignore().get("a").exists("b");
        assert_eq!(pipeline.query_async::<(i32, bool)>(&mut connection).await.unwrap(), (5, false));
        assert_eq!(pipeline.atomic().query_async::<(i32, bool)>(&mut connection).await.unwrap(), (5, false));
        assert_eq!(connection.incr::<_, _, i32>("a", 1).await.unwrap(), 6);
    }
}
