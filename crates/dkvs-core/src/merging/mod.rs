//! Counters, hashes and sets that merge: CRDTs on top of dotted version vectors (Shapiro et al. 2011).
//!
//! A record's merge keeps each sibling that the other side has not removed. That is already an add-wins set (Bieniusa
//! et al. 2012, *An Optimized Conflict-free Replicated Set*). So these types need no merge of their own. They are
//! [parts](crate::causal::part) of a record, which a [`MergedValue`] combines and an [`Editor`] changes.
//!
//! There are three kinds of parts. A *head* has the type and the expiry. An *element* is a member, a field, or the
//! start value of a counter. A *share* is the sum of one actor's (roughly, one server's) increments to an element. A
//! *plain* sibling is no part, but the ordinary result of a put or delete. Here a counter starts at 10:
//!
//! ```text
//!   datacenter A: add 2         datacenter B: add 5         merged
//!   head                        head                        two copies of the head
//!   element "10"                element "10"                element "10"
//!   A's share +2                B's share +5                both shares                 reads as 17
//! ```
//!
//! # Invariants
//! - An increment is in one share, and only the share's actor changes that. So no merge counts it twice.
//! - A share counts only while its element does. So a reset also discards concurrent increments to the elements that it
//!   has seen.
//! - An edit keeps all plain siblings, or replaces the whole record. Otherwise it could remove the first event of a put
//!   without a context, whose second event would then not replace the parts.
//! - No clock alone removes an element. A quorum must have shown that nobody has extended its expiry (`expired.rs`).
//! - The shares of dead actors are *folded*, or summed into one, only together with the removal of their element
//!   (`fold.rs`).
//!
//! This module does not know commands, nor how values are encoded.

mod merged_value;

mod editor;

mod expired;

mod fold;

pub use self::editor::{Editor, NextDot};
pub use self::merged_value::{Member, MergedValue};
