//! A flag that is set once, and for which tasks can wait.

use tokio_util::sync::CancellationToken;

/// Clones share the flag.
#[derive(Clone, Default)]
pub(crate) struct Latch(CancellationToken);

impl Latch {
    pub(crate) fn set(&self) {
        self.0.cancel();
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.is_cancelled()
    }

    /// Returns at once if it is set already.
    pub(crate) async fn wait(&self) {
        self.0.cancelled().await;
    }
}
