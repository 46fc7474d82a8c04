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
//! **The snapshot.** The bundle's writer knows the descriptor of its own last commit, which has made version 7. It has
//! all pages of that tree in its cache, except for the tail of the long list `wait`.
//!
//! ```text
//!   version 7 ──> root ──┬──> leaf A: active, wait ──> list ──┬──> head: 99 … 70
//!                        └──> leaf B: job:41                  └──> tail: 69 … 41     not cached
//! ```
//!
//! **The page miss.** The script runs on a [`WorkingCopy`] of the snapshot. `RPOPLPUSH` finds `wait` in leaf A, but not
//! the tail. An attempt never waits for the network, so the command notes the page's id, and replies as if the list
//! were absent. The script goes on with that false nil, because its further commands may name more missing pages. It
//! is then rolled back, and [`WorkingCopy::suspend`] returns a [`Miss`]. The front end fetches the tail from any owner,
//! which also sends the pages that the same commands would miss next ([`prefetch`]).
//!
//! **The second run** has the same working copy and the same random seed, so it asks for the tail again, and now
//! pops 41. The pop copies the tail and the path to it. The short values `active` and `job:41` change only in the
//! working copy's map. [`WorkingCopy::finish`] writes the three keys to copies of their leaves, under a new root.
//! Nobody else can see any of this yet.
//!
//! ```text
//!   proposed ───> root' ─┬──> leaf A' ──> list' ──┬──> head              shared with version 7
//!                        └──> leaf B'             └──> tail': 69 … 42
//! ```
//!
//! **The commit.** The front end sends the five new pages as a [`PageCommit`], on the condition that the version is
//! still 7. It becomes version 8 once a majority of the owners has synced it. Only then does the worker get `41`. If
//! another front end has become the writer meanwhile, the version differs, and the proposer stores nothing.
//!
//! So a script may do nothing outside its working copy: its reply and its messages wait for the commit.
//!
//! That is how a bundle at rest takes a change. In a busy one, the short values would go to a record of its *log*
//! instead, and reach their leaves later, together with many others.
//!
//! # Who does what
//!
//! This crate only runs commands. The crate `dkvs-transaction` reads, fetches and commits. It runs the transactions
//! that wait for a register as one batch, each from a [savepoint](WorkingCopy::savepoint), so that they share a commit.
//!
//! Most single commands on a plain register need none of this. They are sent to the proposer, which has all pages, and
//! runs them with a [`Runner`]. The exceptions are changes with long replies, and pipelined changes of one key, which
//! share a commit. A front end [runs](run_cached) most reads of such registers on the state in its read cache.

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

mod claim;

pub use self::across::SortAcross;
pub use self::attempt_pages::{AttemptPages, FetchedPages};

pub use self::cached::{CachedOutcome, pages_to_cache, run_cached};
pub use self::claim::{Claim, claim, read_header};
pub use self::miss::Miss;
pub use self::owner_prefetch::prefetch;
pub use self::page_commit::PageCommit;
pub use self::runner::{Runner, flatten, paginate};
pub use self::step_kind::StepKind;
pub use self::tree_transaction::Changes;
pub use self::working_copy::{Draft, Evicted, KeyUse, Note, ProcedureLimits, WorkingCopy};
pub use crate::collections::bundle::describe_bundle;
pub use crate::collections::bundle::entry::{KeyRecord, order as key_order};
pub use crate::collections::bundle::eviction::{ExpiryRun, chunks_added, expiry_runs};
pub use crate::collections::bundle::largest::largest_key;
pub use crate::collections::bundle::log::PendingKey;
pub use crate::collections::bundle::log::cache::LogCache;
pub use crate::collections::bundle::writer::{Receipt, StoredSession, WriterHeader};

/// The stack that a thread needs to run scripts. Lua nests up to 200 native calls, and the innermost may recurse
/// through 1,000 levels of JSON.
pub const STACK_LEN: usize = 16 << 20;
