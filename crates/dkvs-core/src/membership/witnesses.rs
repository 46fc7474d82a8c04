//! Decides when enough servers have confirmed that a disk has all its votes on registers.
//!
//! Every other server is a *witness*: it stores the highest vote counter that it has heard from the disk. One witness
//! with a higher counter than the disk's proves a rollback. No number of witnesses proves the opposite, so the rule is
//! a compromise between safety and availability:
//!
//! - Every witness that is up is heard. The first answers may come from those that know least.
//! - With its witnesses, the server is a majority of all servers.
//! - One of its [neighbors](super::neighbors) confirms it, since only they are told each rise at once. The caller
//!   checks that.
//! - If the disk may be a copy, all witnesses confirm it.

/// What a server has heard from one witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Testimony {
    /// Its answer is still due.
    Awaited,
    /// It is down, or does not serve in this view.
    Absent,
    /// It knows of no vote that the disk lacks.
    Confirms,
}

/// Whether a disk may vote, after these testimonies of all other servers.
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
