//! Parses headers as RFC 9110 defines them, and the flags of a query.

use axum::http::{HeaderMap, HeaderValue, header};
use serde::{Deserialize, Deserializer, de};

use crate::answer::{Early, usage};

/// The error for a wrong [`Flag`].
pub(crate) const NO_FLAG: &str = "neither true nor false";

/// A query parameter that says yes or no. Without a value, as in `?latest`, it says yes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Flag(pub(crate) bool);

/// The preconditions of a request (§13.1). `None` stands for an absent header.
#[derive(Debug, Default)]
pub(crate) struct Preconditions {
    /// The tags of `If-Match`, without weak ones, which never match here.
    pub(crate) if_match: Option<Tags>,
    pub(crate) if_none_match: Option<Tags>,
}

/// The value of a precondition header.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Tags {
    /// `*`
    Any,
    /// The tags, without their quotes.
    List(Vec<String>),
}

impl<'de> Deserialize<'de> for Flag {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        match &*String::deserialize(from)?.to_ascii_lowercase() {
            "" | "true" | "1" | "yes" | "on" => Ok(Self(true)),
            "false" | "0" | "no" | "off" => Ok(Self(false)),
            _ => Err(de::Error::custom(NO_FLAG)),
        }
    }
}

impl Preconditions {
    pub(crate) fn parse(headers: &HeaderMap) -> Result<Self, Early> {
        let tags = |name: &str, takes_weak| {
            let Some(list) = joined(headers, name) else { return Ok(None) };
            Tags::parse(&list, takes_weak).map(Some).ok_or_else(|| {
                usage(&format!(
                    "{name} must be * or a list of entity tags: send the ETag with its double quotes"
                ))
            })
        };
        Ok(Self { if_match: tags("If-Match", false)?, if_none_match: tags("If-None-Match", true)? })
    }

    /// Whether `If-Match` rules out a value with this tag.
    pub(crate) fn exclude(&self, tag: &str) -> bool {
        self.if_match.as_ref().is_some_and(|tags| !tags.contain(tag))
    }

    /// Whether `If-None-Match` says that the client has the value with this tag.
    pub(crate) fn know(&self, tag: &str) -> bool {
        self.if_none_match.as_ref().is_some_and(|tags| tags.contain(tag))
    }
}

impl Tags {
    fn contain(&self, tag: &str) -> bool {
        match self {
            Self::Any => true,
            Self::List(tags) => tags.iter().any(|listed| listed == tag),
        }
    }

    /// Returns `None` if the list is malformed. A tag may contain commas, so the quotes give the structure.
    fn parse(list: &str, takes_weak: bool) -> Option<Self> {
        if list == "*" {
            return Some(Self::Any);
        }
        let separators = [' ', '\t', ','];
        let mut rest = list.trim_start_matches(separators);
        let mut tags = Vec::new();
        while !rest.is_empty() {
            let weak = rest.strip_prefix("W/");
            let (tag, after) = weak.unwrap_or(rest).strip_prefix('"')?.split_once('"')?;
            if takes_weak || weak.is_none() {
                tags.push(tag.to_owned());
            }
            rest = after.trim_start_matches(separators);
        }
        Some(Self::List(tags))
    }
}

/// Whether `Accept` names this media type, and gives no other a higher weight (§12.5.1). A wildcard does not name it.
pub(crate) fn prefers(headers: &HeaderMap, media_type: &str) -> bool {
    let accepted = joined(headers, header::ACCEPT.as_str()).unwrap_or_default();
    let ranges: Vec<_> = accepted.split(',').map(weighted).collect();
    let best = ranges.iter().map(|(_, weight)| *weight).fold(0.0, f64::max);
    ranges
        .iter()
        .any(|(range, weight)| range.eq_ignore_ascii_case(media_type) && *weight > 0.0 && *weight >= best)
}

/// Splits `text/html;q=0.5` into its media range and its weight.
fn weighted(element: &str) -> (&str, f64) {
    let mut parts = element.split(';').map(str::trim);
    let range = parts.next().unwrap_or_default();
    let weight = parts.find_map(|part| part.strip_prefix(['q', 'Q'])?.strip_prefix('=')?.parse().ok());
    (range, weight.unwrap_or(if range.is_empty() { 0.0 } else { 1.0 }))
}

/// The token of `Authorization`, if it has this scheme (§11.4).
pub(crate) fn token<'h>(headers: &'h HeaderMap, scheme: &str) -> Option<&'h str> {
    let (named, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    if !named.eq_ignore_ascii_case(scheme) {
        return None;
    }
    Some(token.trim_start())
}

/// The value of a header. Several lines are joined with commas (§5.3), so a repeated header with a single value fails
/// to parse.
pub(crate) fn joined(headers: &HeaderMap, name: &str) -> Option<String> {
    let lines: Vec<_> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
    if lines.is_empty() {
        return None;
    }
    Some(String::from_utf8_lossy(&lines.join(&b',')).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_tags_has_its_structure_from_the_quotes() {
        let list = |tags: &[&str]| Some(Tags::List(tags.iter().map(|&tag| tag.into()).collect()));
        for (header, expected) in [
            ("*", Some(Tags::Any)),
            (", \"7\" ,\"a,b\",\t\"*\",", list(&["7", "a,b", "*"])),
            (r#"W/"7""#, list(&[])),
            ("", list(&[])),
            ("7", None),
            (r#""7"#, None),
            (r#""7", *"#, None),
            ("W/", None),
        ] {
            assert_eq!(Tags::parse(header, false), expected, "{header}");
        }
        assert_eq!(Tags::parse(r#"W/"7", "8""#, true), list(&["7", "8"]));
    }

    #[test]
    fn a_media_type_is_preferred_only_by_name_and_with_the_highest_weight() {
        for (lines, is_preferred) in [
            (&["text/event-stream"][..], true),
            (&["application/json", "Text/Event-Stream ; charset=utf-8"], true),
            (&["*/*;q=0.1, text/event-stream;q=0.5,"], true),
            (&["*/*, text/event-stream;q=0"], false),
            (&["text/event-stream; Q=0.000"], false),
            (&["application/octet-stream, text/event-stream;q=0.9"], false),
            (&["text/*"], false),
            (&["text/event-streams"], false),
            (&[], false),
        ] {
            let headers = lines.iter().map(|line| (header::ACCEPT, HeaderValue::from_static(line))).collect();
            assert_eq!(prefers(&headers, "text/event-stream"), is_preferred, "{lines:?}");
        }
    }
}
