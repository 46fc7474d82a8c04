//! The library `cmsgpack`. Like the one in Redis, it knows neither the binary types nor the extensions of MessagePack.

use mlua::{MultiValue, Table, Value};

use super::table::indexes;
use crate::meter::{Buffer, VALUE_UNITS};
use crate::native::{Call, Failure, Native, Outcome, VALUES_MAX};
use crate::{number, short_values};

/// Deeper tables are packed as nil, which also ends cycles.
const PACK_DEPTH_MAX: usize = 16;
const UNPACK_DEPTH_MAX: usize = 1000;

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("pack", pack),
    ("unpack", |call| unpack(call, 0, 0)),
    ("unpack_limit", |call| unpack(call, call.integer(2)?, call.integer_or(3, 0)?)),
    ("unpack_one", |call| unpack(call, 1, call.integer_or(2, 0)?)),
];

struct Packer<'a> {
    call: &'a Call<'a>,
    out: Buffer<'a>,
}

struct Unpacker<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
}

pub(super) fn set_constants(library: &Table) -> mlua::Result<()> {
    library.raw_set("_NAME", "cmsgpack")?;
    library.raw_set("_VERSION", "lua-cmsgpack 0.4.0")
}

fn pack(call: &Call<'_>) -> Outcome {
    if call.len() == 0 {
        return Err(Failure::argument(0, "MessagePack pack needs input."));
    }
    let mut packer = Packer { call, out: Buffer::new(call.meter) };
    call.arguments.iter().try_for_each(|value| packer.value(value, 0))?;
    call.returns(call.text(packer.out.bytes())?)
}

/// With a limit or an offset, the first result is the next offset, or -1 at the end.
fn unpack(call: &Call<'_>, limit: i64, offset: i64) -> Outcome {
    let input = call.string(1)?.as_bytes();
    let len = input.len();
    let (Ok(limit), Ok(start)) = (usize::try_from(limit), usize::try_from(offset)) else {
        let message = format!("Invalid request to unpack with offset of {offset} and limit of {len}.");
        return Err(Failure::Message(message));
    };
    let Some(rest) = input.get(start..) else {
        return Err(Failure::Message(format!("Start offset {offset} greater than input length {len}.")));
    };
    let mut unpacker = Unpacker { call, rest };
    let mut values = MultiValue::new();
    let wants_all = limit == 0 && start == 0;
    while !unpacker.rest.is_empty() && (wants_all || values.len() < limit) {
        if values.len() == VALUES_MAX {
            return Err(Failure::message("stack overflow (too many return values at once)"));
        }
        values.push_back(short_values::build(call.lua, unpacker.rest.len(), || unpacker.value(0))??);
    }
    match unpacker.rest.len() {
        _ if wants_all => Ok(values),
        0 => call.returns((-1, values)),
        left => call.returns((len - left, values)),
    }
}

impl Packer<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Outcome<()> {
        self.call.meter.charge(VALUE_UNITS)?;
        if let Value::String(text) = value {
            let text = text.as_bytes();
            match i64::try_from(text.len()).unwrap_or(i64::MAX) {
                len @ ..32 => self.put(0xa0 | len.to_le_bytes()[0], &[]),
                len @ ..256 => self.sized(0xd9, len, 1),
                len => self.long_header(0xda, len),
            }?;
            Ok(self.out.put(&text)?)
        } else if let Some(table) = value.as_table()
            && depth < PACK_DEPTH_MAX
        {
            self.table(table, depth + 1)
        } else if let Some(number) = number::of(value) {
            self.number(number)
        } else {
            self.put(value.as_boolean().map_or(0xc0, |is_true| 0xc2 | u8::from(is_true)), &[])
        }
    }

    fn table(&mut self, table: &Table, depth: usize) -> Outcome<()> {
        self.call.meter.charge(4 * VALUE_UNITS)?;
        if let Some((len, _)) = indexes(self.call, table)?.filter(|(count, highest)| count == highest) {
            self.table_header(0x90, 0xdc, len)?;
            return (1..=len).try_for_each(|index| self.value(&table.raw_get(index)?, depth));
        }
        let len = table.pairs::<Value, Value>().try_fold(0, |len, pair| pair.map(|_| len + 1))?;
        self.table_header(0x80, 0xde, len)?;
        for pair in table.pairs() {
            let (key, value) = pair?;
            self.value(&key, depth)?;
            self.value(&value, depth)?;
        }
        Ok(())
    }

    fn number(&mut self, number: f64) -> Outcome<()> {
        let single = number::single(number);
        match number::whole(number) {
            Some(integer @ -32..128) => self.put(integer.to_le_bytes()[0], &[]),
            Some(integer) => {
                let (marker, bits) = match integer {
                    0.. => (0xcc, 64 - integer.leading_zeros()),
                    ..0 => (0xd0, 65 - integer.leading_ones()),
                };
                let size_class = [8, 16, 32].iter().map(|&width| u8::from(bits > width)).sum::<u8>();
                self.sized(marker + size_class, integer, 1 << size_class)
            }
            None if f64::from(single) == number => self.put(0xca, &single.to_be_bytes()),
            None => self.put(0xcb, &number.to_be_bytes()),
        }
    }

    fn table_header(&mut self, short_marker: u8, long_marker: u8, len: i64) -> Outcome<()> {
        if len < 16 {
            self.put(short_marker | len.to_le_bytes()[0], &[])
        } else {
            self.long_header(long_marker, len)
        }
    }

    /// Writes a marker and a length. `marker` announces a 16-bit length, and `marker + 1` a 32-bit length.
    fn long_header(&mut self, marker: u8, len: i64) -> Outcome<()> {
        if len < 1 << 16 { self.sized(marker, len, 2) } else { self.sized(marker + 1, len, 4) }
    }

    fn sized(&mut self, marker: u8, integer: i64, size: usize) -> Outcome<()> {
        self.put(marker, &integer.to_be_bytes()[8 - size..])
    }

    fn put(&mut self, marker: u8, bytes: &[u8]) -> Outcome<()> {
        self.out.put(&[marker])?;
        Ok(self.out.put(bytes)?)
    }
}

