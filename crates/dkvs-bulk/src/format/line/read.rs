//! Reads and checks a line. Other programs write lines too, so each error says what is wrong.

use bytes::Bytes;
use dkvs::register::Kind;
use dkvs::{EXPIRES_MAX, Hlc, WallMs};
use dkvs_core::item::ItemName;
use dkvs_core::keyspace::Keyspace;
use dkvs_core::limits::{EXPIRES_MIN, KEY_LEN_MAX, SIBLINGS_LEN_MAX};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{COUNTER_BITS, Content, EndJson, FieldsJson, Holds, Line, Part, RegisterLine, Sibling};
use crate::format::Numbers;
use crate::format::header::{FORMAT, Header};
use crate::format::mistakes::{mistake, other_format};
use crate::format::text_fields::bytes;
use crate::format::{elements, line_limits};
use crate::large::Payload;

/// The longest first line. That line lists the servers, and the longest possible list fits.
const START_LEN_MAX: usize = 2 << 20;

/// Appended to the error for a malformed line.
const RIGHT_LINE: &str = r#"Each line must be one object, such as {"key":"color","value":"green"}"#;

const NO_VALUE: &str = r#"it has no "value" and no "value_base64""#;

const NO_DB: &str = r#"it is no hash, set or zset that merges, and a register needs "db" too"#;

const ONLY_PLAIN: &str = r#"has a plain value, and no "type", "elements", "version" or "part""#;

impl Line {
    /// `numbers` says what the field `db` means.
    pub(crate) fn read(line: &[u8], numbers: Numbers) -> Result<Self, String> {
        Self::parse(line, numbers).map_err(line_limits::shortened)
    }

    fn parse(line: &[u8], numbers: Numbers) -> Result<Self, String> {
        if is_first_or_last(line) {
            if line.len() > START_LEN_MAX {
                return Err(format!("the first line of an export has at most {START_LEN_MAX} bytes"));
            }
            if let Ok(EndJson { dkvs_export_end: true }) = serde_json::from_slice(line) {
                return Ok(Self::End);
            }
            let header: Header = serde_json::from_slice(line).map_err(|error| error.to_string())?;
            if !(1..=FORMAT).contains(&header.format) {
                return Err(format!(
                    "the file has format {}, and this dkvs-client knows 1 to {FORMAT}: use a newer one",
                    header.format
                ));
            }
            return Ok(Self::Start(header));
        }
        // Serde would also accept an array, as the fields in their order.
        if !line.trim_ascii_start().starts_with(b"{") {
            return Err(format!("{}. {RIGHT_LINE}", other_format(line)));
        }
        line_limits::check(line)?;
        let mut fields: FieldsJson<'_> = serde_json::from_slice(line)
            .map_err(|error| format!("{}. {RIGHT_LINE}", mistake(line, &error)))?;
        let keyspace = fields.db.take().map(|number| keyspace_of(number, numbers)).transpose()?;
        let key = fields.take_name(keyspace)?;
        if keyspace.is_none() && ItemName::of(&key).is_some() && fields.has_fields_of_register() {
            return Err(format!("an item {ONLY_PLAIN}"));
        }
        if fields.siblings.iter().any(FieldsJson::has_fields_of_register) {
            return Err(format!("a sibling {ONLY_PLAIN}"));
        }
        if let Some(keyspace) = keyspace {
            return Ok(Self::Key { key, holds: Holds::Register(fields.register(keyspace.db())?) });
        }
        if fields.is_merging_collection() {
            return Ok(Self::Key { key, holds: Holds::Collection(fields.typed_value()?) });
        }
        if fields.has_fields_of_register() {
            // A misspelled type is the likelier mistake.
            fields.known_kind()?;
            return Err(NO_DB.into());
        }
        let siblings = std::mem::take(&mut fields.siblings);
        let values = if siblings.is_empty() {
            vec![fields.value()?]
        } else if siblings.len() > SIBLINGS_LEN_MAX {
            return Err(format!(
                "it has {} siblings, and a key has at most {SIBLINGS_LEN_MAX}",
                siblings.len()
            ));
        } else if fields.value.is_some() || fields.value_base64.is_some() || fields.expires.is_some() {
            return Err("it has \"siblings\", so \"value\" and \"expires\" belong into each of them".into());
        } else {
            siblings.into_iter().map(FieldsJson::value).collect::<Result<_, _>>()?
        };
        Ok(Self::Key { key, holds: Holds::Siblings(values) })
    }
}

