//! `GEOSEARCH`, `GEOSEARCHSTORE` and the older `GEORADIUS` commands. A search reads up to nine ranges of scores.

use std::ops::Range;

use bytes::Bytes;
use dkvs::register::{Collection, Kind, Value};
use dkvs_commands::transaction::WorkingCopy;
use dkvs_commands::{Command, Event, Item, Reply as OperationReply, integer_argument, is};
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;

use super::earth::{Area, Place};
use super::{coordinates, meters_of, number, place, rounded};
use crate::commands::plan::answer;
use crate::commands::spec::{Answer, CallContext};

/// A range is read in pieces of this many members, so that only the matches take memory.
const PIECE_COUNT: usize = 4_096;

/// The differences in the syntax of the commands.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Search,
    SearchStore,
    Radius,
    RadiusReadOnly,
}

#[derive(Clone, Copy)]
enum Center<'a> {
    Place(Place),
    Member(&'a Bytes),
}

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is an option of the command")]
struct Search<'a> {
    center: Option<Center<'a>>,
    area: Option<Area>,
    /// The meters of the unit in which distances are given.
    unit: f64,
    is_descending: Option<bool>,
    count: Option<usize>,
    takes_any: bool,
    with_distance: bool,
    with_score: bool,
    with_place: bool,
    destination: Option<&'a Bytes>,
    stores_distance: bool,
}

struct Found {
    member: Bytes,
    score: f64,
    distance: f64,
}

pub(crate) fn search(bundle: &mut WorkingCopy<'_>, words: &[Bytes], _: CallContext) -> Answer {
    let name = words[0].to_ascii_lowercase();
    let form = match &name[..] {
        b"geosearch" => Form::Search,
        b"geosearchstore" => Form::SearchStore,
        _ if name.ends_with(b"_ro") => Form::RadiusReadOnly,
        _ => Form::Radius,
    };
    let key = &words[if form == Form::SearchStore { 2 } else { 1 }];
    let has_places = answer(&run(bundle, key, "zcard", &[])?)? != Reply::Integer(0);
    let search = Search::parse(form, name.starts_with(b"georadiusbymember"), words)?;
    let mut found = if has_places { search.find(bundle, key)? } else { Vec::new() };
    // Without `ANY`, a count means the nearest places.
    if let Some(is_descending) =
        search.is_descending.or((search.count.is_some() && !search.takes_any).then_some(false))
    {
        let sign = if is_descending { -1.0 } else { 1.0 };
        found.sort_by(|a, b| (sign * a.distance).total_cmp(&(sign * b.distance)));
    }
    found.truncate(search.count.unwrap_or(usize::MAX));
    let Some(destination) = search.destination else {
        return Ok(Reply::Array(found.into_iter().map(|found| search.describe(found)).collect()));
    };
    let count = found.len();
    let scored = |it: Found| (it.member, if search.stores_distance { it.distance } else { it.score });
    let members = Collection::SortedSet(found.into_iter().map(scored).collect());
    let bytes = (count > 0).then(|| members.encode_large()).transpose()?;
    let event = Event::of('z', if form == Form::SearchStore { "geosearchstore" } else { "georadiusstore" });
    bundle.store(
        destination,
        bytes.map(|bytes| Value { kind: Kind::SORTED_SET, bytes, expires: None }),
        event,
    )?;
    Ok(Reply::count(count))
}

