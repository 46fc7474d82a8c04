//! Keeps a server's background traffic constant, however large the cluster is.
//!
//! A server talks regularly only to its four *neighbors*. It contacts the other servers round robin, and whenever its
//! work involves them.
//!
//! ```text
//!   the list of 13 servers     0  1  2  3  4  5  6  7  8  9  10  11  12
//!   the neighbors of 6               ^        ^     ^        ^
//! ```
//! Two neighbors are adjacent in the list, so news can reach every server. Two are far away, and so probably on other
//! machines. Their distance divides the list by the golden ratio, which keeps the paths between servers short.
//!
//! Invariant: the relation is symmetric. With up to five servers, all are neighbors.

/// The most neighbors of a server.
pub const NEIGHBORS_MAX: usize = 4;

/// Whether two positions in a list of `servers` are neighbors. The far neighbors are 0.382 of the list away, which is
/// its golden section.
#[must_use]
pub fn are_neighbors(one: usize, other: usize, servers: usize) -> bool {
    let distance = one.abs_diff(other);
    [1, (servers * 382 / 1_000).max(2)].contains(&distance.min(servers - distance))
}

/// The number of intervals in one *cycle* of the round robin over `peers`, which visits about [`NEIGHBORS_MAX`] of them
/// in each interval. The result is at least 1.
#[must_use]
pub fn intervals_per_lap(peers: usize) -> u32 {
    u32::try_from(peers / NEIGHBORS_MAX).unwrap_or(u32::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::servers::SERVERS_MAX;

    #[test]
    fn a_server_has_four_neighbors_or_all_others() {
        for servers in 1..=SERVERS_MAX {
            for me in [0, servers / 2, servers - 1] {
                let count = (0..servers).filter(|&other| are_neighbors(me, other, servers)).count();
                assert_eq!(count, NEIGHBORS_MAX.min(servers - 1), "{me} of {servers}");
            }
        }
    }
}
