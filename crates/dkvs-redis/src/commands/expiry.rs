//! Commands that read or change a value's expiry.
//!
//! A change reads the value and rewrites it with the read's context and its original timestamp. So a session that is
//! refreshed while its user logs out stays deleted, and the old value never replaces a concurrent write.

use bytes::Bytes;
use dkvs::EXPIRES_MAX;

use super::options::{End, Options, Unit, is};
use crate::coalesce::Edit;
use crate::failure::Failure;
use crate::protocol::{Reply, integer};
use crate::session::{Keys, expires, shown};
use crate::spec::Running;
use crate::time;

/// The reply for a key without a value.
const NO_KEY: i64 = -2;
/// The reply for a value that does not expire.
const NO_END: i64 = -1;

/// The conditions of `EXPIRE`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Conditions {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
}

/// `TTL key`
pub(super) fn ttl(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    end_of(keys, arguments, |end| (left(end) + 500) / 1_000)
}

/// `PTTL key`
pub(super) fn pttl(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    end_of(keys, arguments, left)
}

/// `EXPIRETIME key`
pub(super) fn expiretime(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    end_of(keys, arguments, |end| (end + 500) / 1_000)
}

/// `PEXPIRETIME key`
pub(super) fn pexpiretime(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    end_of(keys, arguments, |end| end)
}

fn left(end: i64) -> i64 {
    (end - time::now()).max(0)
}

fn end_of(keys: &Keys, arguments: &[Bytes], reply: fn(i64) -> i64) -> Result<Running, Failure> {
    let got = keys.get(&arguments[1]);
    Ok(Box::pin(async move {
        let got = got.await?;
        let exists = shown(&got).is_some();
        Ok(Reply::Integer(if exists { expires(&got).map_or(NO_END, reply) } else { NO_KEY }))
    }))
}

/// `EXPIRE key seconds [NX | XX | GT | LT]`
pub(super) fn expire(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    change_end(keys, arguments, Unit::Seconds, "expire")
}

/// `PEXPIRE key milliseconds [NX | XX | GT | LT]`
pub(super) fn pexpire(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    change_end(keys, arguments, Unit::Milliseconds, "pexpire")
}

/// `EXPIREAT key time [NX | XX | GT | LT]`
pub(super) fn expireat(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    change_end(keys, arguments, Unit::UnixSeconds, "expireat")
}

/// `PEXPIREAT key time [NX | XX | GT | LT]`
pub(super) fn pexpireat(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    change_end(keys, arguments, Unit::UnixMilliseconds, "pexpireat")
}

fn change_end(keys: &Keys, arguments: &[Bytes], unit: Unit, command: &str) -> Result<Running, Failure> {
    let conditions = Conditions::read(&arguments[3..])?;
    let number = integer(&arguments[2]).ok_or(Failure::NO_INTEGER)?;
    let time = unit.time(number).ok_or_else(|| Failure::expire_time(command))?;
    let edit = edit(unit.end(number, time));
    let time = time.min(i64::try_from(EXPIRES_MAX).unwrap_or(i64::MAX));
    count_edit(keys, &arguments[1], move |end| if conditions.allow(end, time) { edit } else { Edit::Keep })
}

/// Replies 1 if the value was edited, and otherwise 0.
fn count_edit(
    keys: &Keys,
    key: &Bytes,
    edit: impl Fn(Option<i64>) -> Edit + Send + 'static,
) -> Result<Running, Failure> {
    let updated = keys.update(key.clone(), edit);
    Ok(Box::pin(async move { Ok(Reply::Integer(updated.await?.acked.is_some().into())) }))
}

fn edit(end: End) -> Edit {
    match end {
        End::Later(expiry) => Edit::Expire(Some(expiry)),
        End::Passed => Edit::ExpireNow,
    }
}

fn remove_end(end: Option<i64>) -> Edit {
    end.map_or(Edit::Keep, |_| Edit::Expire(None))
}

impl Conditions {
    fn read(arguments: &[Bytes]) -> Result<Self, Failure> {
        let mut read = Self::default();
        for option in arguments {
            match () {
                () if is(option, "NX") => read.nx = true,
                () if is(option, "XX") => read.xx = true,
                () if is(option, "GT") => read.gt = true,
                () if is(option, "LT") => read.lt = true,
                () => {
                    let option = String::from_utf8_lossy(option);
                    return Err(Failure::other(format_args!("Unsupported option {option}")));
                }
            }
        }
        let Self { nx, xx, gt, lt } = read;
        if nx && (xx || gt || lt) {
            let text = "ERR NX and XX, GT or LT options at the same time are not compatible";
            return Err(Failure::fixed(text));
        }
        if gt && lt {
            return Err(Failure::fixed("ERR GT and LT options at the same time are not compatible"));
        }
        Ok(read)
    }

    /// Whether the expiry `end` may change to `new`. No expiry counts as infinitely late.
    fn allow(self, end: Option<i64>, new: i64) -> bool {
        let Self { nx, xx, gt, lt } = self;
        (!nx || end.is_none())
            && (!xx || end.is_some())
            && (!gt || end.is_some_and(|end| new > end))
            && (!lt || end.is_none_or(|end| new < end))
    }
}

/// `PERSIST key`
pub(super) fn persist(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    count_edit(keys, &arguments[1], remove_end)
}

/// `GETEX key [EX seconds | PX milliseconds | EXAT time | PXAT time | PERSIST]`
pub(super) fn getex(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    let options = Options::of_get(&arguments[2..])?;
    let (key, end) = (arguments[1].clone(), options.end("getex"));
    let updated = match end {
        Ok(Some(end)) => keys.update(key, move |_| edit(end)),
        Ok(None) if options.persist => keys.update(key, remove_end),
        Ok(None) | Err(_) => keys.update(key, |_| Edit::Keep),
    };
    Ok(Box::pin(async move {
        let updated = updated.await?;
        let Some((value, _)) = updated.found.as_ref().and_then(|got| shown(got)) else {
            return Ok(Reply::Null);
        };
        // Like Redis, report an invalid time only if there is a value.
        end.map(|_| Reply::Bulk(value.clone()))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Conditions, Failure> {
        let words: Vec<Bytes> =
            text.split_whitespace().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        Conditions::read(&words)
    }

    #[test]
    fn conditions_compare_with_the_present_end() {
        let table = [
            ("", None, true),
            ("NX", None, true),
            ("NX", Some(5), false),
            ("XX", None, false),
            ("xx", Some(5), true),
            ("GT", None, false),
            ("GT", Some(10), false),
            ("GT", Some(9), true),
            ("LT", None, true),
            ("LT", Some(10), false),
            ("LT", Some(11), true),
            ("XX LT", None, false),
        ];
        for (text, end, expected) in table {
            assert_eq!(read(text).unwrap().allow(end, 10), expected, "{text} {end:?}");
        }
    }

    #[test]
    fn conditions_that_exclude_each_other_are_refused() {
        for text in ["NX XX", "NX GT", "LT NX"] {
            assert!(read(text).unwrap_err().into_text().starts_with("ERR NX and XX, GT or LT"), "{text}");
        }
        assert!(read("GT LT").unwrap_err().into_text().starts_with("ERR GT and LT"));
        assert_eq!(read("AB").unwrap_err().into_text(), "ERR Unsupported option AB");
    }
}
