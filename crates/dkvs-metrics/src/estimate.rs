//! Predicts the length of a value that has not been read yet.

use std::sync::atomic::{AtomicUsize, Ordering};

/// A decaying maximum: it jumps to a longer length at once, and falls by a quarter with each shorter one.
#[derive(Debug)]
pub struct LenEstimate(AtomicUsize);

impl LenEstimate {
    /// Starts with this guess.
    #[must_use]
    pub fn new(len: usize) -> Self {
        Self(AtomicUsize::new(len))
    }

    /// The estimate.
    #[must_use]
    pub fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Records an observed length. One of two concurrent calls may be lost.
    pub fn saw(&self, len: usize) {
        let before = self.get();
        self.0.store((before - before / 4).max(len), Ordering::Relaxed);
    }
}
