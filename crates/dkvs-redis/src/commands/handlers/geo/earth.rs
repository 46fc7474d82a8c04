//! Places on the earth, and the *cells* of a geohash, whose numbers are the scores of a sorted set.
//!
//! A cell's number interleaves the bits of its column and its row, so the places in a cell are one range of scores. The
//! constants, and the order of the floating-point operations, are those that give Redis's scores and distances.

use std::ops::Range;

const EARTH_RADIUS_M: f64 = 6_372_797.560_856;

/// Half the equator in the Mercator projection.
const HALF_EQUATOR_M: f64 = 20_037_726.37;

const LONGITUDE_MAX: f64 = 180.0;
const LATITUDE_MAX: f64 = 85.051_128_78;

/// How often each axis is halved for a score.
const DEPTH_MAX: u32 = 26;

/// Degrees.
#[derive(Clone, Copy)]
pub(super) struct Place {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

/// The area around a place, in meters.
#[derive(Clone, Copy)]
pub(super) enum Area {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// One part of an axis that was halved `depth` times.
#[derive(Clone, Copy, PartialEq)]
struct Strip {
    index: u32,
    depth: u32,
    /// The axis runs from minus this to this.
    degrees_max: f64,
}

impl Place {
    /// `None` beyond the map, which leaves out the poles.
    pub(super) fn new(longitude: f64, latitude: f64) -> Option<Self> {
        (longitude.abs() <= LONGITUDE_MAX && latitude.abs() <= LATITUDE_MAX)
            .then_some(Self { longitude, latitude })
    }

    /// The middle of the cell with this number.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "any score stands for some place"
    )]
    pub(super) fn of_score(score: f64) -> Self {
        let middle = |bits: u64, degrees_max: f64| {
            let index = (0..32).fold(0, |index, bit| index | u32::from(bits >> (2 * bit) & 1 == 1) << bit);
            let Range { start, end } = Strip { index, depth: DEPTH_MAX, degrees_max }.degrees();
            f64::midpoint(start, end).clamp(-degrees_max, degrees_max)
        };
        let number = score as u64;
        Self { longitude: middle(number >> 1, LONGITUDE_MAX), latitude: middle(number, LATITUDE_MAX) }
    }

    pub(super) fn score(self) -> u64 {
        let [column, row] = self.cell(DEPTH_MAX);
        scores_of(column, row).start
    }

    /// The standard geohash, whose map includes the poles. A score has no bits for its last letter.
    pub(super) fn geohash(self) -> String {
        const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let [column, _] = self.cell(DEPTH_MAX);
        let number = scores_of(column, Strip::at(self.latitude, 90.0, DEPTH_MAX)).start;
        let letter = |at: u32| char::from(LETTERS[(number >> (2 * DEPTH_MAX - 5 * at) & 31) as usize]);
        (1..=10).map(letter).chain(['0']).collect()
    }

    /// The meters along a great circle, by the haversine formula.
    pub(super) fn distance(self, other: Self) -> f64 {
        let [from, to] = [self.latitude.to_radians(), other.latitude.to_radians()];
        let across = ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        if across == 0.0 {
            return EARTH_RADIUS_M * (to - from).abs();
        }
        let along = ((to - from) / 2.0).sin();
        2.0 * EARTH_RADIUS_M * (along * along + from.cos() * to.cos() * across * across).sqrt().asin()
    }

    /// Its column and its row.
    fn cell(self, depth: u32) -> [Strip; 2] {
        [Strip::at(self.longitude, LONGITUDE_MAX, depth), Strip::at(self.latitude, LATITUDE_MAX, depth)]
    }
}

impl Area {
    /// The distance of `place`, if it lies in the area around `center`.
    pub(super) fn distance_within(self, center: Place, place: Place) -> Option<f64> {
        let distance = center.distance(place);
        let is_within = match self {
            Self::Circle { radius } => distance <= radius,
            Self::Box { width, height } => {
                let corner = Place { latitude: place.latitude, ..center };
                corner.distance(center) <= height / 2.0 && place.distance(corner) <= width / 2.0
            }
        };
        is_within.then_some(distance)
    }

