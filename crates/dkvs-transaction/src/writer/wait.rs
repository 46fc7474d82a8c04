//! The client's end of a blocking command.

use std::sync::Arc;

use super::mailbox::Mailbox;
use crate::patience::{Level, Patience};

/// A connection's handle to its blocking command in a bundle. Dropping it says that the client has gone.
pub struct Wait {
    pub(crate) patience: Arc<Patience>,
    pub(crate) mailbox: Arc<Mailbox>,
}

impl Wait {
    /// Completes once the command has found nothing, and waits at the writer.
    pub async fn until_blocked(&self) {
        self.patience.until_blocked().await;
    }

    /// Makes the command try a last time, and reply.
    pub fn time_out(&self) {
        self.lower(Level::Runs);
    }

    fn lower(&self, level: Level) {
        // The command holds the other reference until it is answered.
        if self.patience.lower(level) && Arc::strong_count(&self.patience) > 1 {
            self.mailbox.note_impatient(self.patience.place);
        }
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        self.lower(Level::Gone);
    }
}
