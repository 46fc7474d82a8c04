//! Large collections: Paxos decides the root of a tree, and these modules make sure that the owners have its pages.
//!
//! ```text
//!   proposer ──accept: descriptor, base, new pages──> an owner with the base: stores the pages, and votes
//!                                                 └─> an owner without it: `Behind`, pulls the base, then votes
//! ```
//! - [`serve`] runs reads, and answers requests for pages.
//! - [`pull`] copies a tree from the other owners. It moves pages, never states.
//! - [`catch_up`] brings an acceptor or a proposer up to the newest tree, while changes continue.
//! - [`missed`] finds the trees that a server lacks when it returns.
//! - [`maintenance`] runs the sweeps, and watches the [`largest`] collection.
//!
//! docs/internals/decisions/0038 has the rules and their reasons.

mod serve;

mod pull;

pub(super) mod catch_up;

pub(super) mod missed;

mod maintenance;

pub(super) mod largest;

/// Most work for a read on the event loop, in bytes of pages; a proposal's batch gets a multiple. Work that needs more
/// starts again on a thread of the store.
pub(super) const INLINE_LEN_MAX: usize = 96 << 10;
