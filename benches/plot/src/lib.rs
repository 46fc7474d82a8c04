//! The plots and numbers of benchmarks.

#[doc(hidden)]
pub mod digits;

#[doc(hidden)]
pub mod plot;

#[doc(hidden)]
pub mod ratio_chart;

mod svg;
