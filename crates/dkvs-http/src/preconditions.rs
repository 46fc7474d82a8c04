//! `If-Match` and `If-None-Match` on a register, as RFC 9110 defines them. The entity tag is the version.

use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;

use crate::answer::{Early, usage};

/// The preconditions of a request. `None` stands for an absent header.
#[derive(Debug)]
pub(crate) struct Preconditions {
    /// Without weak tags, which never match here.
    pub(crate) if_match: Option<Tags>,
    pub(crate) if_none_match: Option<Tags>,
}

/// The value of a precondition header.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Tags {
    /// `*`
    Any,
    /// Leaves out the tags that are no version, so it may be empty.
    Versions(Vec<u64>),
}

impl Preconditions {
    pub(crate) fn parse(headers: &HeaderMap) -> Result<Self, Early> {
        let tags = |name: &str, takes_weak| {
            let lines: Vec<_> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
            let tags = (!lines.is_empty()).then(|| Tags::parse(&lines.join(&b','), takes_weak).ok_or(()));
            tags.transpose().map_err(|()| {
                usage(&format!(
                    "{name} must be * or a list of entity tags: send the ETag with its double quotes"
                ))
            })
        };
        Ok(Self { if_match: tags("If-Match", false)?, if_none_match: tags("If-None-Match", true)? })
    }
}

impl Tags {
    /// Whether a value of this version matches.
    pub(crate) fn contain(&self, version: u64) -> bool {
        match self {
            Self::Any => true,
            Self::Versions(versions) => versions.contains(&version),
        }
    }

    /// Returns `None` if the list is malformed. A tag may contain commas, so the quotes give the structure.
    fn parse(list: &[u8], takes_weak: bool) -> Option<Self> {
        let list = String::from_utf8_lossy(list);
        if list == "*" {
            return Some(Self::Any);
        }
        let separators = [' ', '\t', ','];
        let (mut rest, mut versions) = (list.trim_start_matches(separators), Vec::new());
        while !rest.is_empty() {
            let weak = rest.strip_prefix("W/");
            let (tag, after) = weak.unwrap_or(rest).strip_prefix('"')?.split_once('"')?;
            // Tags are compared as text, so "07" is not "7". No value has version 0.
            let version = tag.parse::<u64>().ok().filter(|_| !tag.starts_with(['0', '+']));
            versions.extend(version.filter(|_| takes_weak || weak.is_none()));
            rest = after.trim_start_matches(separators);
        }
        Some(Self::Versions(versions))
    }
}

pub(crate) fn add_etag(answer: &mut Response, version: impl std::fmt::Display) {
    // Digits, dots and quotes are always valid in a header.
    if let Ok(tag) = HeaderValue::try_from(format!("\"{version}\"")) {
        answer.headers_mut().insert(header::ETAG, tag);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_text_of_a_version_is_its_tag() {
        let versions = |list: &[u64]| Some(Tags::Versions(list.to_vec()));
        for (list, expected) in [
            ("*", Some(Tags::Any)),
            (r#""7""#, versions(&[7])),
            (r#", "7" ,"a,b",	"18446744073709551615","#, versions(&[7, u64::MAX])),
            (r#"W/"7", "07", "+7", "0", "", "*", "ä", "18446744073709551616""#, versions(&[])),
            ("", versions(&[])),
            ("7", None),
            (r#""7"#, None),
            (r#""7", *"#, None),
            ("W/", None),
        ] {
            assert_eq!(Tags::parse(list.as_bytes(), false), expected, "{list}");
        }
        assert_eq!(Tags::parse(br#"W/"7", "8""#, true), versions(&[7, 8]));
    }
}
