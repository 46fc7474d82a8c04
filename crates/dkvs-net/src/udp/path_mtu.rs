//! Path MTU discovery: the longest datagram to each host.
//!
//! Datagrams are never fragmented. The kernel refuses one that exceeds the interface's MTU, or the MTU that a router
//! has reported (RFC 1191, RFC 8201). The limit for that host then falls from the configured length to the default of
//! 1,200 bytes, or to the minimum of 508 if the refused datagram was within the default. Longer messages go by TCP.
//!
//! There is no probing: a length never grows again, and an MTU black hole looks like packet loss.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use dkvs_proto::limits::{DATAGRAM_LEN_DEFAULT, DATAGRAM_LEN_MIN};
use rustix::io::Errno;

/// The most hosts whose lowered length is remembered. A further host evicts one of them, which then loses one more
/// datagram before its length is lowered again.
const HOSTS_MAX: usize = 16_384;

pub(crate) struct PathMtus {
    configured: usize,
    lowered: BTreeMap<IpAddr, usize>,
}

impl PathMtus {
    pub(crate) fn new(configured: usize) -> Self {
        Self { configured, lowered: BTreeMap::new() }
    }

    pub(crate) fn datagram_len_max(&self, to: IpAddr) -> usize {
        self.lowered.get(&to).copied().unwrap_or(self.configured)
    }

    /// Lowers the length after the kernel has refused `refused_len`. Warns only the first time.
    pub(crate) fn lower(&mut self, to: IpAddr, refused_len: usize) {
        let len_max =
            if refused_len > DATAGRAM_LEN_DEFAULT { DATAGRAM_LEN_DEFAULT } else { DATAGRAM_LEN_MIN };
        if self.lowered.is_empty() {
            tracing::warn!(
                %to,
                refused_len,
                "datagram_len_max exceeds the path MTU: such hosts get shorter datagrams, and longer messages by TCP"
            );
        }
        if self.lowered.len() >= HOSTS_MAX && !self.lowered.contains_key(&to) {
            self.lowered.pop_first();
        }
        self.lowered.insert(to, len_max.min(self.datagram_len_max(to)));
    }
}

/// Whether a send has failed because of the datagram's length.
pub(crate) fn exceeds_mtu(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::MSGSIZE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_length_falls_for_one_host_and_never_grows() {
        let (narrow, wide) = (IpAddr::from([127, 0, 0, 1]), IpAddr::from([127, 0, 0, 2]));
        let mut paths = PathMtus::new(9_000);
        for (refused, left) in [(9_000, 1_200), (1_500, 1_200), (1_200, 508), (9_000, 508)] {
            paths.lower(narrow, refused);
            assert_eq!([narrow, wide].map(|to| paths.datagram_len_max(to)), [left, 9_000]);
        }
    }
}
