//! The copy-on-write counted B-tree of [pages](dkvs_proto::page) that holds a large collection or a bundle.
//!
//! ```text
//!   descriptor 7 ──> root ──┬──> leaf a              A change writes a new leaf and a new path to it.
//!                           └──> leaf b <──┐         The old tree stays whole, so Paxos may still
//!   descriptor 8 ──> root' ─┬──> leaf a'   │         choose either descriptor.
//!                           └──────────────┘
//! ```
//! The register's value is only a *descriptor*, which names the root. The tree is a sequence of *entries*, which are
//! plain bytes. A parent knows how many entries each child has, and the *key* of the first: its first eight bytes. So
//! one descent finds an entry by its position, or by its key where keys are in order. What entries mean is up to the
//! collections above.
//!
//! A page that the [`PageSource`] does not have is a *page miss*: the `Pager` records its id, and it reads as empty.
//! The work continues, to find further missing pages, but its result is discarded. The caller fetches the pages and
//! runs it again. Only one source, the `LongAttempt`, waits for its pages instead.

mod source;

mod limits;

mod pager;

mod read;

mod pass;

mod splice;

mod builder;

mod cache;

mod long_attempt;

pub use self::builder::TreeBuilder;
pub use self::cache::PageCache;
pub use self::limits::PageLimits;
pub(crate) use self::limits::{CHANGE_LEN_MAX, SOURCES_LEN_MAX, SizeLimits, UNPAGED_LEN_MAX};
pub use self::long_attempt::{AskOwners, LongAttempt, PageRequest, StepLimits};
pub(crate) use self::pager::{Fault, Pager, fits_proposal};
pub(crate) use self::pass::Route;
pub(crate) use self::read::{FILL_MAX, Tree};
pub use self::source::{PageLookup, PageMap, PageSource};
pub(crate) use self::splice::{Splice, append, build, build_from, copy};
