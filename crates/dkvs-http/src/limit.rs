//! Authorizes a credential that is limited to some databases, by mapping each URL path to the keyspace that it reaches.

use dkvs_auth::DatabaseLimit;
use dkvs_core::keyspace::Keyspace;
use dkvs_core::numbering;

use crate::request::rest_of;

/// Checks that a path stays within the limit. A path that is not listed here is refused.
pub(crate) fn check(limit: DatabaseLimit, path: &str) -> Result<(), String> {
    let mut segments = rest_of(path, "/").unwrap_or_default().split('/');
    let keyspace = match (segments.next().unwrap_or_default(), segments.next()) {
        // The handler of `/browse` itself hides the databases outside the limit.
        ("ring" | "browse", None) => return Ok(()),
        ("keys" | "items" | "counters" | "sets" | "hashes", _) | ("browse", Some("keys" | "items")) => {
            Some(Keyspace::Quorum)
        }
        ("browse", Some(number)) => numbering::parse(number).ok().and_then(numbering::keyspace),
        ("registers" | "locks", Some(namespace)) => namespace.parse().ok().map(Keyspace::Registers),
        _ => None,
    };
    match keyspace {
        Some(keyspace) if limit.allows(keyspace) => Ok(()),
        Some(keyspace) => Err(limit.refusal_of(keyspace)),
        None => Err(limit.refusal("this page")),
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_namespace_is_not_the_database_of_its_number() {
        let allows = |limit: &str, path| check(limit.parse().unwrap(), path).is_ok();
        assert!(!allows("1", "/v2/registers/1/k"));
        assert!(allows("101", "/v2/locks/1/k"));
        assert!(allows("116", "/v2/registers/0"));
        assert!(!allows("0", "/v2/keys/k"));
        assert!(!allows("1,101", "/v2/registers/%31/k"));
    }
}
