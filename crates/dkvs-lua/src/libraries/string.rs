//! The functions of `string` that search, or that can do much work in one call.

use std::ops::Range;

use mlua::{MultiValue, Value};

use super::pattern::{Capture, Matcher};
use crate::meter::{Buffer, VALUE_UNITS};
use crate::native::{Call, Failure, Native, Outcome, type_name, until_nul};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("find", find),
    ("gfind", gmatch),
    ("gmatch", gmatch),
    ("gsub", gsub),
    ("lower", |call| transform(call, <[u8]>::make_ascii_lowercase)),
    ("match", |call| search(call, false)),
    ("rep", rep),
    ("reverse", |call| transform(call, <[u8]>::reverse)),
    ("upper", |call| transform(call, <[u8]>::make_ascii_uppercase)),
];

/// One match of a pattern.
struct Found<'a> {
    call: &'a Call<'a>,
    subject: &'a [u8],
    range: Range<usize>,
    captures: &'a [Capture],
}

/// One iteration of `gmatch`. Returns the offset for the next iteration, and the captures.
pub(super) fn match_from(call: &Call<'_>) -> Outcome {
    let subject = call.string(1)?.as_bytes();
    let pattern = call.string(2)?.as_bytes();
    let start = usize::try_from(call.integer(3)?).unwrap_or(0);
    let mut matcher = Matcher::new(call.meter, &subject, &pattern)?;
    let Some(range) = matcher.find(start..=subject.len())? else { return call.returns(subject.len() + 1) };
    let next_start = range.end + usize::from(range.is_empty());
    call.returns((
        next_start,
        Found { call, subject: &subject, range, captures: &matcher.captures }.values()?,
    ))
}

fn gmatch(call: &Call<'_>) -> Outcome {
    call.invoke_internal("gmatch", (call.string(1)?, call.string(2)?))
}

fn find(call: &Call<'_>) -> Outcome {
    let subject = call.string(1)?.as_bytes();
    let pattern = call.string(2)?.as_bytes();
    call.meter.charge_bytes(pattern.len())?;
    let is_plain = !matches!(call.get(4), Value::Nil | Value::Boolean(false));
    if !is_plain && until_nul(&pattern).iter().any(|byte| b"^$*+?.([%-".contains(byte)) {
        return search(call, true);
    }
    let start = start(call, subject.len())?;
    let offset = memchr::memmem::find(&subject[start..], &pattern);
    call.meter.charge_bytes(offset.unwrap_or(subject.len() - start))?;
    match offset {
        Some(offset) => call.returns((start + offset + 1, start + offset + pattern.len())),
        None => call.returns(Value::Nil),
    }
}

/// Returns the captures of the first match, preceded by its bounds if `wants_bounds` is set.
fn search(call: &Call<'_>, wants_bounds: bool) -> Outcome {
    let subject = call.string(1)?.as_bytes();
    let pattern = call.string(2)?.as_bytes();
    let mut matcher = Matcher::new(call.meter, &subject, &pattern)?;
    let first = start(call, subject.len())?;
    let last = if matcher.take_anchor() { first } else { subject.len() };
    let Some(range) = matcher.find(first..=last)? else { return call.returns(Value::Nil) };
    let found = Found { call, subject: &subject, range, captures: &matcher.captures };
    if !wants_bounds {
        return found.values();
    }
    let captures = if found.captures.is_empty() { MultiValue::new() } else { found.values()? };
    call.returns((found.range.start + 1, found.range.end, captures))
}

/// The third argument as an offset. It counts from 1, or from the end if it is negative.
fn start(call: &Call<'_>, len: usize) -> Outcome<usize> {
    let position = call.integer_or(3, 1)?;
    let distance = usize::try_from(position.unsigned_abs()).unwrap_or(usize::MAX);
    Ok(if position < 0 { len.saturating_sub(distance) } else { distance.saturating_sub(1).min(len) })
}

