//! Rollback detection for registers: decides when enough servers have confirmed that a disk still has all its votes.
//!
//! Every other server is a *witness*: it stores the highest *vote counter* that it has received from the disk's server.
//! That counter is stored on the disk, and grows as the server votes in Paxos. One witness with a higher counter than
//! the disk's proves a rollback. No number of witnesses proves the opposite, so the rule is a compromise between safety
//! and availability:
//!
//! - Every witness that is up must answer, because the first answers may come from those that know least.
//! - The server and its confirming witnesses must be a majority of all servers.
//! - One of the server's [neighbors](super::neighbors) must confirm, since only they learn of each increase of the
//!   counter at once. The caller checks that.
//! - If the disk may be a copy, all witnesses must confirm.

/// One witness's answer to the server that is being checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Testimony {
    /// The witness has not answered yet.
    Awaited,
    /// The witness is down, or does not serve in this view.
    Absent,
    /// The witness knows of no vote that the disk lacks.
    Confirms,
}

/// Whether a disk may vote, given the testimonies of all other servers.
#[must_use]
pub fn is_confirmed(testimonies: &[Testimony], may_be_copy: bool) -> bool {
    let needed = if may_be_copy { testimonies.len() } else { testimonies.len().div_ceil(2) };
    let confirming = testimonies.iter().filter(|testimony| **testimony == Testimony::Confirms).count();
    confirming >= needed && !testimonies.contains(&Testimony::Awaited)
}

#[cfg(test)]
mod tests {
    use super::Testimony::{Absent, Awaited, Confirms};
    use super::*;

    #[test]
    fn a_disk_needs_a_majority_and_all_who_are_up_and_a_copy_needs_all() {
        for (testimonies, original, copy) in [
            (&[][..], true, true),
            (&[Absent], false, false),
            (&[Confirms, Awaited], false, false),
            (&[Confirms, Absent], true, false),
            (&[Confirms, Confirms], true, true),
            (&[Confirms, Absent, Absent], false, false),
            (&[Confirms, Confirms, Absent, Absent], true, false),
        ] {
            assert_eq!(is_confirmed(testimonies, false), original, "{testimonies:?}");
            assert_eq!(is_confirmed(testimonies, true), copy, "{testimonies:?}");
        }
    }
}
