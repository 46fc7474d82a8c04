//! What all charts share: the heading, text, and logarithmic axes.

use std::fmt::{self, Formatter};

/// Maps the range of some ticks to a range of pixels.
pub(crate) struct Axis {
    pub(crate) ticks: Vec<f64>,
    pub(crate) pixels: [f64; 2],
}

impl Axis {
    pub(crate) fn pixel(&self, value: f64) -> f64 {
        let [from, to] = self.pixels;
        let [first, .., last] = self.ticks[..] else { return (from + to) / 2.0 };
        from + (to - from) * (value / first).ln() / (last / first).ln()
    }
}

/// Opens a document, and writes its heading.
pub(crate) fn begin(
    f: &mut Formatter<'_>,
    width: f64,
    height: f64,
    title: &str,
    subtitle: &str,
) -> fmt::Result {
    write!(f, r#"<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" "#)?;
    writeln!(f, r#"viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="12">"#)?;
    writeln!(f, "<title>{}</title>", escape(title))?;
    // Without a background, the text would vanish on a dark page.
    writeln!(f, r#"<rect width="{width}" height="{height}" fill="white"/>"#)?;
    text(f, (12.0, 22.0), r#" font-size="15" font-weight="bold""#, title)?;
    text(f, (12.0, 40.0), r#" fill="dimgray""#, subtitle)
}

pub(crate) fn text(f: &mut Formatter<'_>, (x, y): (f64, f64), attributes: &str, text: &str) -> fmt::Result {
    writeln!(f, r#"<text x="{x:.1}" y="{y:.1}"{attributes}>{}</text>"#, escape(text))
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

/// Round numbers that enclose `min` and `max`: 1, 2 and 5 times the powers of ten, or only the powers if the range is
/// wide.
pub(crate) fn ticks(min: f64, max: f64) -> Vec<f64> {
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
