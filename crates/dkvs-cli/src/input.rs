//! Keys and values from the command line. They may hold any bytes.
//!
//! ```text
//!   put KEY green      the text "green"    put KEY -       all of stdin
//!   put KEY @FILE      the file's bytes    put KEY @@x     the text "@x"
//! ```

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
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
    pub(crate) fn read(text: OsString) -> Self {
        let bytes = Bytes::from(text.into_vec());
        match bytes.as_ref() {
            b"-" => Self::Stdin,
            [b'@', b'@', ..] => Self::Text(bytes.slice(1..)),
            [b'@', file @ ..] => Self::File(OsStr::from_bytes(file).into()),
            _ => Self::Text(bytes),
        }
    }
}

pub(crate) fn load(value: &ValueArg, len_max: usize) -> Result<Bytes, Failure> {
    match value {
        ValueArg::Text(text) => Ok(text.clone()),
        ValueArg::File(file) => read_file(file, len_max).map_err(Failure::Usage),
        ValueArg::Stdin => read_limited(io::stdin().lock(), "stdin", len_max).map_err(Failure::Usage),
    }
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
            assert_eq!(ValueArg::read(argument.into()), expected, "{argument}");
        }
    }
}
