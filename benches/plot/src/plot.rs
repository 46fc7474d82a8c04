//! A line chart in SVG, with two logarithmic axes.

use std::fmt::{self, Formatter};

use crate::digits::exact;
use crate::svg::{self, Axis, text, ticks};

const WIDTH: f64 = 640.0;
const HEIGHT: f64 = 380.0;

/// The edges of the area inside the axes.
const LEFT: f64 = 84.0;
const RIGHT: f64 = 520.0;
const TOP: f64 = 60.0;
const BOTTOM: f64 = 318.0;

/// A label of the x axis moves to a second line if it is closer than this to the one before.
const LABEL_GAP_MIN: f64 = 44.0;

/// Displays as an SVG document.
#[derive(Debug)]
pub struct Plot<'a> {
    pub title: &'a str,
    /// The conditions of the measurement.
    pub subtitle: &'a str,
    pub x_label: &'a str,
    pub y_label: &'a str,
    /// Positive and ascending. Each gets a tick.
    pub xs: &'a [f64],
    pub lines: Vec<Line<'a>>,
}

#[derive(Debug)]
pub struct Line<'a> {
    pub name: &'a str,
    pub color: &'a str,
    pub is_dashed: bool,
    /// One positive value for each x.
    pub ys: Vec<f64>,
}

impl fmt::Display for Plot<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let ys = || self.lines.iter().flat_map(|line| line.ys.iter().copied());
        let (min, max) = (ys().reduce(f64::min).unwrap_or(1.0), ys().reduce(f64::max).unwrap_or(1.0));
        let x = Axis { ticks: self.xs.to_vec(), pixels: [LEFT + 12.0, RIGHT - 12.0] };
        let y = Axis { ticks: ticks(min, max), pixels: [BOTTOM, TOP] };
        svg::begin(f, WIDTH, HEIGHT, self.title, self.subtitle)?;
        self.captions(f)?;
        grid(f, &x, &y)?;
        for (index, line) in self.lines.iter().enumerate() {
            let points: Vec<_> =
                self.xs.iter().zip(&line.ys).map(|(&a, &b)| (x.pixel(a), y.pixel(b))).collect();
            line.draw(f, &points, &points)?;
            let height = TOP + 8.0 + 20.0 * index as f64;
            line.draw(f, &[(RIGHT + 10.0, height), (RIGHT + 42.0, height)], &[(RIGHT + 26.0, height)])?;
            text(f, (RIGHT + 48.0, height + 4.0), "", line.name)?;
        }
        writeln!(f, "</svg>")
    }
}

impl Plot<'_> {
    fn captions(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let [x_label, y_label] = [self.x_label, self.y_label].map(|label| format!("{label} (log scale)"));
        text(f, ((LEFT + RIGHT) / 2.0, HEIGHT - 12.0), r#" text-anchor="middle""#, &x_label)?;
        text(f, (-(TOP + BOTTOM) / 2.0, 16.0), r#" text-anchor="middle" transform="rotate(-90)""#, &y_label)
    }
}

impl Line<'_> {
    fn draw(&self, f: &mut Formatter<'_>, points: &[(f64, f64)], markers: &[(f64, f64)]) -> fmt::Result {
        let points: Vec<_> = points.iter().map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
        let (dashes, fill) = if self.is_dashed { ("6 4", "white") } else { ("none", self.color) };
        writeln!(f, r#"<g stroke="{}" stroke-width="2" fill="{fill}">"#, self.color)?;
        writeln!(f, r#"<polyline points="{}" fill="none" stroke-dasharray="{dashes}"/>"#, points.join(" "))?;
        for (x, y) in markers {
            writeln!(f, r#"<circle cx="{x:.1}" cy="{y:.1}" r="3"/>"#)?;
        }
        writeln!(f, "</g>")
    }
}

fn grid(f: &mut Formatter<'_>, x: &Axis, y: &Axis) -> fmt::Result {
    for &tick in &y.ticks {
        let height = y.pixel(tick);
        writeln!(f, r#"<path d="M{LEFT} {height:.1}H{RIGHT}" stroke="gainsboro"/>"#)?;
        text(f, (LEFT - 6.0, height + 4.0), r#" text-anchor="end""#, &exact(tick))?;
    }
    let mut previous = f64::NEG_INFINITY;
    for &tick in &x.ticks {
        let place = x.pixel(tick);
        let drop = if place - previous < LABEL_GAP_MIN { 30.0 } else { 16.0 };
        writeln!(f, r#"<path d="M{place:.1} {TOP}V{BOTTOM}" stroke="gainsboro"/>"#)?;
        text(f, (place, BOTTOM + drop), r#" text-anchor="middle""#, &exact(tick))?;
        previous = place;
    }
    writeln!(f, r#"<path d="M{LEFT} {TOP}V{BOTTOM}H{RIGHT}" fill="none" stroke="dimgray"/>"#)
}
