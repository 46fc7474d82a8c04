//! The events of keyspace notifications, and the flags that select them. Both use Redis's names.

use std::fmt::{self, Write};

use dkvs_core::register::Value;
use dkvs_proto::page::Descriptor;

/// The letters of `notify-keyspace-events`, in the order of their bits. The bits are stored on disk, so this order
/// never changes.
const LETTERS: &str = "g$lshzxetdnKE";

/// The classes that the letter `A` abbreviates: all before `n`.
const ALL_CLASSES: &str = "g$lshzxetd";

/// The bits of the letters. Release 0.6.0 has stored another one, which means nothing now.
const LETTER_BITS: u16 = (1 << LETTERS.len()) - 1;

/// What has happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event {
    /// The letter of the flag that chooses it.
    class: char,
    /// The name that subscribers get.
    pub name: &'static str,
}

/// The value of `notify-keyspace-events`. It is stored in a bundle's descriptor, which each transaction reads anyway.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventFlags(u16);

/// The events of one command on one key, in their order.
pub(crate) type Events = [Option<Event>; 2];

impl Event {
    /// A string was replaced.
    pub const SET: Self = Self::of('$', "set");
    pub(crate) const NEW: Self = Self::of('n', "new");
    pub(crate) const DELETED: Self = Self::of('g', "del");
    pub(crate) const EXPIRED: Self = Self::of('x', "expired");
    pub(crate) const EVICTED: Self = Self::of('e', "evicted");
    pub(crate) const TTL_SET: Self = Self::of('g', "expire");
    pub(crate) const TTL_REMOVED: Self = Self::of('g', "persist");

    /// The event with this name, which the flag `class` of `notify-keyspace-events` chooses.
    #[must_use]
    pub const fn of(class: char, name: &'static str) -> Self {
        Self { class, name }
    }
}

impl EventFlags {
    /// `None` if a letter is unknown.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut bits = 0;
        for letter in str::from_utf8(text).ok()?.replace('A', ALL_CLASSES).chars() {
            bits |= 1 << LETTERS.find(letter)?;
        }
        Some(Self(bits))
    }

    /// The flags of a bundle whose register has this value.
    #[must_use]
    pub fn of(bundle: Option<&Value>) -> Self {
        bundle.and_then(Descriptor::of).map_or(Self(0), |descriptor| Self::from_bits(descriptor.event_bits()))
    }

    /// Whether no flag is set.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Whether the flag with this letter is set.
    #[must_use]
    pub fn has(self, letter: char) -> bool {
        LETTERS.find(letter).is_some_and(|bit| self.0 & 1 << bit != 0)
    }

    pub(crate) fn from_bits(bits: u16) -> Self {
        Self(bits & LETTER_BITS)
    }

    pub(crate) fn bits(self) -> u16 {
        self.0
    }

    pub(crate) fn publishes(self, event: Event) -> bool {
        !self.is_empty() && self.has(event.class) && (self.has('K') || self.has('E'))
    }
}

impl fmt::Display for EventFlags {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut letters = LETTERS;
        if ALL_CLASSES.chars().all(|letter| self.has(letter)) {
            formatter.write_char('A')?;
            letters = &LETTERS[ALL_CLASSES.len()..];
        }
        letters.chars().filter(|letter| self.has(*letter)).try_for_each(|letter| formatter.write_char(letter))
    }
}
