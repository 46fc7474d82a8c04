//! Dots and version vectors, which name events, and the actors that number them.
//!
//! A *dot* names one event on one key: the `counter`-th write of an *actor*. A *version vector* summarises the known
//! events as the highest counter of each actor. That suffices because an actor numbers its events on a key without
//! gaps, and each event travels with its causal past (Preguiça et al. 2010, *Dotted Version Vectors*; Almeida et al.
//! 2014).
//!
//! ```text
//!   vv   { A: 3, B: 1 }      knows A's events 1, 2, 3 and B's event 1
//!   dots { A3 }              of those, the value written by A's third event is still alive
//! ```
//!
//! # An actor is not a server
//! A server can lose its counter: through a lost disk, a restored backup, tombstone GC or a torn WAL. If it then reused
//! a number, two values would share a dot and one would silently vanish (Riak's bug kv679). So a server becomes a new
//! actor whenever it cannot prove that it knows its last dot. Each start draws a random [`Actor::incarnation`],
//! because even a cleanly stopped disk may be a snapshot. Within an incarnation, each key whose last dot may be lost
//! gets a new [`Actor::epoch`], which is unrelated to the epochs of membership.
//!
//! # Initial values
//! Pairs given on a server's command line must be older than any put, and equal on all servers. Their actor is a hash
//! of the pair in epoch 0, which real events never use. A vector with any real entry implicitly covers all initial
//! dots.
//!
//! Vectors are never pruned. They grow with the restarts of servers that wrote the key, not with clients or puts.

use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use smallvec::SmallVec;

/// The author of events: a server's incarnation, and an epoch within it. 12 bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Actor {
    /// Drawn at random at each start of a server.
    pub incarnation: u64,
    /// Taken from a counter whenever the server cannot prove that it knows its last dot on a key. Real
    /// events have epochs from 1; epoch 0 marks an initial value.
    pub epoch: u32,
}

impl Actor {
    /// The actor of an initial pair: the same wherever the same pair is given.
    #[must_use]
    pub fn initial(key: &[u8], value: &[u8]) -> Self {
        let mut hash = Sha256::new();
        hash.update(b"dkvs initial pair");
        hash.update((key.len() as u64).to_be_bytes());
        hash.update(key);
        hash.update(value);
        let digest: [u8; 32] = hash.finalize().into();
        let [a, b, c, d, e, f, g, h, ..] = digest;
        Self { incarnation: u64::from_be_bytes([a, b, c, d, e, f, g, h]), epoch: 0 }
    }

    /// Whether this actor stands for an initial value, older than any put.
    #[must_use]
    pub fn is_initial(self) -> bool {
        self.epoch == 0
    }
}

impl fmt::Debug for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}.{}", self.incarnation, self.epoch)
    }
}

/// One event: the `counter`-th of its actor on one key. Counters start at 1. 20 bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    /// The author of the event.
    pub actor: Actor,
    /// The event's number among the actor's events on the key.
    pub counter: u64,
}

impl fmt::Debug for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}:{}", self.actor, self.counter)
    }
}

/// A summary of events: for each actor, the highest counter known.
#[derive(Default, PartialEq, Eq, Hash)]
pub struct VersionVector {
    /// Sorted by actor, without duplicates. The actors are all real or all initial. Most vectors have one or two.
    entries: SmallVec<[Dot; 2]>,
}

impl VersionVector {
    /// The empty vector.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Whether nothing is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The number of actors in the vector.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// The highest counter known of `actor`; 0 for an unknown actor.
    #[must_use]
    #[inline]
    pub fn counter(&self, actor: Actor) -> u64 {
        self.index_of(actor).map_or(0, |index| self.entries[index].counter)
    }

    /// The entries, in the order of their actors.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Dot> + '_ {
        self.entries.iter().copied()
    }

    /// Whether the event is among those known. Any real event covers all initial ones.
    #[must_use]
    #[inline]
    pub fn covers(&self, dot: Dot) -> bool {
        self.counter(dot.actor) >= dot.counter || (dot.actor.is_initial() && self.knows_a_put())
    }

    /// Adds an event, and implicitly the actor's earlier events.
    #[inline]
    pub fn add(&mut self, dot: Dot) {
        match self.entries.last_mut() {
            None => self.entries.push(dot),
            Some(last) if last.actor == dot.actor => last.counter = last.counter.max(dot.counter),
            Some(_) => self.add_among_others(dot),
        }
    }

    fn add_among_others(&mut self, dot: Dot) {
        if dot.actor.is_initial() && self.knows_a_put() {
            return;
        }
        if !dot.actor.is_initial() && !self.knows_a_put() {
            self.entries.clear();
        }
        match self.index_of(dot.actor) {
            Ok(index) => self.entries[index].counter = dot.counter.max(self.entries[index].counter),
            Err(index) => {
                self.entries.insert(index, dot);
            }
        }
    }

    /// Takes the pointwise maximum with `other`.
    pub fn merge(&mut self, other: &Self) {
        if self == other {
            return;
        }
        for dot in other.iter() {
            self.add(dot);
        }
    }

    /// Whether this vector covers every event of `other`.
    #[must_use]
    pub fn descends_from(&self, other: &Self) -> bool {
        other.iter().all(|dot| self.covers(dot))
    }

    /// Whether the vector has a real event. The entries are all real or all initial, so the first one decides.
    fn knows_a_put(&self) -> bool {
        self.entries.first().is_some_and(|dot| !dot.actor.is_initial())
    }

    fn index_of(&self, actor: Actor) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&actor, |dot| dot.actor)
    }
}

