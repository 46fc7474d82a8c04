//! A disk in memory that fails, delays and crashes. The simulator and all tests use this one.
//!
//! ```text
//!   commit ──> journal ──(its delay passes)──> visible to readers, caller answered
//!                 └─────(fsync, or the flush interval passes)──> on the platter
//!
//!   killed process   all answered commits stay; the commit under way is there whole, or not at all
//!   power cut        the platter stays, and some of the next commits, each whole
//! ```
//! A [`Disk`] outlives its server. [`FakeStore::open`] creates a store for one *life* of the server, which lasts from a
//! start to the next stop or crash. Like the real data directory, it also reports how the last life ended. From then
//! on, the store of the previous life is closed.
//!
//! Faults come at random ([`DiskConditions`]), at a moment that a test chooses ([`Script`]), or between two lives.
//!
//! The files of the engine are not simulated. The real engine checks its journal and drops a torn batch as a
//! whole. So a server sees only flipped bits in values, errors, and missing last batches.

mod faults;

mod platter;

mod store;

mod contents;

pub use contents::{Entries, LOST, Tree, UNREADABLE};
pub use faults::{DiskConditions, Script, flip};
pub use platter::{Disk, Observer, Platter};
pub use store::FakeStore;
