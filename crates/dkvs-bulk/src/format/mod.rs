//! The files: an export is [lines of JSON](mod@line), and a backup is the same with gzip and a [checksum].
//!
//! ```text
//!   input ──> checksum ──> blocks ──> line ──> parts ──> contents
//!   a file,   of a         gunzip,    JSON     joins a   checks that the
//!   or stdin  backup       split               long key  file is whole
//! ```
//!
//! An import accepts any sequence of lines, so it uses neither `checksum` nor `contents`. Every later release must read
//! these files.

pub(crate) mod line;

mod header;
mod section;

mod elements;
mod line_limits;
mod long_line;
mod mistakes;
mod text_fields;

mod blocks;
mod checksum;
mod contents;
mod deflate;
mod parts;

pub use self::blocks::Input;
pub(crate) use self::blocks::{Block, read_blocks, trimmed};
pub(crate) use self::checksum::BackupWriter;
pub(crate) use self::contents::{Contents, Name};
pub(crate) use self::header::{Header, Numbers};
pub use self::line::name_json;
pub(crate) use self::line::{Content, Holds, Line, Part, RegisterLine, Sibling, expiry_in_file};
pub(crate) use self::long_line::LongLine;
pub(crate) use self::parts::{Joiner, check_names};
pub(crate) use self::section::{Cursor, Section};
