//! Commands on large collections, which are copy-on-write counted B-trees of [pages](dkvs_proto::page).
//!
//! ```text
//!   descriptor 7 ──> root ──┬──> leaf a              HSET writes a new leaf and a new path to it.
//!                           └──> leaf b <──┐         The old tree stays whole, so Paxos may still
//!   descriptor 8 ──> root' ─┬──> leaf a'   │         choose either descriptor.
//!                           └──────────────┘
//! ```
//! A command reads pages from a [`PageSource`]. A page that is not at hand reads as empty and *voids* the run. The
//! caller gets the missing pages, and runs the command again.
//!
//! - A server runs commands with a [`Runner`].
//! - A transaction runs them in a client, with a [`Journal`] over a cache of pages. It commits its new pages as a
//!   *graft*, which the proposer checks and passes on to the owners.
//!
//! The register's value is only a *descriptor*, which names the root. An `HSET` in a large hash takes these steps:
//! 1. [`Runner::change`] runs the command with a `Pager`, which reads stored pages and collects new ones.
//! 2. `set` in `collections/hashes.rs` looks up the field, and lists what to remove and to add, as for a small hash.
//! 3. `Paged::apply` in `collections/paged.rs` encodes that as entries of the tree.
//! 4. `Splice::apply` copies the leaf and the path to it. The new root goes into a new descriptor.
//! 5. [`Runner::finish`] returns the new pages, which the proposer sends to the owners along with the descriptor.

mod runner;

mod journal;

mod graft;

mod bundle;

mod effect;

mod run_pages;

mod miss;

mod owner_prefetch;

mod replay;

pub(crate) mod pager;

pub(crate) mod tree;

pub(crate) mod pass;

pub(crate) mod splice;

mod builder;

mod cache;

mod cached_run;

#[doc(hidden)]
pub use self::builder::TreeBuilder;
#[doc(hidden)]
pub use self::bundle::{Bundle, KeyRecord, younger_pages};
#[doc(hidden)]
pub use self::cache::PageCache;
#[doc(hidden)]
pub use self::cached_run::{CachedRun, pages_to_cache, run_cached};
#[doc(hidden)]
pub use self::graft::Graft;
pub use self::journal::{Changes, Journal};
pub use self::miss::Miss;
pub use self::owner_prefetch::prefetch;
pub(crate) use self::pager::{CHANGE_LEN_MAX, UNPAGED_LEN_MAX};
pub use self::pager::{PageLimits, PageMap, PageSource};
#[doc(hidden)]
pub use self::run_pages::{FetchedPages, RunPages};
pub use self::runner::{Runner, flatten, paginate};
