//! `cjson.encode`.

use mlua::{Table, Value};

use super::check_one_argument;
use crate::libraries::table::indexes;
use crate::meter::{Buffer, VALUE_UNITS};
use crate::native::{Call, Failure, Outcome, type_name};
use crate::number;
use crate::settings::{InvalidNumbers, JSON_DEPTH_MAX, JsonSettings};

struct Encoder<'a> {
    call: &'a Call<'a>,
    settings: JsonSettings,
    out: Buffer<'a>,
}

pub(super) fn encode(call: &Call<'_>) -> Outcome {
    check_one_argument(call)?;
    let mut encoder =
        Encoder { call, settings: call.state.settings.get().json, out: Buffer::new(call.meter) };
    encoder.value(call.get(1), 0)?;
    call.returns(call.text(encoder.out.bytes())?)
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: i64) -> Outcome<()> {
        self.call.meter.charge(2 * VALUE_UNITS)?;
        if let Value::String(text) = value {
            self.string(&text.as_bytes())
        } else if let Value::Table(table) = value {
            self.table(table, depth + 1)
        } else if let Some(number) = number::of(value) {
            self.number(number)
        } else if let Value::Boolean(is_true) = value {
            self.put(if *is_true { "true" } else { "false" })
        } else if value.is_nil() || value.is_null() {
            self.put("null")
        } else {
            Err(refusal(type_name(value), "type not supported"))
        }
    }

    fn table(&mut self, table: &Table, depth: i64) -> Outcome<()> {
        if depth > self.settings.encode_depth_max {
            return Err(Failure::Message(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        if depth > JSON_DEPTH_MAX {
            return Err(self.call.meter.refuse(format_args!("{JSON_DEPTH_MAX} nested tables")).into());
        }
        self.call.meter.charge(4 * VALUE_UNITS)?;
        let Some(len) = self.array_len(table)? else { return self.object(table, depth) };
        for index in 1..=len {
            self.put(if index == 1 { "[" } else { "," })?;
            self.value(&table.raw_get(index)?, depth)?;
        }
        self.put("]")
    }

    /// The length of the table as an array. `None` if it is encoded as an object, as an empty table is.
    fn array_len(&self, table: &Table) -> Outcome<Option<i64>> {
        let Some((count, len)) = indexes(self.call, table)? else { return Ok(None) };
        let JsonSettings { sparse_ratio, sparse_safe_len, converts_sparse, .. } = self.settings;
        let is_sparse = sparse_ratio > 0 && len > count * sparse_ratio && len > sparse_safe_len;
        if is_sparse && !converts_sparse {
            return Err(refusal("table", "excessively sparse array"));
        }
        if is_sparse || len <= 0 {
            return Ok(None);
        }
        Ok(Some(len))
    }

    fn object(&mut self, table: &Table, depth: i64) -> Outcome<()> {
        self.put("{")?;
        for (index, pair) in table.pairs::<Value, Value>().enumerate() {
            let (key, value) = pair?;
            self.put(if index == 0 { "" } else { "," })?;
            if let Some(number) = number::of(&key) {
                self.put("\"")?;
                self.number(number)?;
                self.put("\"")?;
            } else if key.is_string() {
                self.value(&key, depth)?;
            } else {
                return Err(refusal(type_name(&key), "table key must be a number or string"));
            }
            self.put(":")?;
            self.value(&value, depth)?;
        }
        self.put("}")
    }

    fn number(&mut self, number: f64) -> Outcome<()> {
        self.call.meter.charge(number::TEXT_UNITS)?;
        match (number.is_finite(), self.settings.invalid_numbers) {
            (false, InvalidNumbers::Refuse) => Err(refusal("number", "must not be NaN or Inf")),
            (false, InvalidNumbers::Null) => self.put("null"),
            (false, InvalidNumbers::Print) if number.is_nan() => self.put("nan"),
            _ => self.put(&number::general_text(number, self.settings.precision.try_into().unwrap_or(14))),
        }
    }

    fn string(&mut self, mut text: &[u8]) -> Outcome<()> {
        self.put("\"")?;
        while let Some(at) = text.iter().position(|byte| byte.is_ascii_control() || b"\"\\/".contains(byte)) {
            self.out.put(&text[..at])?;
            self.call.meter.charge(2)?;
            let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
            match text[at] {
                8 => self.out.put(br"\b"),
                b'\t' => self.out.put(br"\t"),
                b'\n' => self.out.put(br"\n"),
                12 => self.out.put(br"\f"),
                b'\r' => self.out.put(br"\r"),
                byte @ (b'"' | b'\\' | b'/') => self.out.put(&[b'\\', byte]),
                byte => self.out.put(&[b'\\', b'u', b'0', b'0', digit(byte >> 4), digit(byte & 15)]),
            }?;
            text = &text[at + 1..];
        }
        self.out.put(text)?;
        self.put("\"")
    }

    fn put(&mut self, text: &str) -> Outcome<()> {
        Ok(self.out.put(text.as_bytes())?)
    }
}

fn refusal(kind: &str, reason: &str) -> Failure {
    Failure::Message(format!("Cannot serialise {kind}: {reason}"))
}
