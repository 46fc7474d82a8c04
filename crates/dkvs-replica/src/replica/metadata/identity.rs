//! The *actor* that this server's dots name as their author: a random *incarnation*, and an *epoch* within it. A key
//! gets a new epoch whenever the server may have lost its last dot on that key.
//!
//! Each start draws a new incarnation, and none is stored. A stored one would come back with a snapshot of the disk,
//! and the server would then give new values the dots of lost ones.

use dkvs_core::causal::version::{Actor, Dot, Dots, VersionVector};
use rand::Rng;
use rand::rngs::StdRng;

/// Allocates this server's dots.
pub(crate) struct Identity {
    dots: Dots,
    random: StdRng,
}

impl Identity {
    pub(crate) fn new(mut random: StdRng) -> Self {
        Self { dots: Dots::new(random.next_u64(), 1), random }
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.dots.incarnation()
    }

    /// The dot of the next event on a key; see [`Dots::next`]. A peer or a context may claim events that this server
    /// never made. The loop skips their epochs, and ends because a version vector is bounded.
    pub(crate) fn next_dot(&mut self, known: &VersionVector, own: Option<Dot>) -> Dot {
        loop {
            match self.dots.next(known, own) {
                Some(dot) if !known.covers(dot) => return dot,
                Some(_) => {}
                None => self.dots = Dots::new(self.random.next_u64(), 1),
            }
        }
    }

    /// The actor of the next dot on a key; `None` if that dot would start a new actor.
    pub(crate) fn actor_after(&self, known: &VersionVector, own: Option<Dot>) -> Option<Actor> {
        let next = self.dots.clone().next(known, own)?;
        if next.actor != own?.actor || next.counter <= 1 {
            return None;
        }
        Some(next.actor)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    fn identity(incarnation: u64, next_epoch: u32) -> Identity {
        Identity { dots: Dots::new(incarnation, next_epoch), random: StdRng::seed_from_u64(3) }
    }

    #[test]
    fn epochs_that_somebody_made_up_are_passed_over() {
        let mut identity = identity(7, 5);
        let invented = |epoch| Dot { actor: Actor { incarnation: 7, epoch }, counter: 9 };
        let dot = identity.next_dot(&(5..9).map(invented).collect(), None);
        assert_eq!((dot.actor.incarnation, dot.actor.epoch, dot.counter), (7, 9, 1));
    }

    #[test]
    fn an_incarnation_without_epochs_left_is_replaced() {
        let mut identity = identity(7, u32::MAX - 1);
        let none = VersionVector::new();
        assert_eq!(identity.next_dot(&none, None).actor.incarnation, 7);
        let dot = identity.next_dot(&none, None);
        assert_ne!(dot.actor.incarnation, 7);
        assert_eq!(dot.actor.epoch, 1);
    }
}
