//! The library `struct`: packs numbers and strings into C's binary layouts, as on a 64-bit machine.

use mlua::{MultiValue, Value};

use crate::meter::{Buffer, Meter, VALUE_UNITS};
use crate::native::{Call, Failure, Native, Outcome, VALUES_MAX, until_nul};
use crate::number;

const INTEGER_SIZE_MAX: usize = 32;

pub(super) const FUNCTIONS: &[(&str, Native)] = &[("pack", pack), ("size", size), ("unpack", unpack)];

/// Reads a format string.
struct Format<'a> {
    meter: &'a Meter,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment_max: usize,
}

struct Field {
    kind: FieldType,
    /// The bytes to skip before the field.
    padding: usize,
    /// The field's size in bytes. 0 for a string whose length is not in the format.
    size: usize,
}

#[derive(Clone, Copy, PartialEq)]
enum FieldType {
    Signed,
    Unsigned,
    Float,
    /// The option `x`: a zero byte.
    Zero,
    /// The option `c`: a string of a given length.
    Characters,
    /// The option `s`: a string that ends with a NUL.
    String,
}

fn pack(call: &Call<'_>) -> Outcome {
    let text = call.string(1)?.as_bytes();
    let mut format = Format::new(call.meter, &text)?;
    let mut out = Buffer::new(call.meter);
    let mut index = 2;
    while let Some(Field { kind, padding, size }) = format.next(out.bytes().len())? {
        out.put(&[0; INTEGER_SIZE_MAX][..padding])?;
        let mut bytes = [0; INTEGER_SIZE_MAX];
        match kind {
            FieldType::Zero => {}
            FieldType::Float if size == 4 => {
                bytes[..4].copy_from_slice(&number::single(call.number(index)?).to_le_bytes());
            }
            FieldType::Float => bytes[..8].copy_from_slice(&call.number(index)?.to_le_bytes()),
            FieldType::Signed | FieldType::Unsigned => {
                bytes[..8].copy_from_slice(&number::word(call.number(index)?).to_le_bytes());
            }
            FieldType::Characters | FieldType::String => {
                let string = call.string(index)?.as_bytes();
                index += 1;
                let part = if size == 0 { Some(&*string) } else { string.get(..size) };
                out.put(part.ok_or_else(|| Failure::argument(index, "string too short"))?)?;
                out.put(if kind == FieldType::String { &[0] } else { &[] })?;
                continue;
            }
        }
        index += usize::from(kind != FieldType::Zero);
        if format.is_big_endian {
            bytes[..size].reverse();
        }
        out.put(&bytes[..size])?;
    }
    call.returns(call.text(out.bytes())?)
}

/// The last result is the position after the fields.
fn unpack(call: &Call<'_>) -> Outcome {
    let text = call.string(1)?.as_bytes();
    let data = call.string(2)?.as_bytes();
    let position = usize::try_from(call.integer_or(3, 1)?).unwrap_or(usize::MAX);
    let mut at =
        position.checked_sub(1).ok_or_else(|| Failure::argument(3, "offset must be 1 or greater"))?;
    let mut format = Format::new(call.meter, &text)?;
    let mut values = MultiValue::new();
    let too_short = || Failure::argument(2, "data string too short");
    while let Some(Field { kind, padding, mut size }) = format.next(at)? {
        if values.len() == VALUES_MAX {
            return Err(Failure::message("stack overflow (too many results)"));
        }
        at = at.saturating_add(padding);
        let rest = data.get(at..).ok_or_else(too_short)?;
        if kind == FieldType::String {
            size =
                1 + memchr::memchr(0, rest).ok_or_else(|| Failure::message("unfinished string in data"))?;
        } else if kind == FieldType::Characters && size == 0 {
            let previous = call.to_number(&values.pop_back().unwrap_or_default())?;
            let previous = previous.ok_or_else(|| Failure::message("format 'c0' needs a previous size"))?;
            size = usize::try_from(number::truncate(previous)).map_err(|_| too_short())?;
        }
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        at += size;
        values.push_back(match kind {
            FieldType::Zero => continue,
            FieldType::Characters => call.text(bytes)?,
            FieldType::String => call.text(&bytes[..size - 1])?,
            FieldType::Signed | FieldType::Unsigned | FieldType::Float => {
                Value::Number(read_number(kind, bytes, format.is_big_endian))
            }
        });
    }
    values.push_back(Value::Number(at as f64 + 1.0));
    Ok(values)
}

