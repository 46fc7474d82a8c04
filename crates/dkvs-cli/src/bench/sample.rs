//! Measurements of a period: latencies, and failed operations.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::data;
use crate::failure::client_class;

/// The initial range of the histograms. They grow for longer latencies.
const LATENCY_USUAL: Duration = Duration::from_secs(4);

/// Three significant digits: latencies are exact to one part in a thousand.
const DIGITS: u8 = 3;

/// Why an operation failed, and so is left out of the latency table.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error("{0}")]
    Client(#[from] dkvs::Error),
    #[error("{} has no value", data::key(*.0).escape_ascii())]
    NotFound(u64),
    #[error("{} has a value that no benchmark wrote for it", data::key(*.0).escape_ascii())]
    WrongValue(u64),
    #[error("an operation did not start, because it had to wait for others for {0:?}")]
    NotStarted(Duration),
}

/// The kind of [`Fault::WrongValue`].
pub(super) const WRONG_VALUE: &str = "wrong_value";

/// Faults of one kind.
#[derive(Clone, Debug)]
pub(super) struct Faults {
    /// Nanoseconds until each operation failed.
    pub(super) latencies: Histogram<u64>,
    /// The first fault of this kind, in words.
    pub(super) first: String,
}

#[derive(Clone, Debug)]
pub(super) struct Sample {
    /// The latencies of gets, in nanoseconds.
    pub(super) gets: Histogram<u64>,
    /// The latencies of puts, in nanoseconds.
    pub(super) puts: Histogram<u64>,
    /// Failed operations by kind.
    pub(super) faults: BTreeMap<&'static str, Faults>,
    /// End of the last successful operation.
    pub(super) end: Option<Instant>,
}

impl Fault {
    fn kind(&self) -> &'static str {
        match self {
            Self::Client(error) => client_class(error).0,
            Self::NotFound(_) => "not_found",
            Self::WrongValue(_) => WRONG_VALUE,
            Self::NotStarted(_) => "not_started",
        }
    }
}

impl Sample {
    pub(super) fn new() -> Self {
        Self { gets: histogram(), puts: histogram(), faults: BTreeMap::new(), end: None }
    }

    pub(super) fn fault(&mut self, fault: &Fault, latency: Duration) {
        let none = || Faults { latencies: histogram(), first: fault.to_string() };
        self.faults.entry(fault.kind()).or_insert_with(none).latencies.saturating_record(nanos(latency));
    }

    pub(super) fn add(&mut self, other: Self) {
        self.gets += other.gets;
        self.puts += other.puts;
        for (kind, faults) in other.faults {
            let sum = self.faults.entry(kind).or_insert(Faults { latencies: histogram(), ..faults });
            sum.latencies += faults.latencies;
        }
        self.end = self.end.max(other.end);
    }

    /// Latencies of all operations.
    pub(super) fn all(&self) -> Histogram<u64> {
        let mut all = self.gets.clone();
        all += &self.puts;
        all
    }

    pub(super) fn fault_count(&self) -> u64 {
        self.faults.values().map(|faults| faults.latencies.len()).sum()
    }
}

fn histogram() -> Histogram<u64> {
    let mut latencies = Histogram::new_with_max(nanos(LATENCY_USUAL), DIGITS).expect("valid limits");
    latencies.auto(true);
    latencies
}

pub(super) fn nanos(latency: Duration) -> u64 {
    u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX)
}
