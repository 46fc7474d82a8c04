//! The generator behind `math.random`.

/// POSIX's `lrand48`.
#[derive(Clone, Copy)]
pub(crate) struct Rand48(u64);

impl Rand48 {
    pub(crate) fn new(seed: i32) -> Self {
        Self(u64::from(seed.cast_unsigned()) << 16 | 0x330e)
    }

    pub(crate) fn with_state(state: u64) -> Self {
        Self(state)
    }

    /// At least 0, and less than 1.
    pub(crate) fn fraction(&mut self) -> f64 {
        const MAX: u64 = (1 << 31) - 1;
        self.0 = self.0.wrapping_mul(0x5_deec_e66d).wrapping_add(11) & ((1 << 48) - 1);
        ((self.0 >> 17) % MAX) as f64 / MAX as f64
    }
}
