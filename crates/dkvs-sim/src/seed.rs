//! The source of all randomness. Each part of a run has a seed of its own, made from the run's seed and a
//! name.
//!
//! So the parts do not disturb each other. If the nemesis draws one more number, the next operation of a
//! client stays the same. A failing run stays recognisable when a part is taken out of it.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// A seed for the part called `name`, the `number`-th of its kind.
#[must_use]
pub fn derive(seed: u64, name: &str, number: u64) -> u64 {
    let mut state = seed;
    for byte in name.bytes().map(u64::from).chain([number]) {
        state = mix(state ^ mix(byte.wrapping_add(0x9E37_79B9_7F4A_7C15)));
    }
    state
}

/// A generator for the part called `name`, the `number`-th of its kind.
#[must_use]
pub fn random(seed: u64, name: &str, number: u64) -> StdRng {
    StdRng::seed_from_u64(derive(seed, name, number))
}

/// Draws one of the choices.
pub(crate) fn pick<'a, A>(choices: &'a [A], random: &mut StdRng) -> &'a A {
    &choices[random.random_range(0..choices.len())]
}

/// The finaliser of SplitMix64 (Steele et al. 2014).
fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(0x9E37_79B9_7F4A_7C15);
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}