/// The registers or the bundle that the field `db` names.
fn keyspace_of(number: u64, numbers: Numbers) -> Result<Keyspace, String> {
    let keyspace = u8::try_from(number).ok().and_then(|number| numbers.keyspace(number));
    keyspace.filter(|keyspace| *keyspace != Keyspace::Quorum).ok_or_else(|| {
        format!("\"db\" is {number}, and must be from 0 to 31, from 101 to 116, or absent for a quorum key")
    })
}

/// Whether a line has a field of an export's first or last line. Other programs may reorder and space the fields.
fn is_first_or_last(line: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Marks {
        dkvs_export: Option<IgnoredAny>,
        dkvs_export_end: Option<IgnoredAny>,
    }

    // Nearly all lines are keys as an export writes them, and are parsed only once.
    let starts = [&b"{\"key"[..], b"{\"partition", b"{\"db\""];
    if starts.iter().any(|start| line.starts_with(start)) || !line.starts_with(b"{") {
        return false;
    }
    match serde_json::from_slice::<Marks>(line) {
        Ok(marks) => marks.dkvs_export.is_some() || marks.dkvs_export_end.is_some(),
        // A malformed first line should get the error message of a first line.
        Err(_) => line.starts_with(b"{\"dkvs_export"),
    }
}

impl FieldsJson<'_> {
    /// Removes and validates the key, or the encoded name of the item.
    fn take_name(&mut self, keyspace: Option<Keyspace>) -> Result<Bytes, String> {
        let key = bytes(self.key.take(), self.key_base64.take(), "key")?;
        let partition_key = bytes(self.partition.take(), self.partition_base64.take(), "partition")?;
        let sort_key = bytes(self.sort.take(), self.sort_base64.take(), "sort")?;
        let checked = match (key, partition_key, sort_key, keyspace) {
            // In a bundle no names are reserved, so only the length is checked.
            (Some(key), None, None, Some(Keyspace::Bundle(_))) if key.len() <= KEY_LEN_MAX => Ok(key),
            (Some(key), None, None, Some(_)) if key.is_empty() => Ok(key),
            (Some(key), None, None, _) => dkvs::check_key(&key).map(|()| key),
            (None, Some(partition_key), Some(sort_key), None) => {
                dkvs::items::name_of(&partition_key, &sort_key)
            }
            (None, None, None, _) => return Err("it has no \"key\" and no \"key_base64\"".into()),
            _ => return Err(r#"an item needs "partition" and "sort", and has no "key" or "db""#.into()),
        };
        checked.map_err(|error| error.to_string())
    }

    fn has_name(&self) -> bool {
        [&self.key, &self.partition, &self.sort].iter().any(|text| text.is_some())
            || [&self.key_base64, &self.partition_base64, &self.sort_base64].iter().any(|text| text.is_some())
    }

    fn register(self, db: u8) -> Result<RegisterLine, String> {
        let version = self.version.unwrap_or(0);
        let part = self.part;
        let stream = match (self.known_kind()?, &self.elements) {
            (Kind::STREAM, Some(elements)) => elements::of_stream(elements)?,
            _ => Vec::new(),
        };
        let dkvs::register::Value { kind, bytes, expires } = self.typed_value()?;
        if part.is_some_and(|Part(number, count)| !(1..=count).contains(&number)) {
            return Err("\"part\" must be [NUMBER, COUNT], with a number from 1 to the count".into());
        }
        Ok(RegisterLine { db, kind, value: Payload::Flat(bytes), version, expires, part, stream })
    }

    /// The value of a register, or of a collection that merges.
    fn typed_value(self) -> Result<dkvs::register::Value, String> {
        let kind = self.known_kind()?;
        let name = kind.name();
        if !self.siblings.is_empty() || self.deleted || self.written.is_some() {
            return Err("a register or a collection has no \"siblings\", \"deleted\" or \"written\"".into());
        }
        let value =
            match (kind == Kind::STRING, bytes(self.value, self.value_base64, "value")?, self.elements) {
                (true, value, None) => value.ok_or(NO_VALUE)?,
                (true, _, Some(_)) => {
                    return Err("\"elements\" need the \"type\" hash, list, set, zset or stream".into());
                }
                (false, None, Some(_)) if kind == Kind::STREAM => Bytes::new(),
                (false, None, Some(elements)) => elements::encode(kind, &elements)?,
                (false, ..) => return Err(format!("a {name} must have \"elements\", and no \"value\"")),
            };
        self.expires.map_or(Ok(()), check_expiry)?;
        Ok(dkvs::register::Value { kind, bytes: value, expires: self.expires })
    }

    fn known_kind(&self) -> Result<Kind, String> {
        let Some(name) = &self.kind else { return Ok(Kind::STRING) };
        Kind::named(name).filter(|kind| *kind != Kind::BUNDLE).ok_or_else(|| {
            format!("\"type\" is {name:?}, and must be string, hash, list, set, zset or stream")
        })
    }

    /// Whether the line, which has no database, holds a collection that merges.
    fn is_merging_collection(&self) -> bool {
        matches!(self.kind.as_deref(), Some("hash" | "set" | "zset"))
            && self.version.is_none()
            && self.part.is_none()
    }

    fn has_fields_of_register(&self) -> bool {
        self.kind.is_some() || self.elements.is_some() || self.version.is_some() || self.part.is_some()
    }

    fn value(self) -> Result<Sibling, String> {
        if self.db.is_some() || self.has_name() || !self.siblings.is_empty() {
            return Err("a sibling has a \"db\", a \"key\" or \"siblings\" of its own".into());
        }
        let Self { value, value_base64, deleted, written, expires, .. } = self;
        let content = match (bytes(value, value_base64, "value")?, deleted, expires) {
            (Some(value), false, _) => Content::Value(value),
            (None, true, None) => Content::Deleted,
            (None, false, Some(_)) => Content::Expired,
            (None, false, None) => return Err(NO_VALUE.into()),
            (Some(_), true, _) | (None, true, Some(_)) => {
                return Err("\"deleted\" does not go with \"value\" or \"expires\"".into());
            }
        };
        if let (Content::Value(_), Some(expires)) = (&content, expires) {
            check_expiry(expires)?;
        }
        let written = written.map(|(ms, counter)| {
            Hlc::from_bits(ms.saturating_mul(1 << COUNTER_BITS).saturating_add(counter.into()))
        });
        Ok(Sibling { content, written, expires })
    }
}

