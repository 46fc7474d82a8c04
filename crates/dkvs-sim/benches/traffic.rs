//! Plots the traffic of clusters from 3 to 500 servers into a directory, and prints it as a table:
//! `cargo bench -p dkvs-sim --bench traffic -- DIRECTORY [SERVERS]...`. A relative path starts at the workspace.

#![expect(clippy::print_stdout, reason = "it prints a table")]

use std::path::Path;

use anyhow::{Context, Result};
use dkvs_plot::plot::{Line, Plot};
use dkvs_sim::fleet::{self, traffic::Traffic};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const SIZES: [u16; 6] = [3, 10, 30, 100, 200, 500];
const LINES: [(&str, &str); 4] =
    [("idle", "dimgray"), ("get", "seagreen"), ("put", "royalblue"), ("delete", "chocolate")];

fn main() -> Result<()> {
    // Cargo adds `--bench`, and runs this in the package's directory.
    let mut arguments = std::env::args().skip(1).filter(|argument| argument != "--bench");
    let directory = Path::new("../..").join(arguments.next().context("name a directory for the plots")?);
    let sizes: Vec<u16> = arguments.map(|size| size.parse()).collect::<Result<_, _>>()?;
    let sizes = if sizes.is_empty() { SIZES.to_vec() } else { sizes };
    println!("| servers | idle | get | put | delete |\n|---|---|---|---|---|");
    let mut rows = Vec::new();
    for &size in &sizes {
        let Traffic { idle, get, put, delete } = fleet::run(size, async |fleet| fleet.traffic().await)?;
        let row = [idle, get, put, delete];
        println!(
            "| {size} | {} |",
            row.map(|[messages, bytes]| format!("{messages:.1} / {bytes:.0}")).join(" | ")
        );
        rows.push(row);
    }
    for (place, unit) in ["messages", "bytes"].into_iter().enumerate() {
        let line = |(column, (name, color)): (usize, _)| Line {
            name,
            color,
            is_dashed: column == 0,
            ys: rows.iter().map(|row| row[column][place]).collect(),
        };
        let plot = Plot {
            title: &format!("Traffic by number of servers, in {unit}"),
            subtitle: "Idle: of each server in a second. Requests: of the whole cluster for each, with tombstone GC",
            x_label: "servers",
            y_label: unit,
            xs: &Vec::from_iter(sizes.iter().copied().map(f64::from)),
            lines: LINES.into_iter().enumerate().map(line).collect(),
        };
        std::fs::write(directory.join(format!("traffic-{unit}.svg")), plot.to_string())?;
    }
    Ok(())
}
