//! Long polls on a real server.

use tokio::task::spawn_blocking;

use crate::watches::http_helpers::{KEY, REGISTER, Server, get};

#[tokio::test]
async fn a_long_poll_returns_the_next_state_or_304() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path()).await;
    let to = server.http;
    let poll = move |path, wait, tag: &str| get(to, &format!("{path}?wait={wait}"), ("if-none-match", tag));
    let mut answers =
        [KEY, REGISTER].map(|path| (path, get(to, &format!("{path}?wait=60"), ("accept", "*/*"))));
    for value in ["one", "two"] {
        let mut polls = Vec::new();
        for (path, answer) in &answers {
            let (path, tag) = (*path, answer.header("etag").to_owned());
            assert_eq!(poll(path, "0.1", &tag).status, 304, "{path}");
            polls.push(spawn_blocking(move || poll(path, "60", &tag)));
        }
        server.until_gauge("dkvs_waiters", 2.0).await;
        server.write(value).await;
        for (poll, (_, answer)) in polls.into_iter().zip(&mut answers) {
            *answer = poll.await.unwrap();
            assert_eq!((answer.status, &*answer.text()), (200, value));
        }
    }
    let (tag, context) = (answers[0].1.header("etag"), answers[0].1.header("dkvs-context"));
    assert_eq!(get(to, &format!("{KEY}?after={context}"), ("accept", "*/*")).text(), "two");
    for (path, wait, tag, reason) in [
        (KEY, "-1", tag, "from 0 to 600"),
        (KEY, "60", "*", "one ETag of this key"),
        ("/v2/keys/other", "60", tag, "get the key again"),
        (REGISTER, "60", "\"9000000000000000\"", "has never had"),
    ] {
        let answer = poll(path, wait, tag);
        assert!(answer.status == 400 && answer.text().contains(reason), "{reason}: {}", answer.text());
    }
}
