//! Authorizes a credential that is limited to some databases, by mapping each URL path to the keyspace that it reaches.

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::Response;
use dkvs::Client;
use dkvs_auth::DatabaseLimit;
use dkvs_core::keyspace::Keyspace;
use dkvs_core::numbering::{self, Numbering};
use tokio::time::timeout;

use crate::answer::failed;
use crate::request::rest_of;

/// How long a request waits for the cluster's current numbering, which says what the databases 0 to 15 hold.
const REFRESH_MAX: Duration = Duration::from_millis(500);

/// Checks that a path stays within the limit, or returns the refusal to send.
pub(crate) async fn confine(limit: DatabaseLimit, client: &Client, path: &str) -> Result<(), Box<Response>> {
    // Database numbers above 15 mean the same in every numbering, so a path that they allow needs no refresh.
    if check(limit, Numbering::Undecided, path).is_ok() {
        return Ok(());
    }
    // An idle front end may have an old view.
    let _ = timeout(REFRESH_MAX, client.driver().refresh_locally()).await;
    let checked = check(limit, client.driver().numbering(), path);
    checked.map_err(|reason| Box::new(failed(StatusCode::FORBIDDEN, "forbidden", &reason)))
}

/// Checks a path under the given numbering. A path that is not listed here is refused.
fn check(limit: DatabaseLimit, numbering: Numbering, path: &str) -> Result<(), String> {
    let mut segments = rest_of(path, "/").unwrap_or_default().split('/');
    let keyspace = match (segments.next().unwrap_or_default(), segments.next()) {
        // The handler of `/browse` itself hides the databases outside the limit.
        ("ring" | "browse", None) => return Ok(()),
        ("keys" | "items" | "counters" | "sets" | "hashes", _) | ("browse", Some("keys" | "items")) => {
            Some(Keyspace::Quorum)
        }
        ("browse", Some(number)) => {
            numbering::parse(number).ok().and_then(|number| numbering.keyspace(number))
        }
        ("registers" | "locks", Some(namespace)) => namespace.parse().ok().map(Keyspace::Registers),
        _ => None,
    };
    match keyspace {
        Some(keyspace) if limit.allows(keyspace, numbering) => Ok(()),
        Some(keyspace) => Err(limit.refusal_of(keyspace, numbering)),
        None => Err(limit.refusal("this page")),
    }
}

#[cfg(test)]
mod tests {
    use dkvs_core::numbering::Db0;

    use super::*;

    #[test]
    fn a_namespace_is_not_the_database_of_its_number() {
        let allows = |limit: &str, numbering, path| check(limit.parse().unwrap(), numbering, path).is_ok();
        assert!(!allows("1", Numbering::Bundles, "/v2/registers/1/k"));
        assert!(allows("1", Numbering::Old(Db0::Quorum), "/v2/registers/1/k"));
        assert!(allows("101", Numbering::Undecided, "/v2/locks/1/k"));
        assert!(allows("116", Numbering::Bundles, "/v2/registers/0"));
        assert!(!allows("0", Numbering::Bundles, "/v2/keys/k"));
        assert!(allows("0", Numbering::Old(Db0::Quorum), "/v2/keys/k"));
        assert!(!allows("1,101", Numbering::Bundles, "/v2/registers/%31/k"));
    }
}
