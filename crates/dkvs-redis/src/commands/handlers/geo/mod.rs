//! The geo commands. They work on plain sorted sets, whose scores stand for [places](earth).

mod earth;
mod search;

use bytes::Bytes;
use dkvs_commands::{Command, Item, Reply as OperationReply, exact_double, is};
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;

use self::earth::Place;
pub(crate) use self::search::search;
use crate::commands::plan::{Plan, answer};
use crate::commands::spec::Answer;

/// `GEOADD key [NX | XX] [CH] longitude latitude member [...]`
pub(crate) fn add(words: &[Bytes]) -> Result<Plan, Failure> {
    let is_option = |word: &&Bytes| ["NX", "XX", "CH"].iter().any(|option| is(word, option));
    let mut arguments = Vec::from_iter(words[2..].iter().take_while(is_option).cloned());
    let has = |option| arguments.iter().any(|word| is(word, option));
    let (places, rest) = words[2 + arguments.len()..].as_chunks();
    if !rest.is_empty() || has("NX") && has("XX") {
        return Err(Failure::SYNTAX);
    }
    for [longitude, latitude, member] in places {
        arguments.extend([place(longitude, latitude)?.score().to_string().into(), member.clone()]);
    }
    Ok(Plan::one(&words[1], Command::parse(b"zadd", &arguments)?, answer))
}

/// `GEOPOS key [member ...]`
pub(crate) fn position(words: &[Bytes]) -> Result<Plan, Failure> {
    with_places(&words[1], &words[2..], |places| {
        Ok(Reply::Array(
            places.into_iter().map(|place| place.map_or(Reply::NullArray, coordinates)).collect(),
        ))
    })
}

/// `GEOHASH key [member ...]`
pub(crate) fn hash(words: &[Bytes]) -> Result<Plan, Failure> {
    let geohash = |place: Option<Place>| place.map_or(Reply::Null, |place| Reply::text(place.geohash()));
    with_places(&words[1], &words[2..], move |places| {
        Ok(Reply::Array(places.into_iter().map(geohash).collect()))
    })
}

/// `GEODIST key member member [unit]`
pub(crate) fn distance(words: &[Bytes]) -> Result<Plan, Failure> {
    let unit = match &words[4..] {
        [] => 1.0,
        [unit] => meters_of(unit)?,
        _ => return Err(Failure::SYNTAX),
    };
    with_places(&words[1], &words[2..4], move |places| {
        Ok(if let [Some(from), Some(to)] = places[..] {
            rounded(from.distance(to) / unit)
        } else {
            Reply::Null
        })
    })
}

/// Looks up the places of some members.
fn with_places(
    key: &Bytes,
    members: &[Bytes],
    finish: impl FnOnce(Vec<Option<Place>>) -> Answer + Send + 'static,
) -> Result<Plan, Failure> {
    // Even without members, the type of the key is checked.
    let command = Command::parse(if members.is_empty() { b"zcard" } else { b"zmscore" }, members)?;
    Ok(Plan::one(key, command, |reply| {
        let OperationReply::Items(_, scores) = reply else {
            return answer(reply).and_then(|_| finish(Vec::new()));
        };
        let place = |item| if let Item::Double(score) = item { Some(Place::of_score(score)) } else { None };
        finish(scores.iter().map(place).collect())
    }))
}

fn place(longitude: &[u8], latitude: &[u8]) -> Result<Place, Failure> {
    let longitude = number(longitude, "value is not a valid float")?;
    let latitude = number(latitude, "value is not a valid float")?;
    let invalid =
        || Failure::other(format_args!("invalid longitude,latitude pair {longitude:.6},{latitude:.6}"));
    Place::new(longitude, latitude).ok_or_else(invalid)
}

fn number(word: &[u8], error: &str) -> Result<f64, Failure> {
    exact_double(word).ok_or_else(|| Failure::other(error))
}

fn meters_of(unit: &[u8]) -> Result<f64, Failure> {
    let known = [("M", 1.0), ("KM", 1_000.0), ("FT", 0.3048), ("MI", 1_609.34)]
        .into_iter()
        .find(|(name, _)| is(unit, name));
    known
        .map(|(_, meters)| meters)
        .ok_or(Failure::fixed("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

fn coordinates(place: Place) -> Reply {
    Reply::Array(vec![Reply::Double(place.longitude), Reply::Double(place.latitude)])
}

fn rounded(distance: f64) -> Reply {
    Reply::text(format!("{distance:.4}"))
}
