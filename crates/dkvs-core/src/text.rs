//! Decoding of text files and paths that users supply.
//!
//! DKVS reads UTF-8, but editors and shells also write byte order marks, UTF-16 and other line endings. A parser would
//! report those as a syntax error in line 1. All readers of users' files go through this module, which normalises a
//! file or names the problem. Errors never quote the content, which may be secret.

use std::path::Path;

/// The byte order mark that some editors put before UTF-8.
pub const BOM: &str = "\u{feff}";

/// The first bytes of a gzip file.
pub const GZIP_MAGIC: &[u8] = b"\x1f\x8b";

/// Bytes at the start of a file that [`check_start`] needs.
pub const START_LEN: usize = 8;

/// Why a file is not UTF-8 text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotText {
    /// The file is text in the named encoding.
    #[error("it is saved as {0}: save it as UTF-8, or convert it with iconv -f {0} -t UTF-8")]
    Encoding(&'static str),
    /// The file is compressed in the named format.
    #[error("it is compressed with {0}: unpack it first")]
    Compressed(&'static str),
    /// The file is the named kind of document.
    #[error("it is {0}, not plain text")]
    Document(&'static str),
    /// The first line with bytes that are not UTF-8, counted from 1.
    #[error("line {0} is not UTF-8, perhaps Latin-1 or Windows-1252: save the file as UTF-8")]
    Line(usize),
}

/// A path begins with something that only a shell expands.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("only a shell expands {start}: write the full path, or ./{start} for a directory with this name")]
pub struct Unexpanded {
    /// The first component, such as `~` or `$HOME`.
    pub start: String,
}

/// The text of a file, without a byte order mark.
///
/// # Errors
/// [`NotText`] says what the file is instead.
pub fn decode(bytes: &[u8]) -> Result<&str, NotText> {
    check_start(bytes)?;
    let text = std::str::from_utf8(bytes).map_err(|error| {
        NotText::Line(1 + bytes[..error.valid_up_to()].iter().filter(|&&byte| byte == b'\n').count())
    })?;
    Ok(text.trim_start_matches(BOM))
}

/// Recognises other encodings and formats by the first [`START_LEN`] bytes of a file.
///
/// # Errors
/// [`NotText`] says what the file is.
pub fn check_start(bytes: &[u8]) -> Result<(), NotText> {
    Err(match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => NotText::Encoding("UTF-32"),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => NotText::Encoding("UTF-16"),
        [1..=0x7f, 0, 1..=0x7f, 0, ..] => NotText::Encoding("UTF-16LE"),
        [0, 1..=0x7f, 0, 1..=0x7f, ..] => NotText::Encoding("UTF-16BE"),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => NotText::Compressed("zstd"),
        [0x04, 0x22, 0x4d, 0x18, ..] => NotText::Compressed("lz4"),
        [b'B', b'Z', b'h', b'1'..=b'9', b'1', b'A', b'Y', ..] => NotText::Compressed("bzip2"),
        _ if bytes.starts_with(GZIP_MAGIC) => NotText::Compressed("gzip"),
        _ if bytes.starts_with(b"\xfd7zXZ") => NotText::Compressed("xz"),
        _ if bytes.starts_with(b"PK\x03\x04") => NotText::Document("a zip archive or an office document"),
        _ if bytes.starts_with(b"{\\rtf") => NotText::Document("rich text (RTF)"),
        _ => return Ok(()),
    })
}

/// The lines of a text. They end in LF, CR LF or CR. Each may begin with a byte order mark, as in joined files.
pub fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .flat_map(|line| line.trim_end_matches('\r').split('\r'))
        .map(|line| line.trim_start_matches(BOM))
}

/// Finds `~`, `~user`, `$NAME` or `%NAME%` in the place of a path's first directory.
#[must_use]
pub fn unexpanded(path: &Path) -> Option<Unexpanded> {
    let mut components = path.components();
    let start = components.next()?.as_os_str().to_str()?;
    let is_directory = components.next().is_some();
    let is_for_a_shell = matches!(start, "~" | "$HOME") || is_directory && start.starts_with(['~', '$', '%']);
    if !is_for_a_shell {
        return None;
    }
    Some(Unexpanded { start: start.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_text_or_is_named() {
        assert_eq!(decode(b"\xef\xbb\xbfa 1"), Ok("a 1"));
        assert_eq!(decode(b""), Ok(""));
        for (bytes, expected) in [
            (&b"\xff\xfea\0"[..], NotText::Encoding("UTF-16")),
            (b"\xfe\xff\0a", NotText::Encoding("UTF-16")),
            (b"a\0b\0", NotText::Encoding("UTF-16LE")),
            (b"\0a\0b", NotText::Encoding("UTF-16BE")),
            (b"\xff\xfe\0\0a\0\0\0", NotText::Encoding("UTF-32")),
            (b"\x1f\x8b\x08", NotText::Compressed("gzip")),
            (b"{\\rtf1", NotText::Document("rich text (RTF)")),
            (b"a\n# gr\xfcn\n", NotText::Line(2)),
        ] {
            assert_eq!(decode(bytes), Err(expected), "{bytes:?}");
        }
    }

    #[test]
    fn all_line_ends_end_a_line() {
        assert_eq!(lines("a\r\nb\rc\n\n\u{feff}d\r\r\n").collect::<Vec<_>>(), ["a", "b", "c", "", "d"]);
    }

    #[test]
    fn only_the_first_directory_of_a_path_is_for_a_shell() {
        let is_found = |path| unexpanded(Path::new(path)).is_some();
        assert!(["~", "~/a", "~ann/a", "$HOME/a", "${DATA}/a", "%APPDATA%/a"].into_iter().all(is_found));
        assert!(!["", "./~/a", "/~/a", "a/~", "~backup.jsonl"].into_iter().any(is_found));
    }
}
