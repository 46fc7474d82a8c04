//! A line chart in SVG, with two logarithmic axes.

use std::fmt::{self, Formatter};

use crate::digits::exact;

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

/// Maps the range of some ticks to a range of pixels.
struct Axis {
    ticks: Vec<f64>,
    pixels: [f64; 2],
}

impl fmt::Display for Plot<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let ys = || self.lines.iter().flat_map(|line| line.ys.iter().copied());
        let (min, max) = (ys().reduce(f64::min).unwrap_or(1.0), ys().reduce(f64::max).unwrap_or(1.0));
        let x = Axis { ticks: self.xs.to_vec(), pixels: [LEFT + 12.0, RIGHT - 12.0] };
        let y = Axis { ticks: ticks(min, max), pixels: [BOTTOM, TOP] };
        write!(f, r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{HEIGHT}" "#)?;
        writeln!(f, r#"viewBox="0 0 {WIDTH} {HEIGHT}" font-family="sans-serif" font-size="12">"#)?;
        writeln!(f, "<title>{}</title>", escape(self.title))?;
        // Without a background, the text would vanish on a dark page.
        writeln!(f, r#"<rect width="{WIDTH}" height="{HEIGHT}" fill="white"/>"#)?;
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
        text(f, (12.0, 22.0), r#" font-size="15" font-weight="bold""#, self.title)?;
        text(f, (12.0, 40.0), r#" fill="dimgray""#, self.subtitle)?;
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

impl Axis {
    fn pixel(&self, value: f64) -> f64 {
        let [from, to] = self.pixels;
        let [first, .., last] = self.ticks[..] else { return (from + to) / 2.0 };
        from + (to - from) * (value / first).ln() / (last / first).ln()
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

fn text(f: &mut Formatter<'_>, (x, y): (f64, f64), attributes: &str, text: &str) -> fmt::Result {
    writeln!(f, r#"<text x="{x:.1}" y="{y:.1}"{attributes}>{}</text>"#, escape(text))
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

/// Round numbers that enclose `min` and `max`: 1, 2 and 5 times the powers of ten, or only the powers if the range is
/// wide.
fn ticks(min: f64, max: f64) -> Vec<f64> {
    let steps: &[f64] = if max / min > 500.0 { &[1.0] } else { &[1.0, 2.0, 5.0] };
    let all: Vec<f64> =
        (-1..12).flat_map(|power| steps.iter().map(move |step| step * 10_f64.powi(power))).collect();
    let first = all.iter().rposition(|&tick| tick <= min).unwrap_or(0);
    let last = all.iter().position(|&tick| tick > max).unwrap_or(all.len() - 1);
    all[first..=last].to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_enclose_the_values() {
        assert_eq!(ticks(1_500.0, 12_000.0), [1_000.0, 2_000.0, 5_000.0, 10_000.0, 20_000.0]);
        assert_eq!(ticks(3.0, 8_000.0), [1.0, 10.0, 100.0, 1_000.0, 10_000.0]);
        assert_eq!(ticks(100.0, 100.0), [100.0, 200.0]);
    }

    #[test]
    fn equal_factors_are_equal_distances() {
        let axis = Axis { ticks: vec![10.0, 1_000.0], pixels: [300.0, 100.0] };
        assert_eq!([10.0, 100.0, 1_000.0].map(|value| axis.pixel(value).round()), [300.0, 200.0, 100.0]);
    }
}