fn check_expiry(expires: WallMs) -> Result<(), String> {
    if (EXPIRES_MIN..=EXPIRES_MAX).contains(&expires) {
        return Ok(());
    }
    let unit = if expires < EXPIRES_MIN { "seconds or a duration" } else { "micro- or nanoseconds" };
    Err(format!(
        "\"expires\" is {expires}, which looks like {unit}: it must be in milliseconds since 1970, or absent for a \
         value that does not expire"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::line::{end, start};
    use crate::format::text_fields::text_or_base64;

    fn key(text: &str) -> Result<(Bytes, Vec<Sibling>), String> {
        match Line::read(text.as_bytes(), Numbers::Present)? {
            Line::Key { key, holds: Holds::Siblings(values) } => Ok((key, values)),
            line @ (Line::Start { .. } | Line::Key { .. } | Line::End) => panic!("{line:?}"),
        }
    }

    #[test]
    fn a_line_of_another_program_needs_a_key_and_a_value() {
        let value = Sibling { content: Content::Value("v".into()), written: None, expires: None };
        assert_eq!(key(r#"{"key":"k","value":"v"}"#), Ok(("k".into(), vec![value.clone()])));
        assert_eq!(key(r#"{ "value_base64": "dg==", "key_base64": "aw==" }"#), Ok(("k".into(), vec![value])));
    }

    #[test]
    fn siblings_keep_their_times() {
        let (_, values) = key(concat!(
            r#"{"key":"k","siblings":[{"value":"v","written":[5,1],"expires":900000000000},"#,
            r#"{"deleted":true},{"expires":3}]}"#
        ))
        .unwrap();
        let value = |content, written, expires| Sibling { content, written, expires };
        let expected = [
            value(Content::Value("v".into()), Some(Hlc::from_bits((5 << 16) + 1)), Some(900_000_000_000)),
            value(Content::Deleted, None, None),
            value(Content::Expired, None, Some(3)),
        ];
        assert_eq!(values, expected);
    }

    #[test]
    fn wrong_lines_say_why() {
        for (line, part) in [
            ("", "not a JSON object"),
            ("7", "not a JSON object"),
            ("key,value", "CSV"),
            (r#"["k",null,"v"]"#, "a JSON array"),
            ("{", "indented"),
            (r#"{"key":"k","value":"v"},"#, "ends in a comma"),
            (r#"{"key":"k","value":5}"#, "\"value\" is a number"),
            (r#"{"key":"k","value":"v","expires":1966080000}"#, "looks like seconds"),
            (r#"{"key":"k","value":"v","expires":1966080000.5}"#, "milliseconds since 1970"),
            (r#"{"key":"k","value":"v","expires":1966080000000000000}"#, "nanoseconds"),
            (r#"{"key":"k","value":"v","siblings":[{"value":"w"}]}"#, "belong into each"),
            (r#"{"value":"v"}"#, "no \"key\""),
            (r#"{"key":"","value":"v"}"#, "the key is empty"),
            (r#"{"key":"k"}"#, "no \"value\""),
            (r#"{"key":"k","value":"v","value_base64":""}"#, "both \"value\" and"),
            (r#"{"key":"k","value_base64":"?"}"#, "\"value_base64\": "),
            (r#"{"key":"k","value":"v","deleted":true}"#, "\"deleted\" does not go"),
            (r#"{"key":"k","value":"v","expire":1}"#, "unknown field `expire`"),
            (r#"{"key":"k","siblings":[{"key":"k","value":"v"}]}"#, "a sibling has"),
            (r#"{"dkvs_export":8,"ring":""}"#, "the file has format 8"),
            (r#"{"partition":"p","value":"v"}"#, "an item needs"),
            (r#"{"db":1,"partition":"p","sort":"s","value":"v"}"#, "an item needs"),
            (r#"{"partition":"p","sort":7,"value":"v"}"#, "\"sort\" is a number"),
            (r#"{"partition":"p","sort":"","value":"v"}"#, "the sort key has 0 bytes"),
            (r#"{"key_base64":"/+J1p+MPojUw7i93oMMxFwABcHM=","value":"v"}"#, "mark an item"),
            (r#"{"db":32,"key":"k","value":"v"}"#, "must be from 0 to 31"),
            (r#"{"db":100,"key":"k","value":"v"}"#, "absent for a quorum key"),
            (r#"{"db":1,"key":"k","value":"v","type":"tree"}"#, "must be string, hash"),
            (r#"{"db":1,"key":"k","value":"v","type":"list"}"#, "a list must have \"elements\""),
            (r#"{"db":1,"key":"k","elements":["a"]}"#, "need the \"type\""),
            (r#"{"db":1,"key":"k","elements":["a"],"type":"set","expires":5}"#, "looks like seconds"),
            (r#"{"key":"k","elements":["a"]}"#, "needs \"db\" too"),
            (r#"{"db":"1","key":"k","value":"v"}"#, "\"db\" must be a whole number"),
            (r#"{"db":1,"key":"k","value":"v","version":-7}"#, "\"version\" must be a whole number"),
            (r#"{"db":1,"key":"k","value":"v","expires":1966080000}"#, "looks like seconds"),
            (r#"{"db":1,"key":"k","expires":3}"#, "no \"value\""),
            (r#"{"db":1,"key":"k","deleted":true}"#, "a register or a collection has no"),
            (r#"{"key":"k","value":"v","version":7}"#, "needs \"db\" too"),
        ] {
            let wrong = Line::read(line.as_bytes(), Numbers::Present).unwrap_err();
            assert!(wrong.contains(part), "{line}: {wrong}");
        }
    }

    #[test]
    fn text_stays_text_and_other_bytes_are_base64() {
        let fields = |bytes: &[u8]| serde_json::to_string(&text_or_base64(bytes)).unwrap();
        assert_eq!(fields("gr\u{fc}n\n".as_bytes()), "[\"gr\u{fc}n\\n\",null]");
        assert_eq!(fields(b"\xff\x01"), r#"[null,"/wE="]"#);
        assert_eq!(fields(b"\x1b[0m"), r#"[null,"G1swbQ=="]"#);
    }

    #[test]
    fn the_first_and_the_last_line_are_read_back() {
        let header = Header {
            format: 2,
            ring: "ab".into(),
            servers: vec!["a:1".into()],
            started: Some(7),
            ..Header::default()
        };
        assert_eq!(Line::read(&start(&header), Numbers::Present), Ok(Line::Start(header)));
        assert_eq!(Line::read(&end(), Numbers::Present), Ok(Line::End));
    }
}
