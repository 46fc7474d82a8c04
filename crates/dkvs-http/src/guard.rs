//! Defends against cross-site requests and DNS rebinding.
//!
//! Listening on loopback is not enough, because a browser on the same machine runs code from any site:
//! - *Cross-site requests.* A foreign `Origin` is refused, and so is a write with a foreign `Sec-Fetch-Site`. No
//!   response has CORS headers, so other sites could not read it anyway.
//! - *DNS rebinding.* A site points its own name at this machine, so the browser sees the same origin. That name
//!   shows in `Host`, which must be an IP address, `localhost`, a server's name, or listed in `http_hosts`.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use dkvs::ServerList;
use dkvs::servers::Host;

use crate::answer::{Early, failed};
use crate::{FrontEnd, access, escape, limit, stop, timeout};

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The most characters of a host name that a refusal quotes.
const NAME_LEN_MAX: usize = 256;

/// Added to every response. They keep a stored value from running as a page or script of this origin, and other sites
/// from embedding a response.
const HEADERS: [(HeaderName, HeaderValue); 5] = [
    (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    (HeaderName::from_static("cross-origin-resource-policy"), HeaderValue::from_static("same-origin")),
    (header::REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
    (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
    (
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static("default-src 'none'; frame-ancestors 'none'; sandbox"),
    ),
];

/// The names that are allowed in `Host`.
struct Hosts<'a> {
    servers: &'a ServerList,
    /// Further names, such as that of a proxy.
    others: &'a [String],
}

impl Hosts<'_> {
    /// Checks the `Host` of a request: a name or address, with or without a port.
    fn allow(&self, host: &str) -> bool {
        if let Some(address) = host.strip_prefix('[') {
            return address.split(']').next().is_some_and(|address| address.parse::<Ipv6Addr>().is_ok());
        }
        let name = host.split(':').next().unwrap_or_default().to_ascii_lowercase();
        name == "localhost"
            || name.ends_with(".localhost")
            || name.parse::<IpAddr>().is_ok()
            || self.others.iter().any(|other| other.eq_ignore_ascii_case(&name))
            || self
                .servers
                .iter()
                .any(|server| matches!(server.name.host(), Host::Name(known) if **known == *name))
    }

    /// Checks that no other web site sent the request, or returns the reason to refuse it.
    fn check(&self, method: &Method, headers: &HeaderMap) -> Result<(), String> {
        let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        let host = text(header::HOST).unwrap_or_default();
        if !self.allow(host) {
            let host = format!("{host:.NAME_LEN_MAX$}");
            return Err(format!(
                "the Host {host:?} is not a name of this server: add it to http_hosts, which needs a cluster \
                 key, or call it by its IP address, as localhost, or by a server's name in servers.txt"
            ));
        }
        if let Some(origin) = text(header::ORIGIN) {
            let site = origin.split_once("://").map(|(_, site)| site);
            if !site.is_some_and(|site| site.eq_ignore_ascii_case(host)) {
                return Err(format!(
                    "pages of {origin:.NAME_LEN_MAX$} may not use this server: call it from a program instead"
                ));
            }
        }
        let is_read = matches!(*method, Method::GET | Method::HEAD);
        let is_own = matches!(text(SEC_FETCH_SITE), None | Some("same-origin" | "none"));
        if !is_read && !is_own {
            return Err("pages of other sites may not write here: call this server from a program".into());
        }
        Ok(())
    }
}

/// Middleware: applies the cross-site and credential checks, and adds the security headers.
pub(crate) async fn guard(
    State(front_end): State<Arc<FrontEnd>>,
    mut request: Request,
    next: Next,
) -> Response {
    let ring = front_end.client.ring();
    let hosts = Hosts { servers: ring.servers(), others: &front_end.hosts };
    let mut answer = match hosts.check(request.method(), request.headers()) {
        Ok(()) => match authorize(&front_end, &mut request) {
            Ok(()) => run(&front_end, request, next).await.unwrap_or_else(|(_, failure)| failure),
            Err(refusal) => *refusal,
        },
        Err(reason) => failed(StatusCode::FORBIDDEN, "forbidden", &reason),
    };
    let headers = answer.headers_mut();
    for (name, value) in HEADERS {
        headers.entry(name).or_insert(value);
    }
    answer
}

/// Checks the request's credential. If that is limited to some databases, the request gets the limit as an extension.
fn authorize(front_end: &FrontEnd, request: &mut Request) -> Result<(), Box<Response>> {
    let limit = access::check(&front_end.credentials, !front_end.hosts.is_empty(), request)?;
    let Some(limit) = limit else { return Ok(()) };
    request.extensions_mut().insert(limit);
    limit::check(limit, request.uri().path())
        .map_err(|reason| Box::new(failed(StatusCode::FORBIDDEN, "forbidden", &reason)))
}

/// Applies the options that all routes have, and runs the handler.
async fn run(front_end: &FrontEnd, mut request: Request, next: Next) -> Result<Response, Early> {
    escape::normalize(request.uri_mut())?;
    timeout::note(&mut request)?;
    let is_read = request.method().is_safe();
    tokio::select! {
        biased;
        answer = next.run(request) => Ok(answer),
        () = front_end.cutoff.cancelled() => Err(stop::cut_off(is_read)),
    }
}

#[cfg(test)]
mod tests {
    use dkvs::servers::parse;

    use super::*;

    fn check(method: Method, headers: &[(HeaderName, &'static str)]) -> bool {
        let servers = parse("store-1 1234 1\n10.0.0.7 1234 1\n", "a test").unwrap();
        let headers = headers.iter().map(|(name, value)| (name.clone(), HeaderValue::from_static(value)));
        let hosts = Hosts { servers: &servers, others: &["KV.example.org".into()] };
        hosts.check(&method, &headers.collect()).is_ok()
    }

    #[test]
    fn only_names_that_no_stranger_owns_are_hosts() {
        for (host, is_allowed) in [
            ("localhost:8080", true),
            ("LOCALHOST", true),
            ("127.0.0.1:8080", true),
            ("[::1]:8080", true),
            ("192.168.1.2", true),
            ("store-1:8080", true),
            ("kv.example.org", true),
            ("kv.example.ORG:8443", true),
            ("example.org", false),
            ("evil.kv.example.org", false),
            ("evil.example:8080", false),
            ("localhost.evil.example", false),
            ("127.0.0.1.evil.example", false),
            ("[evil.example]", false),
            ("", false),
        ] {
            assert_eq!(check(Method::GET, &[(header::HOST, host)]), is_allowed, "{host}");
        }
        assert!(!check(Method::GET, &[]), "without a Host");
    }

    #[test]
    fn other_sites_neither_write_nor_read() {
        let host = (header::HOST, "localhost:8080");
        let origin = |origin| [host.clone(), (header::ORIGIN, origin)];
        assert!(check(Method::PUT, &origin("http://localhost:8080")));
        for other in ["http://evil.example", "http://localhost:3000", "null", "localhost:8080", ""] {
            assert!(!check(Method::PUT, &origin(other)), "{other}");
            assert!(!check(Method::GET, &origin(other)), "{other}");
        }
        let site = |site| [host.clone(), (SEC_FETCH_SITE, site)];
        assert!(check(Method::DELETE, &site("same-origin")) && check(Method::GET, &site("cross-site")));
        assert!(!check(Method::DELETE, &site("cross-site")) && !check(Method::PUT, &site("same-site")));
    }
}
