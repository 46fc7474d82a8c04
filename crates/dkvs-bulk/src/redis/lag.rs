//! Shows how far an import that follows is behind. It goes on counting while the import waits for Redis.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use dkvs::Bytes;
use tokio::time::sleep;

use crate::terminal::{Progress, key_text, note};

/// How often the lag is updated on a terminal.
const TICK: Duration = Duration::from_millis(100);

/// Without a terminal, the lag is printed this often.
const NOTE_EVERY: Duration = Duration::from_secs(5);

pub(super) struct Lag {
    /// The cluster has all changes before this moment.
    caught_up: Cell<Instant>,
    /// A key that keeps the import from catching up.
    unsettled: RefCell<Option<Bytes>>,
    /// `None` while other output has the terminal.
    line: RefCell<Option<Progress>>,
}

impl Lag {
    pub(super) fn new(caught_up: Instant) -> Self {
        Self { caught_up: caught_up.into(), unsettled: None.into(), line: Some(Progress::new(None)).into() }
    }

    /// Notes that all changes before `moment` are copied, unless a key is `unsettled`.
    pub(super) fn note_pass(&self, moment: Instant, unsettled: Option<&Bytes>) {
        if unsettled.is_none() {
            self.caught_up.set(moment);
        }
        self.unsettled.replace(unsettled.cloned());
        self.line.borrow_mut().get_or_insert_with(|| Progress::new(None));
    }

    /// Writes a note, and leaves the terminal to other output until the next pass has ended.
    pub(super) fn interrupt(&self, text: &str) {
        self.line.take();
        note(text);
    }

    /// Never returns.
    pub(super) async fn show(&self) {
        let is_terminal = Progress::new(None).may_show();
        loop {
            if !is_terminal {
                note(&self.in_words());
            } else if let Some(line) = &mut *self.line.borrow_mut() {
                line.update(0, || self.in_words());
            }
            sleep(if is_terminal { TICK } else { NOTE_EVERY }).await;
        }
    }

    fn in_words(&self) -> String {
        let reason = |key: &Bytes| format!(", as \"{}\" changes during each read", key_text(key));
        let reason = self.unsettled.borrow().as_ref().map(reason).unwrap_or_default();
        format!(
            "following: DKVS is {:.1} s behind Redis{reason}",
            self.caught_up.get().elapsed().as_secs_f64()
        )
    }
}
