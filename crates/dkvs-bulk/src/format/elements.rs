//! Reads the `elements` of a collection in an export, as [`dkvs_commands::Readable`] writes them.

use std::collections::BTreeSet;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use dkvs::register::{Collection, Kind};
use dkvs_commands::StreamElement;
use dkvs_core::register::ELEMENT_LEN_MAX;
use serde::Deserialize;
use serde_json::Value as Json;

use crate::terminal::escaped;

/// Checks the elements of a collection, and encodes them.
pub(super) fn encode(kind: Kind, elements: &Json) -> Result<Bytes, String> {
    let elements = array(elements)?;
    let collection = match kind {
        Kind::HASH => {
            let fields = each(elements, |element| pair(element, "[FIELD, VALUE]", text))?;
            distinct(fields.iter().map(|(field, _)| field))?;
            Collection::Hash(fields)
        }
        Kind::LIST => Collection::List(each(elements, text)?),
        Kind::SET => {
            let members = each(elements, text)?;
            distinct(&members)?;
            Collection::Set(members)
        }
        Kind::SORTED_SET => {
            let members = each(elements, |element| pair(element, "[MEMBER, SCORE]", score))?;
            distinct(members.iter().map(|(member, _)| member))?;
            Collection::SortedSet(members)
        }
        _ => return Err(format!("a {} has no \"elements\"", kind.name())),
    };
    let too_long = |_| format!("the {} has more than {ELEMENT_LEN_MAX} bytes in one element", kind.name());
    collection.encode_large().map_err(too_long)
}

/// Reads the elements of a stream. Only all its parts together can be checked and encoded.
pub(super) fn of_stream(elements: &Json) -> Result<Vec<StreamElement>, String> {
    each(array(elements)?, |element| StreamElement::deserialize(element).map_err(|error| error.to_string()))
}

fn array(elements: &Json) -> Result<&[Json], String> {
    let elements = elements.as_array().filter(|elements| !elements.is_empty());
    Ok(elements.ok_or("\"elements\" must be an array with at least one element")?)
}

fn each<T>(elements: &[Json], read: impl Fn(&Json) -> Result<T, String>) -> Result<Vec<T>, String> {
    let read = |(number, element)| read(element).map_err(|reason| format!("element {number}: {reason}"));
    (1_usize..).zip(elements).map(read).collect()
}

fn pair<T>(element: &Json, form: &str, read: fn(&Json) -> Result<T, String>) -> Result<(Bytes, T), String> {
    let Some([first, second]) = element.as_array().map(Vec::as_slice) else {
        return Err(format!("it must be {form}"));
    };
    Ok((text(first)?, read(second)?))
}

fn text(text: &Json) -> Result<Bytes, String> {
    if let Some(text) = text.as_str() {
        return Ok(Bytes::copy_from_slice(text.as_bytes()));
    }
    let base64 = text.as_object().filter(|object| object.len() == 1).and_then(|_| text["base64"].as_str());
    let base64 = base64.ok_or(r#"bytes must be a string, or {"base64":"..."}"#)?;
    BASE64_STANDARD.decode(base64).map(Bytes::from).map_err(|error| format!("\"base64\": {error}"))
}

fn score(score: &Json) -> Result<f64, String> {
    let number = score.as_f64().or_else(|| score.as_str()?.parse().ok()).filter(|number| !number.is_nan());
    number.ok_or_else(|| r#"the score must be a number, such as "1.5" or "-inf""#.into())
}

fn distinct<'a>(names: impl IntoIterator<Item = &'a Bytes>) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    match names.into_iter().find(|name| !seen.insert(*name)) {
        Some(name) => Err(format!("\"elements\" has \"{}\" twice", escaped(name))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use dkvs_commands::Readable;
    use serde_json::json;

    use super::*;

    #[test]
    fn elements_are_read_back_exactly() {
        let bytes = || [&b""[..], b"\0\xff", "gr\u{fc}n".as_bytes(), b"z"].map(Bytes::from_static);
        let scores = [f64::NEG_INFINITY, 5e-324, 0.1 + 0.2, f64::MAX];
        for collection in [
            Collection::Hash(bytes().into_iter().zip(bytes()).collect()),
            Collection::List([bytes(), bytes()].concat()),
            Collection::Set(bytes().into()),
            Collection::SortedSet(bytes().into_iter().zip(scores).collect()),
        ] {
            let read = encode(collection.kind(), &json!(Readable(&collection)));
            assert_eq!(read, Ok(collection.encode().unwrap()), "{collection:?}");
        }
    }

    #[test]
    fn wrong_elements_say_why() {
        for (kind, elements, part) in [
            (Kind::LIST, json!([]), "at least one"),
            (Kind::HASH, json!({"a": "1"}), "must be an array"),
            (Kind::LIST, json!(["a", 7]), "element 2: bytes must be a string"),
            (Kind::LIST, json!([{"base64": "?"}]), "element 1: \"base64\": "),
            (Kind::LIST, json!(["x".repeat(ELEMENT_LEN_MAX + 1)]), "the list has more than"),
            (Kind::SET, json!(["a", {"base64": "YQ=="}]), "\"a\" twice"),
            (Kind::HASH, json!([["a", "1"], ["a", "2"]]), "\"a\" twice"),
            (Kind::HASH, json!(["a", "1"]), "[FIELD, VALUE]"),
            (Kind::SORTED_SET, json!([["a", "nan"]]), "the score must be a number"),
            (Kind::SORTED_SET, json!([["a", 1], ["a", "2"]]), "\"a\" twice"),
            (Kind::STRING, json!(["a"]), "a string has no"),
        ] {
            let wrong = encode(kind, &elements).unwrap_err();
            assert!(wrong.contains(part), "{part}: {wrong}");
        }
    }
}
