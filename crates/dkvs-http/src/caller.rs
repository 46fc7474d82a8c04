//! Tells whether a request comes from this machine, or through a proxy.
//!
//! A proxy beside the server calls from loopback, but on behalf of anybody. So the trust that loopback gets must end at
//! a request that shows a proxy. One that hides completely cannot be told from a local program.

use std::net::IpAddr;

use axum::extract::Request;
use axum::http::{Version, header};

/// The headers by which proxies announce themselves.
const PROXY_HEADERS: [&str; 6] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];

/// The two ends of a request's connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller {
    pub(crate) address: IpAddr,
    /// The port of this front end.
    pub(crate) called_port: Option<u16>,
}

pub(crate) fn is_on_this_machine(request: &Request) -> bool {
    let is_loopback = |caller: &Caller| caller.address.to_canonical().is_loopback();
    request.extensions().get().is_some_and(is_loopback) && !is_proxied(request)
}

pub(crate) fn is_proxied(request: &Request) -> bool {
    PROXY_HEADERS.iter().any(|name| request.headers().contains_key(*name)) || is_from_bare_nginx(request)
}

/// With only `proxy_pass`, nginx adds no header of its own, and replaces the site's name in `Host` by this front end's
/// address. It shows by its `Connection: close` in HTTP/1.0, where that header is redundant, and clients omit it.
fn is_from_bare_nginx(request: &Request) -> bool {
    let text = |name| request.headers().get(name).and_then(|value| value.to_str().ok());
    let named_port = text(header::HOST).and_then(|host| host.rsplit_once(':')?.1.parse().ok());
    let called_port = request.extensions().get().and_then(|caller: &Caller| caller.called_port);
    request.version() == Version::HTTP_10
        && text(header::CONNECTION) == Some("close")
        && called_port == Some(named_port.unwrap_or(80))
}
