//! The plots and numbers of benchmarks.

#[doc(hidden)]
pub mod digits;

#[doc(hidden)]
pub mod plot;
