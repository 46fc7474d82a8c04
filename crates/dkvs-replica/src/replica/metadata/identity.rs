//! The *actor* that this server's dots name as their author: a random *incarnation*, and an *epoch* within it. A key
//! gets a new epoch whenever the server may have lost its last dot on that key.
//!
//! ```text
//!   KEY               VALUE
//!   meta/"identity"   u8 layout version, 3 | u64 incarnation | u32 first epoch that is not spent |
//!                     u32 CRC-32 of all before
//! ```
//! A clean shutdown saves the next unused epoch, and the next start continues from it. After an unclean shutdown the
//! server draws a new incarnation instead. So no event needs to write the identity.

use bytes::Bytes;
use dkvs_core::causal::version::{Actor, Dot, Dots, VersionVector};
use dkvs_storage::{Batch, Contents, Keyspace, Start, StoreError};
use rand::Rng;
use rand::rngs::StdRng;

use crate::disk::crc;
use crate::disk::scan::or_corrupt;

const KEY: &[u8] = b"identity";
const LAYOUT_VERSION: u8 = 3;

/// The incarnation and the first unused epoch at the last clean shutdown; `None` if missing or corrupt.
pub(crate) fn stored(contents: &dyn Contents) -> Result<Option<(u64, u32)>, StoreError> {
    let bytes = or_corrupt(contents.get(Keyspace::Meta, KEY))?.unwrap_or_default();
    Ok(bytes.as_ref().and_then(decode))
}

/// Allocates this server's dots.
pub(crate) struct Identity {
    dots: Dots,
    random: StdRng,
}

impl Identity {
    /// Resumes the `stored` identity after a clean shutdown, and otherwise draws a new one. The caller must persist it
    /// at once, or a later run could resume the old one.
    pub(crate) fn new(stored: Option<(u64, u32)>, start: Start, mut random: StdRng) -> Self {
        let (incarnation, next_epoch) = match stored {
            Some(stored) if start == Start::Clean => stored,
            // Only a clean stop saves which epochs are spent. Reusing an epoch would give two values the same dot.
            Some(_) | None => (random.next_u64(), 1),
        };
        Self { dots: Dots::new(incarnation, next_epoch), random }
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

    pub(crate) fn stage(&self, batch: &mut Batch) {
        let bytes = encode(self.dots.incarnation(), self.dots.next_epoch());
        batch.put(Keyspace::Meta, Bytes::from_static(KEY), bytes);
    }
}

fn encode(incarnation: u64, next_epoch: u32) -> Vec<u8> {
    let mut bytes = [&[LAYOUT_VERSION][..], &incarnation.to_be_bytes(), &next_epoch.to_be_bytes()].concat();
    crc::append(&mut bytes);
    bytes
}

/// Decodes the identity. Returns `None` for anything unreadable, because a new incarnation is always safe.
fn decode(bytes: &Bytes) -> Option<(u64, u32)> {
    let bytes = crc::verified(bytes)?;
    let (&[LAYOUT_VERSION], rest) = bytes.split_first_chunk()? else { return None };
    let (incarnation, rest) = rest.split_first_chunk()?;
    let next_epoch = rest.try_into().ok()?;
    Some((u64::from_be_bytes(*incarnation), u32::from_be_bytes(next_epoch)))
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    fn identity(stored: Option<(u64, u32)>, start: Start, seed: u64) -> Identity {
        Identity::new(stored, start, StdRng::seed_from_u64(seed))
    }

    fn kept(identity: &Identity) -> Option<(u64, u32)> {
        let mut batch = Batch::new();
        identity.stage(&mut batch);
        batch.writes().find_map(|(_, _, value)| decode(value?))
    }

    #[test]
    fn after_a_clean_stop_the_incarnation_stays_and_no_epoch_is_used_again() {
        let mut before = identity(None, Start::New, 1);
        let dots: Vec<Dot> = (0..3).map(|_| before.next_dot(&VersionVector::new(), None)).collect();
        let next = identity(kept(&before), Start::Clean, 2).next_dot(&VersionVector::new(), None);
        assert_eq!(next.actor.incarnation, dots[0].actor.incarnation);
        assert!(dots.iter().all(|dot| dot.actor.epoch < next.actor.epoch), "{dots:?} {next:?}");
    }

    #[test]
    fn after_anything_but_a_clean_stop_the_incarnation_is_new() {
        let before = identity(None, Start::New, 1);
        assert_ne!(identity(kept(&before), Start::Unclean, 2).incarnation(), before.incarnation());
    }

    /// Misreading the identity could reuse dots.
    #[test]
    fn a_flipped_bit_in_the_identity_makes_it_unreadable() {
        let bytes = encode(7, 1_025);
        assert_eq!(decode(&bytes.clone().into()), Some((7, 1_025)));
        for bit in 0..bytes.len() * 8 {
            let mut corrupt = bytes.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&corrupt.into()), None, "bit {bit}");
        }
    }

    #[test]
    fn epochs_that_somebody_made_up_are_passed_over() {
        let mut identity = identity(Some((7, 5)), Start::Clean, 3);
        let invented = |epoch| Dot { actor: Actor { incarnation: 7, epoch }, counter: 9 };
        let dot = identity.next_dot(&(5..9).map(invented).collect(), None);
        assert_eq!((dot.actor.incarnation, dot.actor.epoch, dot.counter), (7, 9, 1));
    }

    #[test]
    fn an_incarnation_without_epochs_left_is_replaced() {
        let mut identity = identity(Some((7, u32::MAX - 1)), Start::Clean, 3);
        let none = VersionVector::new();
        assert_eq!(identity.next_dot(&none, None).actor.incarnation, 7);
        let dot = identity.next_dot(&none, None);
        assert_ne!(dot.actor.incarnation, 7);
        assert_eq!(dot.actor.epoch, 1);
    }
}
