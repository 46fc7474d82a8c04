//! What a front end gives its client before the first operation.

use std::sync::Arc;

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::clocks::ReadTime;

use crate::driver::Driver;
use crate::register::PageMemory;

impl Driver {
    /// Replaces the system clock, for example with the clock of a front end's own server. Only the first call has an
    /// effect.
    pub fn set_wall_clock(&self, clock: Arc<dyn Fn() -> WallMs + Send + Sync>) {
        self.registers().wall_clock.get_or_init(|| clock);
    }

    /// Gives the client the time of its own server, by which the keys of its bundles expire. Only the first call has an
    /// effect.
    pub fn set_cluster_time(&self, time: ReadTime) {
        self.registers().cluster_time.get_or_init(|| time);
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
