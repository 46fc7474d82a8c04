//! The distance to a server: the shortest round trip that calls have had lately.
//!
//! A slow answer may be due to a loss, a queue, a disk or a pause, and none of those makes a server far. So any quick
//! answer lowers the distance, but only two slow handshakes in a row raise it: they need no disk, and are repeated
//! twice a minute. Callers therefore still fail over quickly when a near server dies.

use std::time::Duration;

/// Caps the distance. No round trip on earth is longer.
const DISTANCE_MAX: Duration = Duration::from_secs(1);

/// An upper bound on the round trip: the time from the first transmission of a message until a reply to it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Bound {
    Handshake(Duration),
    Request(Duration),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Distance {
    /// The shortest bound since the last handshake began. `shortest_before` is the shortest between the two handshakes
    /// before.
    shortest: Duration,
    shortest_before: Duration,
}

impl Distance {
    pub(super) const UNKNOWN: Self = Self { shortest: DISTANCE_MAX, shortest_before: DISTANCE_MAX };

    pub(super) fn learn(&mut self, bound: Bound) {
        match bound {
            Bound::Handshake(took) => *self = Self { shortest: took, shortest_before: self.shortest },
            Bound::Request(took) => self.shortest = self.shortest.min(took),
        }
    }

    pub(super) fn round_trip(self) -> Duration {
        self.shortest.min(self.shortest_before).min(DISTANCE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_slow_disk_or_a_pause_does_not_make_a_server_far_but_a_longer_path_does() {
        let mut distance = Distance::UNKNOWN;
        let mut after = |bound| {
            distance.learn(bound);
            distance.round_trip()
        };
        assert_eq!(after(Bound::Handshake(MS)), MS);
        assert_eq!(after(Bound::Request(900 * MS)), MS);
        assert_eq!(after(Bound::Handshake(400 * MS)), MS);
        assert_eq!(after(Bound::Handshake(410 * MS)), 400 * MS);
        assert_eq!(after(Bound::Request(2 * MS)), 2 * MS);
    }
}
