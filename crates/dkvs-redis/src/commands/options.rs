//! The options of `SET` and `GETEX`, and the times in them.

use std::time::Duration;

use bytes::Bytes;

use crate::failure::Failure;
use crate::protocol::integer;
use crate::store::Expiry;
use crate::time;

/// The options after a key and perhaps a value.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Options {
    time: Option<(Unit, Bytes)>,
    pub(super) persist: bool,
    /// An option that has to read the key first.
    pub(super) reading: Option<&'static str>,
}

/// How to interpret an expiry argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Seconds,
    Milliseconds,
    UnixSeconds,
    UnixMilliseconds,
}

/// The expiry that a command asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Later(Expiry),
    /// Already in the past.
    Passed,
}

impl Options {
    /// Reads the options of `SET`.
    pub(super) fn of_set(arguments: &[Bytes]) -> Result<Self, Failure> {
        let mut options = Self::default();
        let mut rest = arguments;
        while let [option, after @ ..] = rest {
            rest = after;
            let reading = ["NX", "XX", "GET", "KEEPTTL"].into_iter().find(|name| is(option, name));
            match reading {
                Some("NX") if options.reading == Some("XX") => return Err(Failure::SYNTAX),
                Some("XX") if options.reading == Some("NX") => return Err(Failure::SYNTAX),
                Some("KEEPTTL") if options.time.is_some() => return Err(Failure::SYNTAX),
                Some(name) => options.reading = options.reading.or(Some(name)),
                None if options.reading == Some("KEEPTTL") => return Err(Failure::SYNTAX),
                None => rest = options.time(option, rest)?,
            }
        }
        Ok(options)
    }

    /// Reads the options of `GETEX`.
    pub(super) fn of_get(arguments: &[Bytes]) -> Result<Self, Failure> {
        let mut options = Self::default();
        let mut rest = arguments;
        while let [option, after @ ..] = rest {
            rest = after;
            match is(option, "PERSIST") {
                true if options.time.is_none() => options.persist = true,
                false if !options.persist => rest = options.time(option, rest)?,
                _ => return Err(Failure::SYNTAX),
            }
        }
        Ok(options)
    }

    /// Reads an option with a time. Returns the arguments after it.
    fn time<'a>(&mut self, option: &[u8], rest: &'a [Bytes]) -> Result<&'a [Bytes], Failure> {
        let unit = match () {
            () if is(option, "EX") => Unit::Seconds,
            () if is(option, "PX") => Unit::Milliseconds,
            () if is(option, "EXAT") => Unit::UnixSeconds,
            () if is(option, "PXAT") => Unit::UnixMilliseconds,
            () => return Err(Failure::SYNTAX),
        };
        let is_other = self.time.as_ref().is_some_and(|(before, _)| *before != unit);
        let [number, rest @ ..] = rest else { return Err(Failure::SYNTAX) };
        if is_other {
            return Err(Failure::SYNTAX);
        }
        self.time = Some((unit, number.clone()));
        Ok(rest)
    }

    /// The requested expiry, if any.
    pub(super) fn end(&self, command: &str) -> Result<Option<End>, Failure> {
        self.time.as_ref().map(|(unit, number)| end(*unit, number, command)).transpose()
    }
}

/// Parses the expiry of a new value. The number must be positive, but the time may be in the past.
pub(super) fn end(unit: Unit, number: &[u8], command: &str) -> Result<End, Failure> {
    let wrong = || Failure::expire_time(command);
    let number = integer(number).ok_or(Failure::NO_INTEGER)?;
    if number <= 0 {
        return Err(wrong());
    }
    let time = unit.time(number).ok_or_else(wrong)?;
    Ok(unit.end(number, time))
}

impl Unit {
    /// Converts a number to milliseconds since 1970. `None` if the result is too large.
    pub(super) fn time(self, number: i64) -> Option<i64> {
        match self {
            Self::Seconds => number.checked_mul(1_000)?.checked_add(time::now()),
            Self::Milliseconds => number.checked_add(time::now()),
            Self::UnixSeconds => number.checked_mul(1_000),
            Self::UnixMilliseconds => Some(number),
        }
    }

    /// The expiry for `number`, whose absolute [time](Unit::time) is `time`. A duration stays relative, so that the
    /// server measures it on its own clock.
    pub(super) fn end(self, number: i64, time: i64) -> End {
        if time <= time::now() {
            return End::Passed;
        }
        let number = number.unsigned_abs();
        End::Later(match self {
            Self::Seconds => Expiry::After(Duration::from_secs(number)),
            Self::Milliseconds => Expiry::After(Duration::from_millis(number)),
            Self::UnixSeconds | Self::UnixMilliseconds => Expiry::At(time::wall(time)),
        })
    }
}

/// Case-insensitive comparison.
pub(super) fn is(argument: &[u8], word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(text: &str) -> Vec<Bytes> {
        text.split_whitespace().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
    }

    #[test]
    fn options_that_exclude_each_other_are_a_syntax_error() {
        let wrong = [
            "NX XX",
            "XX NX",
            "KEEPTTL EX 1",
            "EX 1 KEEPTTL",
            "EX 1 PX 1",
            "EXAT 1 PXAT 1",
            "EX",
            "ANY",
            "PERSIST",
        ];
        for text in wrong {
            assert_eq!(Options::of_set(&arguments(text)), Err(Failure::SYNTAX), "{text}");
        }
        for text in ["PERSIST EX 1", "EX 1 PERSIST", "EX 1 PX 1", "NX", "KEEPTTL", "PXAT"] {
            assert_eq!(Options::of_get(&arguments(text)), Err(Failure::SYNTAX), "{text}");
        }
    }

    #[test]
    fn an_option_that_reads_is_named() {
        for (text, name) in [("nx", "NX"), ("ex 1 xx", "XX"), ("GET", "GET"), ("keepttl", "KEEPTTL")] {
            assert_eq!(Options::of_set(&arguments(text)).unwrap().reading, Some(name), "{text}");
        }
        assert_eq!(Options::of_set(&arguments("ex 1")).unwrap().reading, None);
    }

    #[test]
    fn times_are_read_as_in_redis() {
        let end = |text: &str| Options::of_set(&arguments(text)).unwrap().end("set");
        assert_eq!(end(""), Ok(None));
        assert_eq!(end("EX 10"), Ok(Some(End::Later(Expiry::After(Duration::from_secs(10))))));
        assert_eq!(end("PXAT 1"), Ok(Some(End::Passed)));
        assert_eq!(end("EXAT 33177117420"), Ok(Some(End::Later(Expiry::At(33_177_117_420_000)))));
        assert_eq!(end("EX 1.5"), Err(Failure::NO_INTEGER));
        for text in
            ["EX 0", "PX -1", "EX 9223372036854775807", "PX 9223372036854775807", "EXAT 9223372036854775807"]
        {
            assert_eq!(end(text), Err(Failure::expire_time("set")), "{text}");
        }
    }
}
