//! Commands on large collections, which are copy-on-write counted B-trees of [pages](dkvs_proto::page).
//!
//! The register's value is then only a *descriptor*, which names the root. A command reads pages from a [`PageSource`].
//! If a page is not available, the result is discarded: the caller fetches the missing pages, and runs the command
//! again.
//!
//! A server runs commands with a [`Runner`], and a client's transaction with a
//! [`WorkingCopy`](crate::transaction::WorkingCopy).

pub use crate::transaction::{Changes, Miss, Runner, flatten, paginate, prefetch};
pub use crate::tree::{PageLimits, PageMap, PageSource};
