//! What a front end gives its client before the first operation.

use std::sync::Arc;

use dkvs_core::causal::hlc::WallMs;

use crate::driver::Driver;
use crate::register::PageMemory;

impl Driver {
    /// Replaces the system clock, for example with the clock of a front end's own server. Only the first call has an
    /// effect.
    pub fn set_wall_clock(&self, clock: Arc<dyn Fn() -> WallMs + Send + Sync>) {
        self.registers().wall_clock.get_or_init(|| clock);
    }

    /// Sets the clock that says which times have surely passed. It is behind the wall clock while servers disagree.
    /// Only the first call has an effect.
    pub fn set_earliest_clock(&self, clock: Arc<dyn Fn() -> WallMs + Send + Sync>) {
        self.registers().earliest_clock.get_or_init(|| clock);
    }

    /// Gives the client a page cache, and limits for readers of many pages. Only the first call has an effect.
    pub fn set_page_memory(&self, memory: PageMemory) {
        self.registers().page_memory.get_or_init(|| memory);
    }

    /// The value that [`set_page_memory`](Self::set_page_memory) has set.
    #[must_use]
    pub fn page_memory(&self) -> Option<PageMemory> {
        self.registers().page_memory.get().cloned()
    }
}
