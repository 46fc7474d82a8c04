//! Medians, and how figures and tables are printed.

use std::fmt::{self, Write};

use crate::rounds::Measured;
use dkvs_plot::digits::number;

/// The quotients of two systems' figures, each taken within one round.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Ratio {
    pub(crate) median: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
}

/// Selects one figure of a phase.
pub(crate) type Figure = fn(&Measured) -> f64;

pub(crate) const OPS_PER_S: Figure = |measured| measured.sample.ops_per_s;

impl Ratio {
    /// `None` if a system has not run.
    pub(crate) fn new(dividends: &[Measured], divisors: &[Measured], figure: Figure) -> Option<Self> {
        let ratios = || dividends.iter().zip(divisors).map(|(one, other)| figure(one) / figure(other));
        Some(Self {
            median: median(ratios())?,
            min: ratios().reduce(f64::min)?,
            max: ratios().reduce(f64::max)?,
        })
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let decimals = if self.median < 10.0 { 2 } else { 1 };
        write!(f, "{:.decimals$} ({:.decimals$} to {:.decimals$})", self.median, self.min, self.max)
    }
}

/// The middle, or the mean of the two in the middle.
pub(crate) fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let upper = *values.get(values.len() / 2)?;
    let lower = values[(values.len() - 1) / 2];
    Some((lower + upper) / 2.0)
}

/// The operations that failed in any round.
pub(crate) fn errors(phases: &[Measured]) -> u64 {
    phases.iter().map(|measured| measured.sample.errors).sum()
}

/// The median of a figure, with the failed operations if there are any. Empty if the system has not run.
pub(crate) fn cell(phases: &[Measured], figure: Figure) -> String {
    let shown = median(phases.iter().map(figure)).map(number).unwrap_or_default();
    match errors(phases) {
        0 => shown,
        errors => format!("{shown} ({errors} failed)"),
    }
}

/// A Markdown table that is also aligned as plain text.
pub(crate) fn table(heading: Vec<String>, mut rows: Vec<Vec<String>>) -> String {
    let columns = heading.len();
    rows.insert(0, heading);
    let width = |column| {
        rows.iter().filter_map(|row| row.get(column)).map(|cell: &String| cell.chars().count()).max()
    };
    let widths: Vec<usize> = (0..columns).map(|column| width(column).unwrap_or(0)).collect();
    rows.insert(1, widths.iter().map(|&width| "-".repeat(width)).collect());
    let mut table = String::new();
    for row in rows {
        for (cell, &width) in row.iter().zip(&widths) {
            let _ = write!(table, "| {cell:width$} ");
        }
        table.push_str("|\n");
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Sample;

    fn phases(rates: [f64; 3], errors: u64) -> [Measured; 3] {
        rates.map(|ops_per_s| Measured {
            sample: Sample { ops_per_s, errors, ..Sample::default() },
            cpu_us: vec![],
        })
    }

    #[test]
    fn ratios_are_those_within_a_round() {
        // The second round ran on a busy machine.
        let (one, other) = (phases([50.0, 6.0, 40.0], 0), phases([100.0, 10.0, 100.0], 0));
        assert_eq!(Ratio::new(&one, &other, OPS_PER_S), Some(Ratio { median: 0.5, min: 0.4, max: 0.6 }));
        assert_eq!(Ratio::new(&one, &[], OPS_PER_S), None);
    }

    #[test]
    fn the_median_of_an_even_number_is_between_the_two_in_the_middle() {
        assert_eq!(median([4.0, 1.0, 2.0, 9.0]), Some(3.0));
        assert_eq!(median([]), None);
    }

    #[test]
    fn a_cell_shows_failed_operations() {
        assert_eq!(cell(&phases([500.0, 600.0, 700.0], 2), OPS_PER_S), "600 (6 failed)");
    }
}
