//! Puts and gets on healthy clusters, with all quorums, sizes and kinds of keys.

use bytes::Bytes;
use dkvs::{ClientConfig, Error};
use dkvs_tests::{Cluster, PATIENCE, Plan, SILENCE_MAX, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_put_is_got_with_every_quorum_up_to_five() {
    let cluster = Cluster::start(Plan::of(5)).await;
    let client = cluster.client().await;
    for n in 1..=5 {
        for w in 1..=n {
            for r in 1..=n {
                let (key, value) = (format!("k{n}{w}{r}"), format!("v{n}{w}{r}"));
                let written = client.put(key.clone(), value.clone()).n(n).w(w).await.unwrap();
                assert!(written.acked().len() >= w, "{written:?}");
                let got = client.get(key.clone()).n(n).r(r).await.unwrap();
                // If r + w > n, the two quorums overlap. Otherwise a get may read a copy that the put has not
                // reached yet.
                if r + w > n {
                    assert_eq!(got.value(), Ok(Some(&Bytes::from(value))), "n={n} r={r} w={w}");
                }
                assert!(got.answered().len() >= r, "{got:?}");
            }
        }
    }
}

#[tokio::test]
#[ignore = "second tier"]
async fn a_quorum_that_cannot_be_is_refused_before_anything_is_sent() {
    let mut cluster = Cluster::start(Plan::of(3)).await;
    let client = cluster.client().await;
    cluster.servers().into_iter().for_each(|server| cluster.kill(server));
    for (n, w, says) in [
        (4, 2, "n is 4; it must be at most 3, the number of servers"),
        (3, 4, "w is 4; it must be at most 3, the number of copies (n)"),
        (0, 1, "n is 0; it must be at least 1"),
        (3, 0, "w is 0; it must be at least 1"),
    ] {
        let error = client.put("k", "v").n(n).w(w).await.unwrap_err();
        assert!(matches!(&error, Error::Usage(text) if text.contains(says)), "{error}");
    }
    let error = client.get("k").r(4).await.unwrap_err();
    assert!(matches!(&error, Error::Usage(text) if text.contains("r is 4")), "{error}");
}

#[tokio::test]
async fn a_prefix_and_a_suffix_of_a_key_are_other_keys() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let client = cluster.client().await;
    let keys = ["abcd", "abc", "bcd", "abcd\0", "\0abcd", "ABCD", "abcd "];
    for key in keys {
        assert_eq!(client.get(key).await.unwrap().value(), Ok(None), "{key:?} before its put");
        client.put(key, format!("value of {key}")).await.unwrap();
    }
    for key in keys {
        let got = client.get(key).await.unwrap();
        assert_eq!(got.value(), Ok(Some(&Bytes::from(format!("value of {key}")))));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_of_every_size_come_back_by_datagram_and_by_stream() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let client = cluster.client().await;
    for len in [0, 1, 1_100, 1_300, 30_000, 5 * 1024 * 1024, 8 * 1024 * 1024] {
        let value: Bytes = (0..=250).cycle().take(len).collect();
        client.put("k", value.clone()).w(3).await.unwrap();
        for r in 1..=3 {
            assert!(client.get("k").r(r).await.unwrap().value() == Ok(Some(&value)), "{len} bytes, r={r}");
        }
    }
}

#[tokio::test]
async fn keys_and_values_are_any_bytes() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let client = cluster.client().await;
    let every_byte: Bytes = (0..=255).collect();
    let long_key: Bytes = (0..=255).cycle().take(32_768).collect();
    for key in [every_byte.clone(), long_key, Bytes::from_static(b"\n"), Bytes::from_static(&[0])] {
        client.put(key.clone(), every_byte.clone()).await.unwrap();
        assert_eq!(client.get(key.clone()).await.unwrap().value(), Ok(Some(&every_byte)));
        client.delete(key.clone()).await.unwrap();
        assert_eq!(client.get(key).await.unwrap().value(), Ok(None));
    }
}

#[tokio::test]
async fn one_byte_over_a_limit_is_refused_by_name_before_anything_is_sent() {
    let mut cluster = Cluster::start(Plan::of(3)).await;
    let client = cluster.client().await;
    cluster.servers().into_iter().for_each(|server| cluster.kill(server));
    let (key, value) = (vec![b'k'; 32_769], vec![b'v'; 8 * 1024 * 1024 + 1]);
    for (error, says) in [
        (
            client.put(key.clone(), "v").await.unwrap_err(),
            "the key has 32769 bytes; at most 32768 are allowed",
        ),
        (client.get(key).await.unwrap_err(), "the key has 32769 bytes; at most 32768 are allowed"),
        (client.put("", "v").await.unwrap_err(), "the key is empty; it must have at least 1 byte"),
        (
            client.put("k", value).await.unwrap_err(),
            "the value has 8388609 bytes; at most 8388608 are allowed",
        ),
    ] {
        assert!(matches!(&error, Error::Usage(text) if text == says), "{error}");
    }
}

