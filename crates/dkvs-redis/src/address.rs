//! The address that a front end announces to Sentinel clients and to other front ends.

use std::net::SocketAddr;

use sha1::{Digest, Sha1};

/// Where clients reach a front end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// A name or an IP address, without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl Address {
    /// Forty hex digits, as clients expect of a server's id.
    pub(crate) fn id(&self) -> String {
        Sha1::digest(format!("{}:{}", self.host, self.port))
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect()
    }

    /// The host is empty for a wildcard address.
    pub(crate) fn of(address: SocketAddr) -> Self {
        let ip = address.ip().to_canonical();
        Self { host: if ip.is_unspecified() { String::new() } else { ip.to_string() }, port: address.port() }
    }
}
