//! What a front end takes from its machine: the wall clock, randomness, threads, and memory for pages.
//!
//! A simulation replaces them with a [`Machine`]. It runs many front ends on one thread, each in its own Tokio runtime,
//! so the current runtime identifies the machine.

pub(crate) mod long_worker;
pub mod time;
pub mod work_queue;
pub mod workers;

use std::cell::RefCell;
use std::future::pending;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dkvs_commands::tree::StepLimits;
use dkvs_core::causal::hlc::WallMs;
use dkvs_driver::register::PageMemory;
use dkvs_metrics::memory::{self, Share};
use tokio::runtime::{Handle, Id};

/// The size of the page cache that all threads of a front end share, unless its client has its own.
const PAGE_CACHE_LEN: usize = 32 << 20;

/// A simulated machine.
pub trait Machine: Send + Sync {
    /// Reads its wall clock.
    fn wall_ms(&self) -> WallMs;

    /// Returns a random number.
    fn random(&self) -> u64;

    /// Picks the simulated time that a worker takes for one piece of work, such as a script.
    fn work_time(&self) -> Duration;

    /// Picks sizes for B-tree pages and their cache. `None` keeps the defaults.
    fn page_memory(&self) -> Option<PageMemory> {
        None
    }

    /// Picks the limits above which a transaction becomes a long step, which runs alone, and that step's memory limits.
    fn step_limits(&self) -> StepLimits {
        StepLimits::default()
    }
}

thread_local! {
    static SIMULATED: RefCell<Vec<(Id, Weak<dyn Machine>)>> = const { RefCell::new(Vec::new()) };
}

/// Puts the current runtime on `machine`, until that runtime ends.
pub fn simulate(machine: Arc<dyn Machine>) {
    let runtime = Handle::current().id();
    SIMULATED.with_borrow_mut(|all| {
        all.retain(|(other, machine)| *other != runtime && machine.strong_count() > 0);
        all.push((runtime, Arc::downgrade(&machine)));
    });
    tokio::spawn(async move {
        let _kept = machine;
        pending::<()>().await;
    });
}

/// The machine of the current runtime, or `None` on a real one.
pub fn simulated() -> Option<Arc<dyn Machine>> {
    let is_current = |runtime: &Id| Handle::try_current().is_ok_and(|current| current.id() == *runtime);
    SIMULATED.with_borrow(|all| all.iter().find(|(runtime, _)| is_current(runtime))?.1.upgrade())
}

/// A random number, which a simulation derives from its seed.
pub fn random() -> u64 {
    simulated().map_or_else(rand::random, |machine| machine.random())
}

/// A new page cache, with the sizes of pages.
pub fn page_memory() -> PageMemory {
    let simulated = simulated().and_then(|machine| machine.page_memory());
    simulated.unwrap_or_else(|| PageMemory::with_cache_of(PAGE_CACHE_LEN))
}

pub(crate) fn step_limits() -> StepLimits {
    let of_process = || StepLimits::within(memory::share(Share::StepPages));
    simulated().map_or_else(of_process, |machine| machine.step_limits())
}