    /// The scores to search: those of a cell of about the area's size around `center`, and of the neighbors that the
    /// area reaches.
    pub(super) fn scores(self, center: Place) -> Vec<Range<u64>> {
        let [longitudes, latitudes] = self.bounds(center);
        let mut depth = self.depth(center.latitude);
        let covers = |strip: Strip, bounds: &Range<f64>| {
            strip.moved(-1).degrees().start <= bounds.start && strip.moved(1).degrees().end >= bounds.end
        };
        let [column, row] = center.cell(depth);
        if depth > 1 && !(covers(column, &longitudes) && covers(row, &latitudes)) {
            depth -= 1;
        }
        let is_reached = |strip: Strip, by: i32, bounds: &Range<f64>| match by {
            _ if depth == 1 => true,
            -1 => strip.degrees().start >= bounds.start,
            1 => strip.degrees().end <= bounds.end,
            _ => true,
        };
        let [column, row] = center.cell(depth);
        let mut all = Vec::new();
        // An unsorted reply has its places in this order of the cells.
        for (east, north) in [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)] {
            let scores = scores_of(column.moved(east), row.moved(north));
            if is_reached(column, east, &longitudes)
                && is_reached(row, north, &latitudes)
                && !all.contains(&scores)
            {
                all.push(scores);
            }
        }
        all
    }

    /// The longitudes and the latitudes of a box around the area, which is widest towards the nearer pole.
    fn bounds(self, center: Place) -> [Range<f64>; 2] {
        let (half_width, half_height) = match self {
            Self::Circle { radius } => (radius, radius),
            Self::Box { width, height } => (width / 2.0, height / 2.0),
        };
        let along = (half_height / EARTH_RADIUS_M).to_degrees();
        let widest = if center.latitude < 0.0 { center.latitude - along } else { center.latitude + along };
        let across = (half_width / EARTH_RADIUS_M / widest.to_radians().cos()).to_degrees();
        [
            center.longitude - across..center.longitude + across,
            center.latitude - along..center.latitude + along,
        ]
    }

    /// The depth at which a cell is about as large as the area. Cells are narrower near the poles.
    fn depth(self, latitude: f64) -> u32 {
        let radius = match self {
            Self::Circle { radius } => radius,
            Self::Box { width, height } => (width / 2.0).hypot(height / 2.0),
        };
        let doublings = (0..).zip(std::iter::successors(Some(radius), |radius| Some(2.0 * radius)));
        let count = doublings
            .take(64)
            .find(|(_, radius)| *radius >= HALF_EQUATOR_M)
            .map_or(u32::MAX, |(count, _)| count);
        let margin = 1 + u32::from(latitude.abs() > 66.0) + u32::from(latitude.abs() > 80.0);
        count.saturating_sub(margin).clamp(1, DEPTH_MAX)
    }
}

impl Strip {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the degrees lie on the axis"
    )]
    fn at(degrees: f64, degrees_max: f64, depth: u32) -> Self {
        let share = (degrees + degrees_max) / (2.0 * degrees_max);
        Self { index: (share * f64::from(1 << depth)) as u32, depth, degrees_max }
    }

    fn degrees(self) -> Range<f64> {
        let edge =
            |index: f64| -self.degrees_max + index / f64::from(1 << self.depth) * (2.0 * self.degrees_max);
        edge(self.index.into())..edge(f64::from(self.index) + 1.0)
    }

    /// A neighbor. The first strip follows the last.
    fn moved(self, by: i32) -> Self {
        if by == 0 {
            self
        } else {
            Self { index: self.index.wrapping_add_signed(by) % (1 << self.depth), ..self }
        }
    }
}

fn scores_of(column: Strip, row: Strip) -> Range<u64> {
    let spread = |index: u32| (0..32).fold(0, |bits, bit| bits | u64::from(index >> bit & 1) << (2 * bit));
    let number = spread(column.index) << 1 | spread(row.index);
    let shift = 2 * (DEPTH_MAX - column.depth);
    number << shift..(number + 1) << shift
}
