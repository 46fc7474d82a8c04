//! Terminal helpers: notes on stderr, a progress bar, escaping of untrusted text, tables, reading files that the user
//! names, and Ctrl-C. The other commands of `dkvs-client` use them too.

mod files;
mod interrupt;
mod printable;
mod progress;
mod table;

use std::io::{self, Write};

pub use self::files::{check_path, read_file, read_limited};
pub(crate) use self::interrupt::stop_signal;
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
