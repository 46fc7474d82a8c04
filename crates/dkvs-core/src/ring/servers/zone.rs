//! Zones: groups of servers that may fail together, such as a rack.
//!
//! The zone `eu/rack-1` is in the datacenter `eu`. So is `eu/`, whose servers are each a zone of their own.

use std::fmt;

use super::Host;
use crate::ring::position::Position;

/// Longest name of a zone, and of a datacenter, in bytes.
const LEN_MAX: usize = 32;

/// The name of a zone: letters, digits, dots, hyphens and underscores. Upper and lower case differ. The name of a
/// datacenter and a slash may come first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Zone(Box<str>);

/// Two zones whose names differ only by case. Probably one zone was meant, and it may get two copies of a key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the zones {0} and {1} differ only by case, and count as two zones")]
pub struct ZoneClash(pub Zone, pub Zone);

impl Zone {
    /// The zone with this name; `None` if the name is not allowed.
    #[must_use]
    pub fn new(name: &str) -> Option<Self> {
        let is_allowed = match name.split_once('/') {
            Some((datacenter, zone)) => is_name(datacenter) && (zone.is_empty() || is_name(zone)),
            None => is_name(name),
        };
        if is_allowed { Some(Self(name.into())) } else { None }
    }

    /// Moves a zone into `datacenter`. Without a zone, the result is `DATACENTER/`. `None` if the datacenter's name is
    /// not allowed.
    #[must_use]
    pub fn in_datacenter(datacenter: &str, zone: Option<&Self>) -> Option<Self> {
        Self::new(&format!("{datacenter}/{}", zone.map_or("", Self::local_name)))
    }

    /// The part before the slash.
    #[must_use]
    pub fn datacenter(&self) -> Option<&str> {
        self.0.split_once('/').map(|(datacenter, _)| datacenter)
    }

    /// The name without its datacenter. If that is empty, each of the zone's servers is a zone of its own.
    #[must_use]
    pub fn local_name(&self) -> &str {
        self.0.split_once('/').map_or(&self.0, |(_, zone)| zone)
    }

    /// The default zone of a machine's servers: its host, or a prefix of the host and a hash if the host is too long.
    #[must_use]
    pub fn of_host(host: &Host) -> Self {
        let name = host.to_string().replace(':', "_");
        Self::new(&name).unwrap_or_else(|| {
            let hash = Position::of_key(name.as_bytes()).to_string();
            Self(format!("{name:.23}-{hash:.8}").into())
        })
    }

    /// The zone that contains only `host`, in the same datacenter as `beside`.
    #[doc(hidden)]
    #[must_use]
    pub fn of_machine(host: &Host, beside: Option<&Self>) -> Self {
        let own = Self::of_host(host);
        let datacenter = beside.and_then(Self::datacenter);
        datacenter.and_then(|datacenter| Self::in_datacenter(datacenter, Some(&own))).unwrap_or(own)
    }

    /// The name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

fn is_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    (1..=LEN_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
