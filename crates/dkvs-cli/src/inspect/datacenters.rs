//! The part of `status` that is about datacenters.

use std::io::Write;
use std::time::Duration;

use dkvs::Ring;
use dkvs_json::DatacenterJson;

use crate::cluster::datacenters::registers_in_words;
use crate::failure::Failure;
use crate::output::Output;
use crate::progress::uptime;

/// Writes a row for each datacenter, and what registers wait for.
pub(super) fn write_table(
    ring: &Ring,
    datacenters: &[DatacenterJson],
    out: &mut Output<impl Write>,
) -> Result<(), Failure> {
    if datacenters.is_empty() {
        return Ok(());
    }
    let row = |it: &DatacenterJson| {
        let lag = match it.lag_ms {
            None if datacenters.len() > 1 => "unknown".into(),
            None => "-".into(),
            Some(ms @ ..1_000) => format!("{ms} ms"),
            Some(ms) => uptime(Duration::from_millis(ms)),
        };
        vec![it.name.clone(), format!("{} of {}", it.up, it.servers), it.copies.to_string(), lag]
    };
    let heading = ["DATACENTER", "UP", "COPIES", "LAG"].map(str::to_owned).to_vec();
    out.bytes(b"\n")?;
    out.table(&Vec::from_iter(std::iter::once(heading).chain(datacenters.iter().map(row))), &[2, 3])?;
    let line = ring.layouts().last().and_then(|layout| registers_in_words(layout.datacenters()));
    line.map_or(Ok(()), |line| out.text(format_args!("{line}\n")))
}
