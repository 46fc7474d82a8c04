//! Copies of elements. A [pass](crate::tree::Tree::pass) over a tree frees each page that it has left, so a reply
//! cannot borrow from them.

use dkvs_core::register::Kind;

use super::flat::{Element, Flat, Number, number};
use super::shown::Shown;

/// The parts of some elements that a reply shows, in one buffer. So listing a hash's fields takes no memory for its
/// values.
pub(super) struct Copies {
    shown: Shown,
    ends: Vec<Number>,
    data: Vec<u8>,
    reply_len: usize,
}

impl Copies {
    pub(super) fn new(shown: Shown) -> Self {
        Self { shown, ends: Vec::new(), data: Vec::new(), reply_len: 0 }
    }

    pub(super) fn push(&mut self, element: Element<'_>) {
        let element = if self.shown == Shown::Names { Element::named(element.name) } else { element };
        element.write(self.kind(), &mut self.data);
        self.ends.push(number(self.data.len()));
        self.reply_len += self.shown.len_of(element);
    }

    pub(super) fn get(&self, index: usize) -> Element<'_> {
        Flat { kind: self.kind(), ends: &self.ends, index: &[], data: &self.data }.entry(index)
    }

    /// The bytes of a reply with all of them.
    pub(super) fn reply_len(&self) -> usize {
        self.reply_len
    }

    /// The kind whose flat entries hold what is shown.
    fn kind(&self) -> Kind {
        match self.shown {
            Shown::Names => Kind::LIST,
            Shown::WithValues => Kind::HASH,
            Shown::WithScores => Kind::SORTED_SET,
        }
    }
}