#[tokio::test]
async fn a_server_has_limits_of_its_own() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let config = ClientConfig {
        value_len_max: usize::MAX,
        timeout: PATIENCE,
        silence_max: SILENCE_MAX,
        ..ClientConfig::default()
    };
    let client = cluster.client_with(config).await;
    let error = client.put("k", vec![0; 8 * 1024 * 1024 + 1]).await.unwrap_err();
    assert!(
        error.to_string().contains("the value has 8388609 bytes; at most 8388608 are allowed"),
        "{error}"
    );
    assert!(error.nothing_was_written());
}

#[tokio::test]
async fn a_client_whose_ring_differs_is_told_so() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let other = Cluster::start(Plan::of(4)).await;
    let socket = dkvs_net::Port::for_calls(&[]).unwrap();
    let addresses: Vec<_> =
        cluster.servers().iter().chain(&cluster.servers()[..1]).map(|&s| cluster.address(s)).collect();
    let ring = (**other.ring()).clone();
    let client = dkvs::Client::with_socket(socket, ring, addresses, None, ClientConfig::default()).unwrap();
    let error = client.put("k", "v").await.unwrap_err();
    assert!(matches!(error, Error::WrongRing { .. }), "{error}");
}

#[tokio::test]
async fn a_server_that_does_not_own_a_key_passes_a_put_on() {
    use dkvs_proto::message::Durability;
    use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Put, PutBody};
    let cluster = Cluster::start(Plan::of(5)).await;
    let key = "somewhere else";
    let stranger = *cluster.owners(key, 5).last().unwrap();
    let put = |forwarded| {
        ClientRequest::Put(
            Put {
                ring: cluster.ring().id(),
                key: key.into(),
                body: PutBody::Value("v".into()),
                context: None,
                n: 3,
                w: 2,
                op: dkvs_core::causal::record::OpId { client: 1, sequence: 1 },
                timeout_ms: 30_000,
                forwarded,
                durability: Durability::default(),
                expires: None,
                sloppy: false,
                written: None,
            },
            Default::default(),
        )
    };
    let answer = cluster.ask(stranger, put(false)).await;
    assert!(matches!(&answer, ClientAnswer::Put(done) if done.acked.len() >= 2), "{answer:?}");
    assert!(cluster.stored(stranger, key).await.siblings().is_empty(), "it kept nothing for itself");
    let answer = cluster.ask(stranger, put(true)).await;
    assert!(
        matches!(answer, ClientAnswer::Failed(_)),
        "what was passed on once is not passed on again: {answer:?}"
    );
    let client = cluster.client().await;
    assert_eq!(client.get(key).r(3).await.unwrap().value(), Ok(Some(&Bytes::from_static(b"v"))));
}

/// Keys of all lengths, values of all lengths, missing keys, siblings and deletions.
#[tokio::test]
async fn many_keys_read_together_have_the_values_that_single_gets_find() {
    let mut cluster = Cluster::start(Plan::of(4)).await;
    let client = cluster.client().await;
    let key = |number: usize| format!("{number}{}", "k".repeat(number * number % 300));
    for number in 0..200 {
        client.put(key(number), "v".repeat(number * 7 % 1_500)).w(3).await.unwrap();
    }
    let empty = client.get("nothing").await.unwrap().context().clone();
    client.put(key(1), "sibling").context(&empty).w(3).await.unwrap();
    client.delete(key(2)).w(3).await.unwrap();
    let keys: Vec<Bytes> = (0..210).map(|number| key(number).into()).collect();

    // The client learns how many values fit an answer.
    let together = eventually("most keys to be read together", || async {
        let together = get_together(&client, keys.clone()).await;
        (together.iter().flatten().count() > keys.len() / 2).then_some(together)
    })
    .await;
    for (key, got) in keys.iter().zip(together) {
        let alone = client.get(key.clone()).await.unwrap();
        assert!(got.is_none_or(|got| got.versions() == alone.versions() && got.context() == alone.context()));
    }

    // A write that one of two owners has missed is never overlooked.
    let owners = cluster.owners(&key(3), 3);
    cluster.kill(owners[2]);
    client.put(key(3), "new").await.unwrap();
    cluster.restart(owners[2]).await;
    for _ in 0..10 {
        let got = get_together(&client, vec![key(3).into(), key(4).into()]).await.remove(0);
        assert!(got.is_none_or(|got| got.latest() == Some(&Bytes::from("new"))));
    }
}

/// What one batch finds of each key.
async fn get_together(client: &dkvs::Client, keys: Vec<Bytes>) -> Vec<Option<dkvs::Got>> {
    let mut found = vec![None; keys.len()];
    client.driver().try_get_each(keys, None, None, |index, got| found[index] = Some(got)).await;
    found
}
