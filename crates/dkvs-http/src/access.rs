//! Authenticates a request by its bearer credential, and checks the role that its path needs.
//!
//! A browser sends cookies on its own, but never `Authorization: Bearer`. So other sites cannot forge requests with a
//! user's credential.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use dkvs_auth::{Credential, DatabaseLimit, Keys, Role};

use crate::answer::failed;
use crate::request::rest_of;
use crate::{caller, syntax};

const SCHEME: &str = "Bearer";

/// The role that a request needs. `None` if anybody may send it.
fn needed(method: &Method, path: &str, is_on_this_machine: bool) -> Option<Role> {
    let is_read = matches!(*method, Method::GET | Method::HEAD);
    match path {
        // The live page and the OpenAPI document are static, and probes must work without a credential.
        "/" | "/openapi.json" | "/health" | "/ready" => None,
        "/metrics" if is_on_this_machine => None,
        "/metrics" => Some(Role::Monitor),
        "/v2/browse" | "/v2/ring" => Some(Role::Read),
        path if ["/keys/", "/items/", "/counters/", "/sets/", "/hashes/", "/registers/", "/browse/"]
            .iter()
            .any(|route| rest_of(path, route).is_some()) =>
        {
            Some(if is_read { Role::Read } else { Role::Write })
        }
        path if rest_of(path, "/locks/").is_some() => Some(Role::Write),
        _ => Some(Role::Admin),
    }
}

/// Checks that a request has a credential with the necessary role, or returns the refusal to send. `keys` are *open* if
/// the cluster has no key, or is still moving to one. A caller without a credential may then do everything.
/// So without a key, a proxy is served only if the operator has named one, which `expects_proxy` says.
/// Returns the credential's limit, which is still to be [checked](crate::limit).
pub(crate) fn check(
    keys: &Keys,
    expects_proxy: bool,
    request: &Request,
) -> Result<Option<DatabaseLimit>, Box<Response>> {
    let is_on_this_machine = caller::is_on_this_machine(request);
    let Some(needed) = needed(request.method(), request.uri().path(), is_on_this_machine) else {
        return Ok(None);
    };
    if !keys.has_secrets() && !expects_proxy && caller::is_proxied(request) {
        let reason = "this request comes through a proxy, and without a key anybody who reaches that proxy could read \
                      and write all data: start every server with --cluster-key (or with --insecure and --http-host \
                      NAME, for a laboratory)";
        return Err(Box::new(failed(StatusCode::FORBIDDEN, "forbidden", reason)));
    }
    match accepted(keys, request.headers()) {
        None if keys.is_open() => {
            keys.shown(&Credential::open());
            Ok(None)
        }
        None => {
            let reason = format!(
                "this takes a credential with the role {needed}: send the header \"Authorization: {SCHEME} \
                 CREDENTIAL\", with a line that dkvs-server keygen has printed"
            );
            Err(Box::new(unauthorized(&reason)))
        }
        Some(credential) if credential.role() < needed => {
            let role = credential.role();
            let reason = format!("this takes a credential with the role {needed}, not {role}");
            Err(Box::new(failed(StatusCode::FORBIDDEN, "forbidden", &reason)))
        }
        Some(credential) => Ok(credential.limit()),
    }
}

/// The request's credential, if it is valid.
pub(crate) fn accepted(keys: &Keys, headers: &HeaderMap) -> Option<Credential> {
    syntax::token(headers, SCHEME)?.parse().ok().filter(|credential| keys.accepts(credential))
}

pub(crate) fn unauthorized(reason: &str) -> Response {
    let mut refusal = failed(StatusCode::UNAUTHORIZED, "unauthorized", reason);
    refusal.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(SCHEME));
    refusal
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_page_needs_its_role() {
        let (get, put, delete) = (Method::GET, Method::PUT, Method::DELETE);
        for (method, path, role) in [
            (&get, "/", None),
            (&get, "/health", None),
            (&get, "/ready", None),
            (&get, "/openapi.json", None),
            (&get, "/metrics", Some(Role::Monitor)),
            (&get, "/v2/ring", Some(Role::Read)),
            (&get, "/v2/keys/k", Some(Role::Read)),
            (&Method::HEAD, "/v2/keys/k", Some(Role::Read)),
            (&put, "/v2/keys/k", Some(Role::Write)),
            (&delete, "/v2/keys/a/b", Some(Role::Write)),
            (&get, "/v2/sets/s", Some(Role::Read)),
            (&Method::POST, "/v2/counters/c", Some(Role::Write)),
            (&delete, "/v2/hashes/h", Some(Role::Write)),
            (&get, "/v2/items/p", Some(Role::Read)),
            (&Method::POST, "/v2/items/p", Some(Role::Write)),
            (&delete, "/v2/items/p/s", Some(Role::Write)),
            (&get, "/v2/registers/1", Some(Role::Read)),
            (&get, "/v2/registers/1/k", Some(Role::Read)),
            (&Method::POST, "/v2/registers/1/k", Some(Role::Write)),
            (&get, "/v2/browse", Some(Role::Read)),
            (&get, "/v2/browse/16/value", Some(Role::Read)),
            (&get, "/v2/explain", Some(Role::Admin)),
            (&get, "/v2/activity", Some(Role::Admin)),
            (&put, "/v2/locks/1/k", Some(Role::Write)),
            (&get, "/v2/status", Some(Role::Admin)),
            (&get, "/v2/explain/k", Some(Role::Admin)),
            (&get, "/v2/new", Some(Role::Admin)),
            (&get, "/v2/keys", Some(Role::Admin)),
            (&get, "/health/", Some(Role::Admin)),
        ] {
            assert_eq!(needed(method, path, false), role, "{method} {path}");
        }
        assert_eq!(needed(&get, "/metrics", true), None);
        assert_eq!(needed(&get, "/v2/ring", true), Some(Role::Read));
    }
}
