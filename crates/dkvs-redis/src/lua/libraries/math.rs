//! `math.random` with the generator of Redis, so that a seed gives the same numbers.
//!
//! Redis keeps one generator for all scripts. Here each run starts with a random seed, so that no script can set or
//! observe another's numbers.

use std::hash::{BuildHasher, RandomState};

use crate::lua::errors::Failure;
use crate::lua::native::{Call, Native, Outcome};
use crate::lua::number::low_bits;

pub(super) const FUNCTIONS: &[(&str, Native)] = &[("random", random), ("randomseed", randomseed)];

/// POSIX's `lrand48`.
#[derive(Clone, Copy)]
pub(super) struct Rand48(u64);

impl Rand48 {
    fn new(seed: i32) -> Self {
        Self(u64::from(seed.cast_unsigned()) << 16 | 0x330e)
    }

    fn unpredictable() -> Self {
        Self(RandomState::new().hash_one(()))
    }

    /// At least 0, and less than 1.
    fn fraction(&mut self) -> f64 {
        const MAX: u64 = (1 << 31) - 1;
        self.0 = self.0.wrapping_mul(0x5_deec_e66d).wrapping_add(11) & ((1 << 48) - 1);
        ((self.0 >> 17) % MAX) as f64 / MAX as f64
    }
}

fn random(call: &Call<'_>) -> Outcome {
    let fraction =
        call.update_settings(|settings| settings.random.get_or_insert_with(Rand48::unpredictable).fraction());
    let bound = |index| call.integer(index).map(|bound| f64::from(low_bits(bound)));
    let (low, high) = match call.len() {
        0 => return call.returns(fraction),
        1 => (1.0, bound(1)?),
        2 => (bound(1)?, bound(2)?),
        _ => return Err(Failure::message("wrong number of arguments")),
    };
    if low > high {
        return Err(Failure::argument(call.len(), "interval is empty"));
    }
    call.returns((fraction * (high - low + 1.0)).floor() + low)
}

fn randomseed(call: &Call<'_>) -> Outcome {
    let seed = low_bits(call.integer(1)?);
    call.update_settings(|settings| settings.random = Some(Rand48::new(seed)));
    call.returns(())
}
