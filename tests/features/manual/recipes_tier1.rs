//! The examples of docs/guides/rust.md, word for word, and recipes for the calls that it only names.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dkvs::register::{Collection, CommandError};
use dkvs::{Bytes, Client, ClientConfig, Register, RegisterError};
use dkvs_tests::{Cluster, PATIENCE, SILENCE_MAX, eventually};
use futures::TryStreamExt;
use futures::future::try_join_all;

/// Allows 100 requests a minute for each user.
async fn is_allowed(client: &Client, user: &str) -> Result<bool, RegisterError> {
    let requests = client.register(1, format!("requests:{user}"));
    Ok(requests.add(1).ttl(Duration::from_secs(60)).await?.result <= 100)
}

/// Does `work` with the fencing token, and stops it if the lock is lost. Returns whether it has finished.
async fn alone(lock: &Register, me: &str, work: impl AsyncFnOnce(u64)) -> Result<bool, RegisterError> {
    let guard = lock.lock().label(me).await?;
    tokio::select! {
        () = work(guard.token()) => guard.release().await.map(|()| true),
        () = guard.lost() => Ok(false),
    }
}

/// Does `work` for the first request with this key. Later ones get its result, or `None` while it runs.
async fn once(key: &Register, work: impl AsyncFnOnce() -> Bytes) -> Result<Option<Bytes>, RegisterError> {
    let day = Duration::from_secs(86_400);
    match key.set("").if_absent().ttl(day).await {
        Ok(claimed) => {
            let result = work().await;
            key.set(&result).if_version(claimed.version).ttl(day).await?;
            Ok(Some(result))
        }
        Err(RegisterError::Conflict { .. }) => {
            Ok(key.get().await?.map(|found| found.value).filter(|result| !result.is_empty()))
        }
        Err(error) => Err(error),
    }
}

async fn cluster() -> (Cluster, Client) {
    let cluster = Cluster::start(3).await;
    let config = ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() };
    let client =
        Client::connect_with(&cluster.address(cluster.servers()[0]).to_string(), config).await.unwrap();
    (cluster, client)
}

#[test]
fn the_manual_has_these_recipes() {
    let blocks = include_str!("../../../docs/guides/rust.md").split("```rust\n").skip(1);
    let without_spaces = |code: &str| String::from_iter(code.split_whitespace());
    let here = without_spaces(include_str!("recipes_tier1.rs"));
    let recipes: Vec<_> = blocks.filter_map(|block| block.split("```").next()).collect();
    assert_eq!(recipes.len(), 4);
    for recipe in recipes {
        let recipe =
            recipe.replace("\"127.0.0.1:1234\"", "address").replace("use futures::TryStreamExt;", "");
        assert!(here.contains(&without_spaces(&recipe)), "{recipe}");
    }
}

async fn copy(client: &dkvs::Client, from: &str, to: String) -> Result<(), dkvs::Error> {
    if let Some(value) = client.get(&from).await?.value()? {
        client.put(&to, value).await?;
    }
    Ok(())
}

#[expect(clippy::print_stdout, reason = "as in the manual")]
async fn tour(address: &str) -> Result<(), Box<dyn std::error::Error>> {
    let client = dkvs::Client::connect(address).await?;

    client.put("color", "green").await?;
    let got = client.get("color").await?;
    client.put("color", "blue").context(got.context()).w(3).await?;
    client.delete("color").await?;

    let visits = client.register(1, "visits");
    let sum = visits.add(1).await?.result;
    let found = visits.get().await?.expect("it was just counted");
    visits.set("0").if_version(found.version).await?;
    assert_eq!(found.value, sum.to_string());

    let jobs = client.register(1, "jobs");
    let list = Collection::List(vec!["wash".into(), "dry".into()]);
    jobs.set_collection(&list).await?;
    assert_eq!(jobs.get().await?.and_then(|found| found.collection()), Some(list));

    for result in client.get_many(["color", "size"]).await {
        println!("{:?}", result?.latest());
    }

    let mut keys = client.key_stream();
    while let Some(key) = keys.try_next().await? {
        println!("{key:?}");
    }
    Ok(())
}

#[tokio::test]
async fn the_short_examples_run() {
    let (cluster, client) = cluster().await;
    let address = cluster.address(cluster.servers()[0]).to_string();
    // They have the default timeout, which a busy machine may miss.
    eventually("the examples to run", async || tour(&address).await.ok()).await;
    assert_eq!(client.register(1, "visits").get().await.unwrap().unwrap().value, "0");
    client.put("from", "value").await.unwrap();
    copy(&client, "from", "to".into()).await.unwrap();
    assert_eq!(client.get("to").await.unwrap().latest().unwrap(), "value");
}

#[tokio::test]
async fn a_value_survives_a_dead_server() -> Result<(), dkvs::Error> {
    let mut cluster = dkvs_testkit::Cluster::start(3).await;
    let client = cluster.connect().await;

    client.put("color", "green").await?;
    cluster.kill(cluster.servers()[0]);
    assert_eq!(client.get("color").await?.latest().unwrap(), "green");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rate_limit_is_exact_and_a_counter_keeps_its_value_after_an_error() {
    let (cluster, client) = cluster().await;
    let allowed = try_join_all((0..150).map(|_| is_allowed(&client, "ada"))).await.unwrap();
    assert_eq!(allowed.into_iter().filter(|is_allowed| *is_allowed).count(), 100);
    let requests = client.register(1, "requests:ada");
    assert!(matches!(requests.add(i64::MAX).await, Err(RegisterError::Rejected(CommandError::Overflow))));
    assert!(matches!(
        requests.set(vec![0; (64 << 20) + 1]).await,
        Err(RegisterError::Rejected(CommandError::TooLong))
    ));
    assert_eq!(requests.get().await.unwrap().unwrap().value, "150");
    cluster.advance_clocks(61_000);
    assert!(is_allowed(&client, "ada").await.unwrap());

    let longest = Bytes::from(vec![7; 8 << 20]);
    requests.set(&longest).await.unwrap();
    assert_eq!(requests.get().await.unwrap().unwrap().value, longest);
    assert!(matches!(requests.add(1).await, Err(RegisterError::Rejected(CommandError::NotInteger))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_has_one_holder_whom_others_can_see_and_its_tokens_grow() {
    let (_cluster, client) = cluster().await;
    let (lock, highest) = (&client.register(1, "lock"), &AtomicU64::new(0));
    let contend = |me| {
        alone(lock, me, async move |token| {
            assert!(highest.swap(token, Ordering::Relaxed) < token);
            assert_eq!(lock.watch_holder().next().await.unwrap().unwrap().as_deref(), Some(me));
        })
    };
    assert_eq!(try_join_all(["a", "b", "c"].map(contend)).await.unwrap(), [true; 3]);
    let robbed = async |_| {
        lock.delete().await.unwrap();
        std::future::pending::<()>().await;
    };
    assert!(!alone(lock, "d", robbed).await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn work_under_an_idempotency_key_is_done_once() {
    let (_cluster, client) = cluster().await;
    let key = client.register(1, "payment:17");
    let twice = async || -> Bytes { panic!("done twice") };
    let pay = async || {
        assert_eq!(once(&key, twice).await.unwrap(), None);
        Bytes::from("paid")
    };
    assert_eq!(once(&key, pay).await.unwrap().unwrap(), "paid");
    assert_eq!(once(&key, twice).await.unwrap().unwrap(), "paid");
}
