//! What a front end gives its client before the first operation.

use std::sync::Arc;
use std::time::Duration;

use dkvs_core::causal::hlc::WallMs;
use dkvs_net::Socket;

use crate::client::Client;
use crate::register::PageMemory;

impl<S: Socket> Client<S> {
    /// Replaces the system clock, for example with the clock of a front end's own server. Only the first call has an
    /// effect.
    #[doc(hidden)]
    pub fn set_wall_clock(&self, clock: Arc<dyn Fn() -> WallMs + Send + Sync>) {
        self.core.registers().wall_clock.get_or_init(|| clock);
    }

    /// Reads the clock that [`set_wall_clock`](Self::set_wall_clock) has set, or else the system's.
    #[doc(hidden)]
    #[must_use]
    pub fn wall_ms(&self) -> WallMs {
        self.core.wall_ms()
    }

    /// Sets the clock that says which times have surely passed. It is behind the wall clock while servers disagree.
    /// Only the first call has an effect.
    #[doc(hidden)]
    pub fn set_earliest_clock(&self, clock: Arc<dyn Fn() -> WallMs + Send + Sync>) {
        self.core.registers().earliest_clock.get_or_init(|| clock);
    }

    /// Reads the clock that [`set_earliest_clock`](Self::set_earliest_clock) has set, or else the wall clock.
    #[doc(hidden)]
    #[must_use]
    pub fn earliest_ms(&self) -> WallMs {
        self.core.earliest_ms()
    }

    /// Gives the client a page cache, and limits for readers of many pages. Only the first call has an effect.
    #[doc(hidden)]
    pub fn set_page_memory(&self, memory: PageMemory) {
        self.core.registers().page_memory.get_or_init(|| memory);
    }

    /// The value that [`set_page_memory`](Self::set_page_memory) has set.
    #[doc(hidden)]
    #[must_use]
    pub fn page_memory(&self) -> Option<PageMemory> {
        self.core.registers().page_memory.get().cloned()
    }

    /// Lets each operation on a key take up to `operation_max` at servers that are slow, but not silent. It applies to
    /// all clones. Only the first call has an effect.
    #[doc(hidden)]
    pub fn wait_for_progress(&self, operation_max: Duration) {
        self.core.wait_for_progress(operation_max);
    }
}
