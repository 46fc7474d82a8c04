//! The objects that `--json` prints for puts, gets and failures. Programs read their fields, so none may change.

use std::io;

use dkvs::items::Item;
use dkvs::{Bytes, Got, ServerName, StandIn};
use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};

use crate::failure::Failure;

/// A key as `get` shows it, whether or not it has a value.
pub(crate) fn state_json(got: &Got) -> serde_json::Value {
    serde_json::json!(GotJson {
        ok: true,
        found: got.latest().map(|value| ValueJson::of(value)),
        seen: SeenJson::of(got)
    })
}

/// An item of a range, as `get` shows it.
pub(crate) fn item_json(item: &Item, value: &[u8]) -> serde_json::Value {
    let seen = SeenJson::of(&item.got);
    let mut json = serde_json::json!(GotJson { ok: true, found: Some(ValueJson::of(value)), seen });
    add_bytes(&mut json, "sort", &item.sort_key);
    json
}

/// Adds the field `NAME` with text, or `NAME_hex`.
pub(crate) fn add_bytes(object: &mut serde_json::Value, name: &str, bytes: &[u8]) {
    match text_or_hex(bytes) {
        Ok(text) => object[name] = text.into(),
        Err(hex) => object[format!("{name}_hex")] = hex.into(),
    }
}

pub(crate) fn names<'a>(servers: impl IntoIterator<Item = &'a ServerName>) -> Vec<String> {
    servers.into_iter().map(ToString::to_string).collect()
}

#[derive(Serialize)]
pub(super) struct WrittenJson {
    pub(super) ok: bool,
    pub(super) acked: Vec<String>,
    pub(super) stand_ins: Vec<StandInJson>,
    pub(super) context: String,
}

#[derive(Serialize)]
pub(super) struct StandInJson {
    server: String,
    #[serde(rename = "for")]
    owner: String,
}

impl StandInJson {
    pub(super) fn of(stand_ins: &[StandIn]) -> Vec<Self> {
        let named = |stand_in: &StandIn| {
            let StandIn { server, owner } = stand_in;
            Self { server: server.to_string(), owner: owner.to_string() }
        };
        stand_ins.iter().map(named).collect()
    }
}

/// The first fields of an answer that may report a failure.
#[derive(Serialize)]
pub(crate) struct OutcomeJson {
    ok: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<&'static str>,
}

impl OutcomeJson {
    pub(crate) fn of(failure: Option<&Failure>) -> Self {
        let (error, kind) = failure.map(|failure| (failure.to_string(), failure.class().0)).unzip();
        Self { ok: failure.is_none(), error, kind }
    }
}

#[derive(Serialize)]
pub(super) struct FailJson<'a> {
    #[serde(flatten)]
    pub(super) outcome: OutcomeJson,
    #[serde(flatten)]
    pub(super) seen: Option<SeenJson<'a>>,
    #[serde(flatten)]
    pub(super) held: Option<HeldJson>,
    #[serde(flatten)]
    pub(super) register: Option<RegisterJson>,
}

/// What a program needs to try a register's change again.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum RegisterJson {
    Conflict { version: Option<u64> },
    Unknown { id: String },
}

impl RegisterJson {
    pub(super) fn of(failure: &Failure) -> Option<Self> {
        if let Failure::Conflict { version } = failure {
            return Some(Self::Conflict { version: *version });
        }
        let Failure::UnknownOutcome { id, .. } = failure else { return None };
        Some(Self::Unknown { id: id.to_string() })
    }
}

/// The state of a server that refused a put because the key has too many siblings.
#[derive(Serialize)]
pub(super) struct HeldJson {
    siblings: u32,
    siblings_max: u32,
    pub(super) context: String,
}

impl HeldJson {
    pub(super) fn of(failure: &Failure) -> Option<Self> {
        let Failure::Client(dkvs::Error::TooManySiblings { siblings, siblings_max, context, .. }) = failure
        else {
            return None;
        };
        Some(Self { siblings: *siblings, siblings_max: *siblings_max, context: context.to_string() })
    }
}

#[derive(Serialize)]
pub(super) struct GotJson<'a> {
    pub(super) ok: bool,
    #[serde(flatten)]
    pub(super) found: Option<ValueJson<'a>>,
    #[serde(flatten)]
    pub(super) seen: SeenJson<'a>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum SiblingJson<'a> {
    Value(ValueJson<'a>),
    Deleted { deleted: bool },
}

impl<'a> SiblingJson<'a> {
    fn of(sibling: &'a Option<Bytes>) -> Self {
        match sibling {
            Some(value) => Self::Value(ValueJson::of(value)),
            None => Self::Deleted { deleted: true },
        }
    }
}

#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum ValueJson<'a> {
    Text { value: &'a str, encoding: &'static str },
    Hex { value_hex: String, encoding: &'static str },
}

impl<'a> ValueJson<'a> {
    pub(crate) fn of(value: &'a [u8]) -> Self {
        match text_or_hex(value) {
            Ok(value) => Self::Text { value, encoding: "utf8" },
            Err(value_hex) => Self::Hex { value_hex, encoding: "hex" },
        }
    }
}

#[derive(Serialize)]
pub(super) struct SeenJson<'a> {
    values: Vec<SiblingJson<'a>>,
    siblings: usize,
    answered: Vec<String>,
    stand_ins: Vec<StandInJson>,
    context: String,
}

impl<'a> SeenJson<'a> {
    pub(super) fn of(got: &'a Got) -> Self {
        let answered = names(got.answered());
        let context = got.context().to_string();
        let stand_ins = StandInJson::of(got.stand_ins());
        let values: Vec<_> = got.siblings().iter().map(SiblingJson::of).collect();
        Self { siblings: values.len(), values, answered, stand_ins, context }
    }
}

/// Writes compact JSON that is safe for a terminal.
pub(crate) fn write_json(writer: impl io::Write, value: &impl Serialize) -> io::Result<()> {
    Ok(value.serialize(&mut Serializer::with_formatter(writer, EscapeControls))?)
}

/// Also escapes the control characters that JSON allows in a string: U+007F to U+009F.
struct EscapeControls;

impl Formatter for EscapeControls {
    fn write_string_fragment<W: io::Write + ?Sized>(&mut self, writer: &mut W, text: &str) -> io::Result<()> {
        let mut written = 0;
        for (at, control) in text.char_indices().filter(|(_, c)| c.is_control()) {
            write!(writer, "{}\\u{:04x}", &text[written..at], u32::from(control))?;
            written = at + control.len_utf8();
        }
        writer.write_all(&text.as_bytes()[written..])
    }
}

/// Returns text as it is, and other bytes as hexadecimal digits.
pub(crate) fn text_or_hex(bytes: &[u8]) -> Result<&str, String> {
    std::str::from_utf8(bytes).map_err(|_| dkvs_json::hex(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_are_no_text_are_hexadecimal() {
        assert_eq!(text_or_hex("grün".as_bytes()), Ok("grün"));
        assert_eq!(text_or_hex(&[0, 0xff, 0x1a]), Err("00ff1a".into()));
    }
}
