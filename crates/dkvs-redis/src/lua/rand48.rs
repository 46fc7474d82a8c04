//! The generator behind `math.random`.

use crate::machine;

/// POSIX's `lrand48`.
#[derive(Clone, Copy)]
pub(super) struct Rand48(u64);

impl Rand48 {
    pub(super) fn new(seed: i32) -> Self {
        Self(u64::from(seed.cast_unsigned()) << 16 | 0x330e)
    }

    pub(super) fn unpredictable() -> Self {
        Self(machine::random())
    }

    /// At least 0, and less than 1.
    pub(super) fn fraction(&mut self) -> f64 {
        const MAX: u64 = (1 << 31) - 1;
        self.0 = self.0.wrapping_mul(0x5_deec_e66d).wrapping_add(11) & ((1 << 48) - 1);
        ((self.0 >> 17) % MAX) as f64 / MAX as f64
    }
}
