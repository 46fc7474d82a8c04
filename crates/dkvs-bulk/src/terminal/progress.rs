//! The progress of long operations: a bar on stderr that appears after a second, and only on a terminal.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::note;

/// Shorter operations show no bar.
const SHOWN_AFTER: Duration = Duration::from_secs(1);

/// Redraws per second.
const REDRAWS: u8 = 10;

/// A bar if the size of the work is known, and otherwise a line of text.
pub struct Progress {
    bar: ProgressBar,
    begun: Instant,
    is_shown: bool,
    may_show: bool,
}

impl Progress {
    /// Starts work of this size, in any unit; `None` if the size is unknown.
    pub fn new(size: Option<u64>) -> Self {
        let bar = ProgressBar::with_draw_target(size, ProgressDrawTarget::hidden());
        let template = match size {
            Some(_) => "{percent:>3}% [{wide_bar}] {msg}, {eta} left",
            None => "{msg}, {elapsed}",
        };
        // indicatif checks the template when the program runs. A mistake in it must not end the work.
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style.progress_chars("=> "));
        }
        Self { bar, begun: Instant::now(), is_shown: false, may_show: io::stderr().is_terminal() }
    }

    /// Hides the bar if `is_hidden`, for operations whose output appears on the terminal.
    pub fn hidden_if(mut self, is_hidden: bool) -> Self {
        self.may_show &= !is_hidden;
        self
    }

    /// Whether a bar appears if the work takes long.
    pub fn may_show(&self) -> bool {
        self.may_show
    }

    /// Begins another part of the work, of this size. Nothing changes if the size is the same.
    pub fn resize(&mut self, size: u64) {
        if self.bar.length() != Some(size) {
            self.bar.reset();
            self.bar.set_length(size);
        }
    }

    /// Moves the bar. `text` says in a few words how far the work has come.
    pub fn update(&mut self, done: u64, text: impl FnOnce() -> String) {
        if !self.may_show || self.begun.elapsed() < SHOWN_AFTER {
            return;
        }
        if !self.is_shown {
            self.is_shown = true;
            self.bar.set_draw_target(ProgressDrawTarget::stderr_with_hz(REDRAWS));
        }
        self.bar.set_message(text());
        self.bar.set_position(done);
    }

    /// Removes the bar, so that another can take its line.
    pub fn clear(&self) {
        self.bar.finish_and_clear();
    }

    /// Writes a line to stderr, above the bar.
    pub fn note(&self, text: &str) {
        self.bar.suspend(|| note(text));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}
