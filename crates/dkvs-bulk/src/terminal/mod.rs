//! What a program needs for the person at its terminal: remarks on stderr, a progress bar, text that is safe to show,
//! tables, the files that the person names, and Ctrl-C. The other commands of `dkvs-client` use it too.

mod files;
mod interrupt;
mod printable;
mod progress;
mod table;

use std::io::{self, Write};

pub use self::files::{check_path, read_file, read_limited};
pub use self::interrupt::{INTERRUPTED_STATUS, ctrl_c, until_ctrl_c};
pub(crate) use self::printable::ago;
pub use self::printable::{
    counted, escaped, for_terminal, grouped, is_control, key_text, keys_were, one_line, shell_word,
};
pub use self::progress::Progress;
pub use self::table::{aligned, stacked, wrapped};

/// Writes a line to stderr. An error is ignored, as there is no other place to report it.
pub fn note(text: &str) {
    let _not_shown = writeln!(io::stderr(), "{}", for_terminal(text.as_bytes()));
}
