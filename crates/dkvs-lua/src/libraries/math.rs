//! `math.random` with the generator of Redis, so that a seed gives the same numbers.
//!
//! Redis keeps one generator for all scripts. Here each execution starts with a random seed, so that no script can set
//! or observe another's numbers.

use crate::native::{Call, Failure, Native, Outcome};
use crate::number::low_bits;
use crate::rand48::Rand48;

pub(super) const FUNCTIONS: &[(&str, Native)] = &[("random", random), ("randomseed", randomseed)];

fn random(call: &Call<'_>) -> Outcome {
    let fraction = call.update_settings(|settings| settings.random.fraction());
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
    call.update_settings(|settings| settings.random = Rand48::new(seed));
    call.returns(())
}
