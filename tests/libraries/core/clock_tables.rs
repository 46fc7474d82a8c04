//! The cluster's time, from the clocks of a server and its witnesses.

use std::time::Duration;

use dkvs_core::register::clocks::Clocks;

const RIGHT: u64 = 1_000_000_000;
const HOUR: i64 = 3_600_000;

fn at(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn clock(error_ms: i64, ms: u64) -> u64 {
    (RIGHT + ms).saturating_add_signed(error_ms)
}

/// The errors of `earliest` and `now` at `ms`, in tenths of a second, and whether the own clock counts.
fn errors(clocks: &Clocks<usize>, own_error_ms: i64, ms: u64) -> (i64, i64, bool) {
    let time = clocks.time(clock(own_error_ms, ms), at(ms));
    let tenths = |time: u64| (time.cast_signed() - clock(0, ms).cast_signed() + 50).div_euclid(100);
    (tenths(time.earliest), tenths(time.now), time.is_own())
}

#[test]
fn a_majority_of_clocks_decides_and_without_one_values_end_late() {
    let table: [(i64, &[i64], _); 9] = [
        (HOUR, &[], (36_000, 36_000, true)),
        (0, &[0, 0], (0, 0, true)),
        (100, &[0, 0], (1, 1, true)),
        (400, &[0, 0], (0, 0, false)),
        (-HOUR, &[0, 0], (0, 0, false)),
        (0, &[HOUR, 0], (0, 0, true)),
        (0, &[0, -HOUR, 0], (0, 0, true)),
        (HOUR, &[0, HOUR, 0, 0], (0, 0, false)),
        (HOUR, &[0], (0, 36_000, false)),
    ];
    for (own, witnesses, expected) in table {
        let mut clocks = Clocks::default();
        for (witness, error_ms) in witnesses.iter().enumerate() {
            clocks.hear(witness, clock(*error_ms, 1), at(0), at(2));
        }
        assert_eq!(errors(&clocks, own, 9_000), expected, "{own} beside {witnesses:?}");
    }
}

#[test]
fn a_slow_answer_widens_the_time_until_a_quick_one_has_come() {
    let mut clocks = Clocks::default();
    let mut ask = |sent, heard| {
        (0..2).for_each(|witness| clocks.hear(witness, clock(0, (sent + heard) / 2), at(sent), at(heard)));
        errors(&clocks, HOUR, heard)
    };
    assert_eq!(ask(0, 400), (-2, 2, false));
    assert_eq!(ask(1_000, 1_002), (0, 0, false));
    assert_eq!(ask(2_000, 2_400), (0, 0, false));
}

#[test]
fn a_witness_counts_with_its_last_clock_and_for_a_while_after_it_has_gone() {
    let mut clocks = Clocks::default();
    clocks.hear(0, clock(0, 0), at(0), at(0));
    clocks.hear(1, clock(0, 0), at(0), at(0));
    assert!(clocks.all_agree(clock(0, 0), at(0)));
    let mut ask = |ms| {
        clocks.hear(1, clock(HOUR, ms), at(ms), at(ms));
        assert!(!clocks.all_agree(clock(0, ms), at(ms)));
        errors(&clocks, 0, ms)
    };
    assert_eq!(ask(90_000), (0, 0, true));
    assert_eq!(ask(110_000), (0, 36_000, false));
}