impl<'a> Search<'a> {
    fn parse(form: Form, is_by_member: bool, words: &'a [Bytes]) -> Result<Self, Failure> {
        let mut search = Self::default();
        let mut options = match form {
            Form::Search => &words[2..],
            Form::SearchStore => {
                search.destination = Some(&words[1]);
                &words[3..]
            }
            Form::Radius | Form::RadiusReadOnly => {
                let center = if is_by_member {
                    Center::Member(&words[2])
                } else {
                    Center::Place(place(&words[2], &words[3])?)
                };
                let rest = &words[if is_by_member { 3 } else { 4 }..];
                search.center = Some(center);
                search.set_circle(&rest[0], &rest[1])?;
                &rest[2..]
            }
        };
        while let [option, rest @ ..] = options {
            options = &rest[search.take_option(form, &option.to_ascii_uppercase(), rest)?..];
        }

        let command = String::from_utf8_lossy(&words[0]);
        let storing = if form == Form::SearchStore { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
        Err(Failure::other(if search.destination.is_some() && search.has_details() {
            format!("{storing} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        } else if search.center.is_none() {
            format!("exactly one of FROMMEMBER or FROMLONLAT can be specified for {command}")
        } else if search.area.is_none() {
            format!("exactly one of BYRADIUS and BYBOX can be specified for {command}")
        } else if search.takes_any && search.count.is_none() {
            "the ANY argument requires COUNT argument".into()
        } else {
            return Ok(search);
        }))
    }

    /// Returns how many of the next words belong to the option. A center or an area may replace only one of its own
    /// kind.
    fn take_option(&mut self, form: Form, option: &[u8], rest: &'a [Bytes]) -> Result<usize, Failure> {
        let is_search = matches!(form, Form::Search | Form::SearchStore);
        match (option, rest) {
            (b"COUNT", [count, ..]) => {
                let count = usize::try_from(integer_argument(count)?).ok().filter(|count| *count > 0);
                self.count = Some(count.ok_or(Failure::fixed("ERR COUNT must be > 0"))?);
                return Ok(1);
            }
            (b"STORE" | b"STOREDIST", [key, ..]) if form == Form::Radius => {
                self.destination = Some(key);
                self.stores_distance = is(option, "STOREDIST");
                return Ok(1);
            }
            (b"FROMMEMBER", [member, ..]) if is_search && !matches!(self.center, Some(Center::Place(_))) => {
                self.center = Some(Center::Member(member));
                return Ok(1);
            }
            (b"FROMLONLAT", [longitude, latitude, ..])
                if is_search && !matches!(self.center, Some(Center::Member(_))) =>
            {
                self.center = Some(Center::Place(place(longitude, latitude)?));
                return Ok(2);
            }
            (b"BYRADIUS", [radius, unit, ..])
                if is_search && !matches!(self.area, Some(Area::Box { .. })) =>
            {
                return self.set_circle(radius, unit).map(|()| 2);
            }
            (b"BYBOX", [width, height, unit, ..])
                if is_search && !matches!(self.area, Some(Area::Circle { .. })) =>
            {
                return self.set_box(width, height, unit).map(|()| 3);
            }
            (b"STOREDIST", _) if form == Form::SearchStore => self.stores_distance = true,
            (b"WITHDIST", _) => self.with_distance = true,
            (b"WITHHASH", _) => self.with_score = true,
            (b"WITHCOORD", _) => self.with_place = true,
            (b"ANY", _) => self.takes_any = true,
            (b"ASC" | b"DESC", _) => self.is_descending = Some(is(option, "DESC")),
            _ => return Err(Failure::SYNTAX),
        }
        Ok(0)
    }

    fn set_circle(&mut self, radius: &[u8], unit: &[u8]) -> Result<(), Failure> {
        let radius = number(radius, "need numeric radius")?;
        if radius < 0.0 {
            return Err(Failure::fixed("ERR radius cannot be negative"));
        }
        self.unit = meters_of(unit)?;
        self.area = Some(Area::Circle { radius: radius * self.unit });
        Ok(())
    }

    fn set_box(&mut self, width: &[u8], height: &[u8], unit: &[u8]) -> Result<(), Failure> {
        let width = number(width, "need numeric width")?;
        let height = number(height, "need numeric height")?;
        if width < 0.0 || height < 0.0 {
            return Err(Failure::fixed("ERR height or width cannot be negative"));
        }
        self.unit = meters_of(unit)?;
        self.area = Some(Area::Box { width: width * self.unit, height: height * self.unit });
        Ok(())
    }

    fn find(&self, bundle: &mut WorkingCopy<'_>, key: &Bytes) -> Result<Vec<Found>, Failure> {
        let (center, area) = self.center.zip(self.area).expect("a search has a center and an area");
        let center = match center {
            Center::Place(place) => place,
            Center::Member(member) => {
                let OperationReply::Double(score) = run(bundle, key, "zscore", std::slice::from_ref(member))?
                else {
                    return Err(Failure::fixed("ERR could not decode requested zset member"));
                };
                Place::of_score(score.into())
            }
        };
        let enough = self.count.filter(|_| self.takes_any).unwrap_or(usize::MAX);
        let mut found = Vec::new();
        for scores in area.scores(center) {
            for offset in (0..).step_by(PIECE_COUNT) {
                let piece = piece(bundle, key, &scores, offset)?;
                let is_last = piece.len() < PIECE_COUNT;
                found.extend(piece.into_iter().filter_map(|(member, score)| {
                    let meters = area.distance_within(center, Place::of_score(score))?;
                    Some(Found { member, score, distance: meters / self.unit })
                }));
                if found.len() >= enough {
                    found.truncate(enough);
                    return Ok(found);
                } else if is_last {
                    break;
                }
            }
        }
        Ok(found)
    }

    fn has_details(&self) -> bool {
        self.with_distance || self.with_score || self.with_place
    }

    #[expect(clippy::cast_possible_truncation, reason = "the score of a place is a whole number")]
    fn describe(&self, Found { member, score, distance }: Found) -> Reply {
        if !self.has_details() {
            return Reply::Bulk(member);
        }
        let parts = [
            Some(Reply::Bulk(member)),
            self.with_distance.then(|| rounded(distance)),
            self.with_score.then_some(Reply::Integer(score as i64)),
            self.with_place.then(|| coordinates(Place::of_score(score))),
        ];
        Reply::Array(parts.into_iter().flatten().collect())
    }
}

/// Some members with these scores, from the one at `offset` on.
fn piece(
    bundle: &mut WorkingCopy<'_>,
    key: &Bytes,
    scores: &Range<u64>,
    offset: usize,
) -> Result<Vec<(Bytes, f64)>, Failure> {
    let arguments = format!("{} ({} WITHSCORES LIMIT {offset} {PIECE_COUNT}", scores.start, scores.end);
    let arguments = Bytes::from(arguments);
    let arguments =
        Vec::from_iter(arguments.split(|byte| *byte == b' ').map(|word| arguments.slice_ref(word)));
    let reply = run(bundle, key, "zrangebyscore", &arguments)?;
    let OperationReply::Items(_, items) = &reply else { return answer(&reply).map(|_| Vec::new()) };
    let mut items = items.iter();
    let next_member = || match (items.next()?, items.next()?) {
        (Item::Bulk(member), Item::Double(score)) => Some((Bytes::copy_from_slice(member), score)),
        _ => None,
    };
    Ok(std::iter::from_fn(next_member).collect())
}

fn run(
    bundle: &mut WorkingCopy<'_>,
    key: &Bytes,
    name: &str,
    arguments: &[Bytes],
) -> Result<OperationReply, Failure> {
    Failure::unless_limit(bundle.run(key, &Command::parse(name.as_bytes(), arguments)?))
}
