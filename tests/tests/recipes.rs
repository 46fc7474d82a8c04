//! The recipes of docs/registers.md, word for word.

use std::time::Duration;

use dkvs::register::CommandError;
use dkvs::{Bytes, Client, ClientConfig, Register, RegisterError};
use dkvs_tests::{Cluster, PATIENCE, SILENCE_MAX};
use futures::future::try_join_all;

/// Allows 100 requests a minute for each user.
async fn is_allowed(client: &Client, user: &str) -> Result<bool, RegisterError> {
    let requests = client.register(1, format!("requests:{user}"));
    Ok(requests.add(1).ttl(Duration::from_secs(60)).await?.result <= 100)
}

/// Takes the lock for 30 s, and returns its fencing token. `None` if another has it.
async fn lock(lock: &Register, holder: &str) -> Result<Option<u64>, RegisterError> {
    match lock.set(&holder).if_absent().ttl(Duration::from_secs(30)).await {
        Ok(taken) => Ok(Some(taken.version)),
        Err(RegisterError::Conflict { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Frees the lock. A conflict means that it had expired.
async fn unlock(lock: &Register, token: u64) -> Result<(), RegisterError> {
    lock.delete().if_version(token).await.map(drop)
}

/// Becomes or stays the leader, and returns the lease's version. Call it every 3 s, with the last result.
async fn lead(seat: &Register, me: &str, lease: Option<u64>) -> Result<Option<u64>, RegisterError> {
    let claim = seat.set(&me).ttl(Duration::from_secs(10));
    let claim = match lease {
        Some(version) => claim.if_version(version),
        None => claim.if_absent(),
    };
    match claim.await {
        Ok(renewed) => Ok(Some(renewed.version)),
        Err(RegisterError::Conflict { .. }) => Ok(None),
        Err(error) => Err(error),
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
    let blocks = include_str!("../../docs/registers.md").split("```rust\n").skip(1);
    let recipes: Vec<_> = blocks.filter_map(|block| block.split("```").next()).collect();
    assert_eq!(recipes.len(), 4);
    for recipe in recipes {
        assert!(include_str!("recipes.rs").contains(recipe), "{recipe}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rate_limit_is_exact_and_a_counter_keeps_its_value_after_an_error() {
    let (cluster, client) = cluster().await;
    let allowed = try_join_all((0..150).map(|_| is_allowed(&client, "ada"))).await.unwrap();
    assert_eq!(allowed.into_iter().filter(|is_allowed| *is_allowed).count(), 100);
    let requests = client.register(1, "requests:ada");
    assert!(matches!(requests.add(i64::MAX).await, Err(RegisterError::Rejected(CommandError::Overflow))));
    assert!(matches!(
        requests.set(vec![0; (1 << 20) + 1]).await,
        Err(RegisterError::Rejected(CommandError::TooLong))
    ));
    assert_eq!(requests.get().await.unwrap().unwrap().value, "150");
    cluster.advance_clocks(61_000);
    assert!(is_allowed(&client, "ada").await.unwrap());

    let longest = Bytes::from(vec![7; 1 << 20]);
    requests.set(&longest).await.unwrap();
    assert_eq!(requests.get().await.unwrap().unwrap().value, longest);
    assert!(matches!(requests.add(1).await, Err(RegisterError::Rejected(CommandError::NotInteger))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_and_a_seat_have_one_holder_and_their_tokens_grow() {
    let (cluster, client) = cluster().await;
    let (door, seat) = (client.register(1, "lock"), client.register(1, "leader"));
    let tokens = try_join_all(["a", "b", "c"].map(|holder| lock(&door, holder))).await.unwrap();
    let [first] = Vec::from_iter(tokens.into_iter().flatten())[..] else { panic!("one holder") };
    let lease = lead(&seat, "a", None).await.unwrap();
    let renewed = lead(&seat, "a", lease).await.unwrap();
    assert!(lease.is_some() && renewed > lease);
    assert_eq!(lead(&seat, "b", None).await.unwrap(), None);

    cluster.advance_clocks(31_000);
    let second = lock(&door, "d").await.unwrap().unwrap();
    assert!(
        matches!(unlock(&door, first).await, Err(RegisterError::Conflict { version }) if version == Some(second))
    );
    unlock(&door, second).await.unwrap();
    assert!(first < second && Some(second) < lock(&door, "e").await.unwrap());
    assert!(lead(&seat, "b", None).await.unwrap() > renewed);
    assert_eq!(lead(&seat, "a", renewed).await.unwrap(), None);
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