// A derived `Clone` would copy the entries one by one.
impl Clone for VersionVector {
    fn clone(&self) -> Self {
        Self { entries: SmallVec::from_slice(&self.entries) }
    }
}

impl FromIterator<Dot> for VersionVector {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut vv = Self::new();
        for dot in dots {
            vv.add(dot);
        }
        vv
    }
}

impl fmt::Debug for VersionVector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

/// Numbers this server's events so that no dot is ever used twice.
#[derive(Clone, Debug)]
pub struct Dots {
    incarnation: u64,
    /// The first epoch that no dot has used.
    next_epoch: u32,
}

impl Dots {
    /// Begins numbering at `next_epoch`. Epoch 0 is never issued.
    #[must_use]
    pub fn new(incarnation: u64, next_epoch: u32) -> Self {
        Self { incarnation, next_epoch: next_epoch.max(1) }
    }

    /// The incarnation that new dots carry.
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// The dot of this server's next event on a key. `known` is the record's vector merged with the request's context,
    /// and `own` is this server's last dot on the key.
    ///
    /// The counter continues from `own` only if that is provably the latest: it has the same incarnation, and `known`
    /// agrees with it. Otherwise the dot starts a new epoch.
    ///
    /// Returns `None` when the incarnation has no epochs left; the caller must then draw a new incarnation.
    pub fn next(&mut self, known: &VersionVector, own: Option<Dot>) -> Option<Dot> {
        if let Some(own) = own
            && own.actor.incarnation == self.incarnation
            && known.counter(own.actor) == own.counter
            && let Some(counter) = own.counter.checked_add(1)
        {
            return Some(Dot { actor: own.actor, counter });
        }
        let epoch = self.next_epoch;
        self.next_epoch = epoch.checked_add(1)?;
        Some(Dot { actor: Actor { incarnation: self.incarnation, epoch }, counter: 1 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dot(incarnation: u64, epoch: u32, counter: u64) -> Dot {
        Dot { actor: Actor { incarnation, epoch }, counter }
    }

    #[test]
    fn a_key_remembered_is_counted_on() {
        let mut dots = Dots::new(9, 4);
        let first = dots.next(&VersionVector::new(), None).unwrap();
        assert_eq!(first, dot(9, 4, 1));
        let known = VersionVector::from_iter([first, dot(1, 1, 7)]);
        assert_eq!(dots.next(&known, Some(first)), Some(dot(9, 4, 2)));
        assert_eq!(dots.next_epoch, 5);
    }

    #[test]
    fn a_key_not_provably_remembered_gets_a_new_epoch() {
        let own = dot(9, 4, 2);
        let forgot_it = (VersionVector::from_iter([own]), None);
        let others_know_more = (VersionVector::from_iter([dot(9, 4, 3)]), Some(own));
        let record_knows_less = (VersionVector::from_iter([dot(9, 4, 1)]), Some(own));
        let before_a_crash = (VersionVector::from_iter([dot(8, 4, 2)]), Some(dot(8, 4, 2)));
        for (known, own) in [forgot_it, others_know_more, record_knows_less, before_a_crash] {
            assert_eq!(Dots::new(9, 5).next(&known, own), Some(dot(9, 5, 1)), "{known:?} {own:?}");
        }
    }

    #[test]
    fn counters_and_epochs_that_run_out_are_not_reused() {
        let last = dot(9, 4, u64::MAX);
        assert_eq!(Dots::new(9, 5).next(&VersionVector::from_iter([last]), Some(last)), Some(dot(9, 5, 1)));
        assert_eq!(Dots::new(9, u32::MAX).next(&VersionVector::new(), None), None);
    }

    #[test]
    fn any_put_covers_every_initial_value() {
        let initial = Dot { actor: Actor::initial(b"k", b"v"), counter: 1 };
        let mut vv = VersionVector::from_iter([initial]);
        assert!(vv.covers(initial));
        assert!(!vv.covers(Dot { actor: Actor::initial(b"k", b"w"), counter: 1 }));
        vv.add(dot(1, 1, 1));
        assert!(vv.covers(initial));
        assert_eq!(vv.len(), 1, "what is covered anyway need not be named");
        assert!(vv.descends_from(&VersionVector::from_iter([initial])));
    }
}