impl<'a> Unpacker<'a> {
    fn value(&mut self, depth: usize) -> Outcome<Value> {
        self.call.meter.charge(VALUE_UNITS)?;
        let [marker] = self.bytes()?;
        let number = match marker {
            0x00..=0x7f | 0xe0..=0xff => marker.cast_signed().into(),
            0xca => f32::from_be_bytes(self.bytes()?).into(),
            0xcb => f64::from_be_bytes(self.bytes()?),
            0xcc..=0xce => self.unsigned(1 << (marker - 0xcc))? as f64,
            0xd0 => i8::from_be_bytes(self.bytes()?).into(),
            0xd1 => i16::from_be_bytes(self.bytes()?).into(),
            0xd2 => i32::from_be_bytes(self.bytes()?).into(),
            // Redis reads an unsigned 64-bit integer as signed.
            0xcf | 0xd3 => i64::from_be_bytes(self.bytes()?) as f64,
            0xc0 => return Ok(Value::Nil),
            0xc2 | 0xc3 => return Ok(Value::Boolean(marker == 0xc3)),
            0xa0..=0xbf => return self.string((marker & 31).into()),
            0xd9..=0xdb => return self.unsigned(1 << (marker - 0xd9)).and_then(|len| self.string(len)),
            0x80..=0x9f => return self.table((marker & 15).into(), marker < 0x90, depth),
            0xdc..=0xdf => {
                return self
                    .unsigned(2 << (marker & 1))
                    .and_then(|len| self.table(len, marker > 0xdd, depth));
            }
            _ => return Err(Failure::message("Bad data format in input.")),
        };
        Ok(Value::Number(number))
    }

    fn table(&mut self, len: usize, is_map: bool, depth: usize) -> Outcome<Value> {
        if depth == UNPACK_DEPTH_MAX {
            return Err(self.call.meter.refuse(format_args!("{UNPACK_DEPTH_MAX} nested tables")).into());
        }
        self.call.meter.charge(4 * VALUE_UNITS)?;
        let table = self.call.lua.create_table()?;
        for index in 1..=len {
            let key = if is_map { self.value(depth + 1)? } else { Value::Number(index as f64) };
            table.raw_set(key, self.value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn string(&mut self, len: usize) -> Outcome<Value> {
        self.call.text(self.take(len)?)
    }

    fn unsigned(&mut self, size: usize) -> Outcome<usize> {
        Ok(self.take(size)?.iter().fold(0, |high, &byte| high << 8 | usize::from(byte)))
    }

    fn bytes<const N: usize>(&mut self) -> Outcome<[u8; N]> {
        Ok(self.take(N)?.try_into().expect("the slice has N bytes"))
    }

    fn take(&mut self, len: usize) -> Outcome<&'a [u8]> {
        self.rest.split_off(..len).ok_or_else(|| Failure::message("Missing bytes in input."))
    }
}
