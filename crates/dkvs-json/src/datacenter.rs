//! The JSON for the datacenters in `status`.

use dkvs::datacenters::Datacenter;
use dkvs::types::Placed;
use dkvs::{Ring, ServerHealth};
use serde::Serialize;

/// One datacenter, summed up from the reports of all servers.
#[derive(Serialize)]
#[non_exhaustive]
pub struct DatacenterJson {
    /// The datacenter's name.
    pub name: String,
    /// The number of its servers.
    pub servers: usize,
    /// How many of its servers have answered.
    pub up: usize,
    /// The number of copies that it keeps of each key.
    pub copies: usize,
    /// The *lag*: the age of the oldest write that the datacenter may lack. `None` unless all servers of the other
    /// datacenters have reported a lag, because each knows only of the writes that it has coordinated.
    pub lag_ms: Option<u64>,
}

impl DatacenterJson {
    /// All datacenters, by name. `reports` are in the ring's order.
    #[must_use]
    pub fn all(ring: &Ring, reports: &[ServerHealth]) -> Vec<Self> {
        let of = |name: &String| {
            let there =
                || ring.servers().iter().zip(reports).filter(|(entry, _)| entry.datacenter() == Some(name));
            let mut listed = ring.layouts().iter().rev().flat_map(Placed::datacenters);
            Self {
                name: name.clone(),
                servers: there().count(),
                up: there().filter(|(_, report)| report.health.is_ok()).count(),
                copies: listed.find(|it| it.name == *name).map_or(0, |it: &Datacenter| it.copies),
                lag_ms: lag_ms(name, ring, reports),
            }
        };
        // A datacenter that is being renamed has no server left under its old name, and is omitted.
        ring.datacenters().iter().map(of).filter(|datacenter| datacenter.servers > 0).collect()
    }
}

fn lag_ms(datacenter: &str, ring: &Ring, reports: &[ServerHealth]) -> Option<u64> {
    let mut longest = None;
    for (entry, report) in ring.servers().iter().zip(reports) {
        if entry.datacenter() != Some(datacenter) {
            let lag = report.lags.iter().find(|lag| lag.datacenter == datacenter)?;
            longest = longest.max(Some(lag.lag_ms));
        }
    }
    longest
}
