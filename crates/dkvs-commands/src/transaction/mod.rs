//! Runs commands on values that may be [trees](crate::tree) of pages.
//!
//! - A server runs commands with a [`Runner`].
//! - A transaction runs them in a client, with a [`TreeTransaction`] over a cache of pages. It sends its new pages in a
//!   *page commit*, which the proposer checks and passes on to the owners.
//!
//! The register's value is only a *descriptor*, which names the root. An `HSET` in a large hash takes these steps:
//! 1. [`Runner::change`] runs the command with a `Pager`, which reads stored pages and collects new ones.
//! 2. `set` in `collections/hashes.rs` looks up the field, and lists what to remove and to add, as for a small hash.
//! 3. `Paged::apply` in `collections/paged.rs` encodes that as entries of the tree.
//! 4. `Splice::apply` copies the leaf and the path to it. The new root goes into a new descriptor.
//! 5. [`Runner::finish`] returns the new pages, which the proposer sends to the owners along with the descriptor.

mod runner;

mod working_copy;

mod tree_transaction;

mod page_commit;

mod bundle;

mod effect;

mod run_pages;

mod miss;

mod owner_prefetch;

mod replay;

mod cached_run;

pub use self::bundle::{KeyRecord, describe_bundle, younger_pages};
pub use self::cached_run::{CachedRun, pages_to_cache, run_cached};
pub use self::miss::Miss;
pub use self::owner_prefetch::prefetch;
pub use self::page_commit::PageCommit;
pub use self::run_pages::{FetchedPages, RunPages};
pub use self::runner::{Runner, flatten, paginate};
pub use self::tree_transaction::{Changes, TreeTransaction};
pub use self::working_copy::WorkingCopy;
