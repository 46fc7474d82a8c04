//! Transactions on a register whose value may be a [tree](crate::tree) of pages.
//!
//! A transaction is optimistic. A front end runs it on a *snapshot* of the register, and then asks the proposer to
//! store the result if the register's version is still the same. Pages never change, so a snapshot is only a
//! *descriptor*, which names the root. Reading needs no locks, and a discarded attempt needs no cleanup.
//!
//! # One script, from start to commit
//!
//! A worker takes a job from a queue in a bundle, where all keys share one tree:
//!
//! ```lua
//! local id = redis.call('RPOPLPUSH', 'wait', 'active')
//! if id then redis.call('HSET', 'job:' .. id, 'worker', ARGV[1]) end
//! return id
//! ```
//!
//! **The snapshot.** The front end reads the descriptor from a majority of the owners, and gets version 7. It has all
//! pages of that tree in its cache, except for the tail of the long list `wait`.
//!
//! ```text
//!   version 7 ──> root ──┬──> leaf A: active, wait ──> list ──┬──> head: 99 … 70
//!                        └──> leaf B: job:41                  └──> tail: 69 … 41     not cached
//! ```
//!
//! **The page miss.** The script runs on a [`WorkingCopy`] of the snapshot. `RPOPLPUSH` finds `wait` in leaf A, but not
//! the tail. An attempt never waits for the network, so the command notes the page's id, and replies as if the list
//! were absent. The script goes on with that false nil, because its further commands may name more missing pages. Its
//! result is thrown away: [`WorkingCopy::finish`] returns a [`Miss`]. The front end fetches the tail from any owner,
//! which also sends the pages that the same commands would miss next ([`prefetch`]).
//!
//! **The second attempt** has the same snapshot and the same random seed, so it asks for the tail again, and now pops
//! 41. The pop copies the tail and the path to it. The short values `active` and `job:41` change only in the working
//! copy's map. `finish` writes the three keys to copies of their leaves, under a new root. Nobody else can see any of
//! this yet.
//!
//! ```text
//!   proposed ───> root' ─┬──> leaf A' ──> list' ──┬──> head              shared with version 7
//!                        └──> leaf B'             └──> tail': 69 … 42
//! ```
//!
//! **The conflict.** The front end sends the five new pages as a [`PageCommit`], on the condition that the version is
//! still 7. But a producer has pushed job 100 through another front end, which has made version 8. The proposer stores
//! nothing. The two changes have touched different leaves of the list, but the version alone decides: in one register,
//! any two writers conflict.
//!
//! **The commit.** The front end now *reserves* the register. The proposer tells it version 8, and holds other changes
//! back for a moment, so a slow script cannot starve. The front end fetches the pages that the producer has written.
//! Its tail and leaf B are still valid, since version 8 shares them. The third attempt pops 41 again, and its page
//! commit becomes version 9 once a majority of the owners has synced it. Only then does the worker get `41`.
//!
//! The script has run three times, and has taken effect once. So a script may do nothing outside its working copy: its
//! reply and its messages wait for the commit. An attempt that changes nothing needs no commit, and is ordered at the
//! time of its snapshot.
//!
//! That is how a bundle at rest takes a change. In a busy one, the short values would go to a record of its *log*
//! instead, and reach their leaves later, together with many others.
//!
//! # Who does what
//!
//! This crate only runs commands. The crate `dkvs-transaction` reads, fetches, reserves and commits. It runs all
//! transactions that wait for a register as one batch, each from a [savepoint](WorkingCopy::savepoint), so that they
//! share a commit.
//!
//! Most single commands on a register need none of this. They are sent to the proposer, which has all pages, and runs
//! them with a [`Runner`]. The exceptions are changes with long replies, and pipelined changes of one key, which share
//! a commit. Most reads need no transaction either, even in a bundle: a front end [runs](run_cached) them on the state
//! in its read cache.

mod step_kind;

mod working_copy;

mod across;

mod tree_transaction;

mod page_commit;

mod attempt_pages;

mod attempt_source;

mod miss;

mod bundle_prefetch;

mod owner_prefetch;

mod cached;

mod runner;

mod comparison;

pub use self::across::SortAcross;
pub use self::attempt_pages::{AttemptPages, FetchedPages};
pub use self::bundle_prefetch::younger_pages;
pub use self::cached::{CachedOutcome, find_cached, pages_to_cache, run_cached};
pub use self::comparison::BundleComparer;
pub use self::miss::Miss;
pub use self::owner_prefetch::prefetch;
pub use self::page_commit::PageCommit;
pub use self::runner::{Runner, flatten, paginate};
pub use self::step_kind::StepKind;
pub use self::tree_transaction::Changes;
pub use self::working_copy::{
    Evicted, Note, ProcedureLimits, RECEIPT_MS, Receipt, Rewrite, Sighting, WorkingCopy,
};
pub use crate::collections::bundle::describe_bundle;
pub use crate::collections::bundle::entry::{KeyRecord, order as key_order};
pub use crate::collections::bundle::eviction::{ExpiryRun, chunks_added, expiry_runs};
pub use crate::collections::bundle::largest::largest_key;
pub use crate::collections::bundle::log::PendingKey;
pub use crate::collections::bundle::log::cache::LogCache;

/// The stack that a thread needs to run scripts. Lua nests up to 200 native calls, and the innermost may recurse
/// through 1,000 levels of JSON.
pub const STACK_LEN: usize = 16 << 20;
