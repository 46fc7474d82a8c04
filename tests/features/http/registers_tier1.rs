//! Conditional changes of registers over HTTP, on real servers.

use std::time::Instant;

use dkvs_tests::PATIENCE;
use dkvs_tests::http::{fleet_with_front_ends, http};

use crate::http::registers_helpers::{ask, version};

#[test]
fn a_change_is_made_only_if_its_precondition_holds() {
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    let [a, b, c] = front_ends[..] else { panic!("three front ends") };
    for tags in ["*", "\"1\"", "\"0\"", "\"1\", \"2\""] {
        let absent = ask(a, "PUT 1/k", &[("if-match", tags)], b"x");
        assert_eq!((absent.status, absent.header("etag")), (412, ""), "{tags}");
    }
    let first = version(&ask(a, "PUT 1/k", &[("if-none-match", "*")], b"\xFFone"), 204);
    assert_eq!(version(&ask(b, "PUT 1/k", &[("if-none-match", "*")], b"x"), 412), first);
    let got = ask(c, "GET 1/k", &[], b"");
    assert_eq!((version(&got, 200), &*got.body), (first, &b"\xFFone"[..]));
    let head = ask(c, "HEAD 1/k", &[], b"");
    assert_eq!((version(&head, 200), head.header("content-length"), head.body.len()), (first, "4", 0));
    assert_eq!(ask(c, "GET 2/k", &[], b"").status, 404, "each namespace has its own keys");
    assert_eq!(http(c, "GET /v2/keys/k", &[], b"").status, 404);

    let (tag, weak, list) =
        (got.header("etag"), format!("W/\"{first}\""), format!("\"1\", \"{first}\", \"x\""));
    for (header, status) in [
        (("if-none-match", tag), 304),
        (("if-none-match", &weak), 304),
        (("if-none-match", "\"1\""), 200),
        (("if-match", &list), 200),
        (("if-match", &weak), 412),
    ] {
        assert_eq!(version(&ask(b, "GET 1/k", &[header], b""), status), first, "{header:?}");
    }
    assert_eq!(version(&ask(a, "PUT 1/k", &[("if-match", &weak)], b"x"), 412), first);
    let second = version(&ask(a, "PUT 1/k", &[("if-match", &list)], b"two"), 204);
    for (request, tags) in
        [("PUT 1/k", tag), ("PUT 1/k", &list), ("DELETE 1/k", tag), ("POST 1/k?add=1", tag)]
    {
        assert_eq!(version(&ask(b, request, &[("if-match", tags)], b""), 412), second, "{request} {tags}");
    }
    let third = version(&ask(c, "PUT 1/k", &[("if-match", "*")], b"three"), 204);
    assert_eq!(ask(a, "DELETE 1/k", &[("if-match", &format!("\"{third}\""))], b"").status, 204);
    assert_eq!(ask(a, "DELETE 1/k", &[], b"").status, 404);
    let fourth = version(&ask(b, "PUT 1/k?ttl=0.05", &[("if-none-match", "*")], b"lock"), 204);
    assert!(first < second && second < third && third < fourth, "versions grow across a deletion");
    let start = Instant::now();
    while ask(c, "PUT 1/k", &[("if-none-match", "*")], b"next").status == 412 {
        assert!(start.elapsed() < PATIENCE, "the lock does not expire");
    }
    assert_eq!(ask(a, "GET 1/k", &[], b"").body, b"next");

    for (request, header, status, kind, reason) in [
        ("PUT 32/k", None, 400, "usage", "from 0 to 15"),
        ("PUT 16/16", None, 400, "usage", "redis-cli -n 16"),
        ("GET one", None, 400, "usage", "from 0 to 15"),
        ("GET 1?from=10000", None, 400, "usage", "next of the previous page"),
        ("GET 1/k?r=1", None, 400, "usage", "no parameter `r`"),
        ("PUT 1/k?ttl=0", None, 400, "usage", "1 ms"),
        ("DELETE 1/k?ttl=1", None, 400, "usage", "no parameter `ttl`"),
        ("POST 1/k", None, 400, "usage", "`add` is missing"),
        ("POST 1/k?add=1", None, 409, "rejected", "integer"),
        ("PUT 1/k", Some(("if-match", "7")), 400, "usage", "double quotes"),
        ("PUT 1/k", Some(("if-none-match", tag)), 400, "usage", "must be *"),
        ("PUT 1/k", Some(("if-unmodified-since", "x")), 400, "usage", "Use If-Match"),
        ("PUT 1/k", Some(("range", "bytes=1-1")), 400, "usage", "whole value"),
        ("PUT 1/k", Some(("dkvs-operation", "zz")), 400, "usage", "no operation id"),
        ("POST 1/k?add=1", Some(("origin", "http://evil.example")), 403, "forbidden", "evil.example"),
    ] {
        let answer = ask(a, request, header.as_slice(), b"");
        let json = answer.json();
        assert_eq!((answer.status, json["kind"].as_str()), (status, Some(kind)), "{request}: {json}");
        assert!(json["error"].as_str().unwrap().contains(reason), "{request}: {json}");
    }
    assert_eq!(ask(a, "POST 1/n?add=1", &[], b"5").status, 400, "a body is not ignored");
    assert_eq!(ask(a, "PUT 1/k", &[], &vec![0; (8 << 20) + 1]).status, 413);
    assert_eq!(ask(a, "GET 1/k", &[], b"").body, b"next");
    let longest = vec![7; 8 << 20];
    assert_eq!(ask(a, "PUT 1/k", &[], &longest).status, 204);
    assert!(ask(b, "GET 1/k", &[], b"").body == longest);
}