fn gsub(call: &Call<'_>) -> Outcome {
    let subject = call.string(1)?.as_bytes();
    let pattern = call.string(2)?.as_bytes();
    let count_max = call.integer_or(4, i64::MAX)?;
    let template = call.to_string(call.get(3))?.map(|template| template.as_bytes());
    if template.is_none() && !call.get(3).is_table() && !call.get(3).is_function() {
        return Err(Failure::argument(3, "string/function/table expected"));
    }
    let mut matcher = Matcher::new(call.meter, &subject, &pattern)?;
    let last = if matcher.take_anchor() { 0 } else { subject.len() };
    let mut out = Buffer::new(call.meter);
    let mut copied = 0;
    let mut next = 0;
    let mut count = 0;
    while count < count_max
        && let Some(range) = matcher.find(next..=last)?
    {
        out.put(&subject[copied..range.start])?;
        copied = range.end;
        next = range.end + usize::from(range.is_empty());
        count += 1;
        let found = Found { call, subject: &subject, range, captures: &matcher.captures };
        match &template {
            Some(template) => found.expand(template, &mut out)?,
            None => found.look_up(call.get(3), &mut out)?,
        }
    }
    out.put(&subject[copied..])?;
    call.returns((call.text(out.bytes())?, count))
}

fn rep(call: &Call<'_>) -> Outcome {
    let text = call.string(1)?.as_bytes();
    let count = usize::try_from(call.integer(2)?).unwrap_or(0);
    call.meter.charge_bytes(text.len().saturating_mul(count))?;
    call.returns(call.lua.create_string(text.repeat(count))?)
}

fn transform(call: &Call<'_>, change: fn(&mut [u8])) -> Outcome {
    let text = call.string(1)?.as_bytes();
    call.meter.charge_bytes(text.len())?;
    let mut bytes = text.to_vec();
    change(&mut bytes);
    call.returns(call.lua.create_string(bytes)?)
}

impl Found<'_> {
    /// The captures, or the whole match if the pattern has none.
    fn values(&self) -> Outcome {
        (0..self.captures.len().max(1)).map(|index| self.value(index)).collect()
    }

    fn value(&self, index: usize) -> Outcome<Value> {
        self.call.meter.charge(2 * VALUE_UNITS)?;
        match self.captures.get(index) {
            None if index == 0 => self.call.text(self.whole()),
            None => Err(Failure::message("invalid capture index")),
            Some(Capture::Open(_)) => Err(Failure::message("unfinished capture")),
            Some(Capture::Closed(range)) => self.call.text(&self.subject[range.clone()]),
            Some(Capture::Position(offset)) => Ok(Value::Number((offset + 1) as f64)),
        }
    }

    fn whole(&self) -> &[u8] {
        &self.subject[self.range.clone()]
    }

    /// Writes a replacement string, in which `%1` stands for a capture.
    fn expand(&self, mut template: &[u8], out: &mut Buffer<'_>) -> Outcome<()> {
        while let Some(percent) = memchr::memchr(b'%', template) {
            self.call.meter.charge(2)?;
            out.put(&template[..percent])?;
            // After a final `%`, Lua reads the string's terminator.
            match template.get(percent + 1).copied().unwrap_or(0) {
                b'0' => out.put(self.whole())?,
                digit @ b'1'..=b'9' => self.put(&self.value(usize::from(digit - b'1'))?, out)?,
                literal => out.put(&[literal])?,
            }
            template = template.get(percent + 2..).unwrap_or_default();
        }
        Ok(out.put(template)?)
    }

    /// Writes the replacement that a function or a table gives.
    fn look_up(&self, source: &Value, out: &mut Buffer<'_>) -> Outcome<()> {
        let mut results = match source.as_function() {
            Some(function) => self.call.invoke(function, self.values()?)?,
            None => self.call.invoke_internal("index", (source, self.value(0)?))?,
        };
        match results.pop_front() {
            None | Some(Value::Nil | Value::Boolean(false)) => Ok(out.put(self.whole())?),
            Some(replacement) => self.put(&replacement, out),
        }
    }

    fn put(&self, value: &Value, out: &mut Buffer<'_>) -> Outcome<()> {
        let invalid = || Failure::Message(format!("invalid replacement value (a {})", type_name(value)));
        Ok(out.put(&self.call.to_string(value)?.ok_or_else(invalid)?.as_bytes())?)
    }
}
