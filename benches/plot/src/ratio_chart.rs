//! A dot chart in SVG. Each row shows ratios to several peers, on one logarithmic axis.

use std::fmt::{self, Formatter};

use crate::digits::exact;
use crate::svg::{self, Axis, text, ticks};

const WIDTH: f64 = 820.0;
const ROW_HEIGHT: f64 = 20.0;

/// The edges of the area with the dots.
const LEFT: f64 = 370.0;
const RIGHT: f64 = 720.0;
const TOP: f64 = 60.0;

/// These differ for colour-blind readers too.
const COLORS: [&str; 6] = ["#0072b2", "#d55e00", "#009e73", "#000000", "#cc79a7", "#e69f00"];

/// Displays as an SVG document.
#[derive(Debug)]
pub struct RatioChart<'a> {
    pub title: &'a str,
    pub subtitle: &'a str,
    pub peers: Vec<&'a str>,
    pub rows: Vec<RatioRow>,
}

#[derive(Debug)]
pub struct RatioRow {
    pub name: String,
    /// In the order of the peers. `None` if that one has not run.
    pub ratios: Vec<Option<f64>>,
}

impl fmt::Display for RatioChart<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let ratios = || self.rows.iter().flat_map(|row| row.ratios.iter().flatten().copied());
        let ticks = ticks(ratios().fold(1.0, f64::min), ratios().fold(1.0, f64::max));
        let axis = Axis { ticks, pixels: [LEFT, RIGHT] };
        let bottom = TOP + ROW_HEIGHT * self.rows.len() as f64;
        svg::begin(f, WIDTH, bottom + 28.0, self.title, self.subtitle)?;
        for &tick in &axis.ticks {
            let x = axis.pixel(tick);
            let color = if tick == 1.0 { "black" } else { "gainsboro" };
            writeln!(f, r#"<path d="M{x:.1} {TOP}V{bottom}" stroke="{color}"/>"#)?;
            text(f, (x, bottom + 16.0), r#" text-anchor="middle""#, &format!("{}×", exact(tick)))?;
        }
        for (index, row) in self.rows.iter().enumerate() {
            row.draw(f, &axis, middle_of_row(index))?;
        }
        for (index, name) in self.peers.iter().enumerate() {
            dot(f, RIGHT + 24.0, middle_of_row(index), index)?;
            text(f, (RIGHT + 34.0, middle_of_row(index) + 4.0), "", name)?;
        }
        writeln!(f, "</svg>")
    }
}

impl RatioRow {
    fn draw(&self, f: &mut Formatter<'_>, axis: &Axis, y: f64) -> fmt::Result {
        writeln!(f, r#"<path d="M{LEFT} {y}H{RIGHT}" stroke="gainsboro"/>"#)?;
        text(f, (LEFT - 10.0, y + 4.0), r#" text-anchor="end""#, &self.name)?;
        for (peer, ratio) in self.ratios.iter().enumerate() {
            if let Some(ratio) = ratio {
                dot(f, axis.pixel(*ratio), y, peer)?;
            }
        }
        Ok(())
    }
}

fn middle_of_row(index: usize) -> f64 {
    TOP + ROW_HEIGHT * (index as f64 + 0.5)
}

fn dot(f: &mut Formatter<'_>, x: f64, y: f64, peer: usize) -> fmt::Result {
    writeln!(f, r#"<circle cx="{x:.1}" cy="{y}" r="5" fill="{}"/>"#, COLORS[peer % COLORS.len()])
}
