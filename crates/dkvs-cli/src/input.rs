//! Keys and values from the command line. They may hold any bytes.
//!
//! ```text
//!   put KEY green      the text "green"    put KEY -       all of stdin
//!   put KEY @FILE      the file's bytes    put KEY @@x     the text "@x"
//! ```

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use dkvs_bulk::terminal::{read_file, read_limited};

use crate::failure::Failure;

/// The source of a value. It is read only after the rest of the command was checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ValueArg {
    Text(Bytes),
    File(PathBuf),
    Stdin,
}

impl ValueArg {
    pub(crate) fn read(text: OsString) -> Result<Self, String> {
        let bytes = bytes(text)?;
        Ok(match bytes.as_ref() {
            b"-" => Self::Stdin,
            [b'@', b'@', ..] => Self::Text(bytes.slice(1..)),
            [b'@', file @ ..] => Self::File(path(file)?),
            _ => Self::Text(bytes),
        })
    }
}

pub(crate) fn load(value: &ValueArg, len_max: usize) -> Result<Bytes, Failure> {
    match value {
        ValueArg::Text(text) => Ok(text.clone()),
        ValueArg::File(file) => read_file(file, len_max).map_err(Failure::Usage),
        ValueArg::Stdin => read_limited(io::stdin().lock(), "stdin", len_max).map_err(Failure::Usage),
    }
}

/// An argument's bytes: any on Unix, UTF-8 elsewhere.
#[cfg(unix)]
#[expect(clippy::unnecessary_wraps, reason = "on other platforms it can fail")]
pub(crate) fn bytes(text: OsString) -> Result<Bytes, String> {
    use std::os::unix::ffi::OsStringExt;
    Ok(text.into_vec().into())
}

/// An argument's bytes: any on Unix, UTF-8 elsewhere.
#[cfg(not(unix))]
pub(crate) fn bytes(text: OsString) -> Result<Bytes, String> {
    text.into_string().map(Bytes::from).map_err(|_| "it is not valid Unicode".into())
}

#[cfg(unix)]
#[expect(clippy::unnecessary_wraps, reason = "on other platforms it can fail")]
fn path(bytes: &[u8]) -> Result<PathBuf, String> {
    use std::os::unix::ffi::OsStrExt;
    Ok(std::ffi::OsStr::from_bytes(bytes).into())
}

#[cfg(not(unix))]
fn path(bytes: &[u8]) -> Result<PathBuf, String> {
    std::str::from_utf8(bytes).map(PathBuf::from).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_says_where_it_comes_from() {
        let text = |text: &'static str| ValueArg::Text(Bytes::from(text));
        for (argument, expected) in [
            ("green", text("green")),
            ("", text("")),
            ("-", ValueArg::Stdin),
            ("--", text("--")),
            ("@a.bin", ValueArg::File("a.bin".into())),
            ("@-", ValueArg::File("-".into())),
            ("@", ValueArg::File("".into())),
            ("@@", text("@")),
            ("@@a", text("@a")),
            ("@@@a", text("@@a")),
            ("a@b", text("a@b")),
        ] {
            assert_eq!(ValueArg::read(argument.into()), Ok(expected), "{argument}");
        }
    }
}
