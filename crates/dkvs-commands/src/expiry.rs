//! Times and conditions in the arguments of commands.
//!
//! A duration stays a duration until the command runs, so that one clock both sets and ends an expiry.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::{CommandError, ParseError, TimedCommand};
use crate::words::{is, number};

/// What a command does to the expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lifetime {
    /// Keeps the expiry.
    Keep,
    /// Removes the expiry.
    Forever,
    /// Sets the expiry.
    Until(Time),
}

/// An expiry as a command gave it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Time {
    /// What `number` counts.
    pub unit: Unit,
    /// The argument.
    pub number: i64,
    command: TimedCommand,
}

/// The unit and origin of a time argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unit {
    /// Seconds from now.
    Seconds,
    /// Milliseconds from now.
    Milliseconds,
    /// Seconds since 1970.
    UnixSeconds,
    /// Milliseconds since 1970.
    UnixMilliseconds,
}

/// The options `NX`, `XX`, `GT` and `LT` of `EXPIRE`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conditions {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
}

impl Time {
    /// Parses the time argument of `EXPIRE` and its variants, which may be negative.
    pub(crate) fn parse(unit: Unit, text: &[u8], command: TimedCommand) -> Result<Self, CommandError> {
        let time = Self { unit, number: number(text)?, command };
        time.at(0).map(|_| time)
    }

    /// Parses the expiry of `SET` and its variants. The number must be positive, but the time may be in the past.
    pub(crate) fn positive(unit: Unit, text: &[u8], command: TimedCommand) -> Result<Self, CommandError> {
        let time = Self::parse(unit, text, command)?;
        if time.number > 0 { Ok(time) } else { Err(CommandError::ExpireTime(command)) }
    }

    /// The time in milliseconds since 1970, given the current time `now`.
    ///
    /// # Errors
    /// If the result overflows a 64-bit integer.
    pub fn at(self, now: i64) -> Result<i64, CommandError> {
        let time = match self.unit {
            Unit::Seconds => self.number.checked_mul(1_000).and_then(|ms| ms.checked_add(now)),
            Unit::Milliseconds => self.number.checked_add(now),
            Unit::UnixSeconds => self.number.checked_mul(1_000),
            Unit::UnixMilliseconds => Some(self.number),
        };
        time.ok_or(CommandError::ExpireTime(self.command))
    }
}

impl Unit {
    /// The unit of the option `EX`, `PX`, `EXAT` or `PXAT`.
    pub(crate) fn of_option(option: &[u8]) -> Option<Self> {
        let units = [
            ("EX", Self::Seconds),
            ("PX", Self::Milliseconds),
            ("EXAT", Self::UnixSeconds),
            ("PXAT", Self::UnixMilliseconds),
        ];
        units.into_iter().find(|(name, _)| is(option, name)).map(|(_, unit)| unit)
    }

    /// Converts the expiry `end` to this unit, given the current time `now`. Seconds are rounded to the nearest.
    pub(crate) fn tell(self, end: i64, now: i64) -> i64 {
        let left = end.saturating_sub(now).max(0);
        match self {
            Self::Seconds => left.saturating_add(500) / 1_000,
            Self::Milliseconds => left,
            Self::UnixSeconds => end / 1_000 + i64::from(end % 1_000 >= 500),
            Self::UnixMilliseconds => end,
        }
    }
}

impl Conditions {
    pub(crate) fn parse(options: &[Bytes]) -> Result<Self, ParseError> {
        let mut read = Self::default();
        for option in options {
            match () {
                () if is(option, "NX") => read.nx = true,
                () if is(option, "XX") => read.xx = true,
                () if is(option, "GT") => read.gt = true,
                () if is(option, "LT") => read.lt = true,
                () => return Err(ParseError::UnsupportedOption(String::from_utf8_lossy(option).into())),
            }
        }
        let Self { nx, xx, gt, lt } = read;
        if nx && (xx || gt || lt) {
            return Err(ParseError::Incompatible("NX and XX, GT or LT"));
        }
        if gt && lt {
            return Err(ParseError::Incompatible("GT and LT"));
        }
        Ok(read)
    }

    /// Whether the expiry `end` may change to `new`. No expiry counts as infinitely late.
    #[must_use]
    pub fn allow(self, end: Option<i64>, new: i64) -> bool {
        let Self { nx, xx, gt, lt } = self;
        (!nx || end.is_none())
            && (!xx || end.is_some())
            && (!gt || end.is_some_and(|end| new > end))
            && (!lt || end.is_none_or(|end| new < end))
    }
}