fn size(call: &Call<'_>) -> Outcome {
    let text = call.string(1)?.as_bytes();
    let mut format = Format::new(call.meter, &text)?;
    let mut total = 0;
    while let Some(Field { kind, padding, size }) = format.next(total)? {
        if kind == FieldType::String || (kind == FieldType::Characters && size == 0) {
            let option = if kind == FieldType::String { "s" } else { "c0" };
            return Err(Failure::argument(1, format!("option '{option}' has no fixed size")));
        }
        total = total.saturating_add(padding + size);
    }
    call.returns(total)
}

/// Decodes a number. An integer of more than eight bytes is truncated to its low eight.
fn read_number(kind: FieldType, bytes: &[u8], is_big_endian: bool) -> f64 {
    let append = |high: u64, byte: &u8| high << 8 | u64::from(*byte);
    let word = if is_big_endian { bytes.iter().fold(0, append) } else { bytes.iter().rfold(0, append) };
    let spare_bits = 64 - 8 * bytes.len().clamp(1, 8);
    match kind {
        FieldType::Float if bytes.len() == 4 => {
            f32::from_bits(number::low_bits(word.cast_signed()).cast_unsigned()).into()
        }
        FieldType::Float => f64::from_bits(word),
        FieldType::Signed => ((word << spare_bits).cast_signed() >> spare_bits) as f64,
        FieldType::Unsigned | FieldType::Zero | FieldType::Characters | FieldType::String => word as f64,
    }
}

impl<'a> Format<'a> {
    fn new(meter: &'a Meter, text: &'a [u8]) -> Outcome<Self> {
        meter.charge(text.len())?;
        Ok(Self {
            meter,
            rest: until_nul(text),
            is_big_endian: cfg!(target_endian = "big"),
            alignment_max: 1,
        })
    }

    /// The next field, if the one before ends at `offset`.
    fn next(&mut self, offset: usize) -> Outcome<Option<Field>> {
        while let Some(&option) = self.rest.split_off_first() {
            self.meter.charge(VALUE_UNITS)?;
            let integer = if option.is_ascii_lowercase() { FieldType::Signed } else { FieldType::Unsigned };
            let (kind, size) = match option {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'i' | b'I' => (integer, self.integer_size()?),
                b'l' | b'L' | b'T' => (integer, 8),
                b'f' => (FieldType::Float, 4),
                b'd' => (FieldType::Float, 8),
                b'x' => (FieldType::Zero, 1),
                b'c' => (FieldType::Characters, self.count_or(1)?),
                b's' => (FieldType::String, 0),
                _ => {
                    self.configure(option)?;
                    continue;
                }
            };
            let mask = if kind == FieldType::Characters { 0 } else { size.clamp(1, self.alignment_max) - 1 };
            return Ok(Some(Field { kind, padding: (mask + 1 - (offset & mask)) & mask, size }));
        }
        Ok(None)
    }

    fn configure(&mut self, option: u8) -> Outcome<()> {
        match option {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = option == b'>',
            b'!' => match self.count_or(8)? {
                alignment if alignment.is_power_of_two() => self.alignment_max = alignment,
                alignment => {
                    return Err(Failure::Message(format!("alignment {alignment} is not a power of 2")));
                }
            },
            _ => return Err(Failure::argument(1, format!("invalid format option '{}'", char::from(option)))),
        }
        Ok(())
    }

    fn integer_size(&mut self) -> Outcome<usize> {
        match self.count_or(4)? {
            size @ ..=INTEGER_SIZE_MAX => Ok(size),
            size => Err(Failure::Message(format!(
                "integral size {size} is larger than limit of {INTEGER_SIZE_MAX}"
            ))),
        }
    }

    fn count_or(&mut self, default: usize) -> Outcome<usize> {
        let digits;
        (digits, self.rest) =
            self.rest.split_at(self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        if digits.is_empty() {
            return Ok(default);
        }
        let count = str::from_utf8(digits).ok().and_then(|digits| digits.parse::<i32>().ok());
        count
            .and_then(|count| count.try_into().ok())
            .ok_or_else(|| Failure::message("integral size overflow"))
    }
}
