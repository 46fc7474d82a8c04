//! Data versioning with dotted version vectors (DeCandia et al. 2007, §4.4).
//!
//! [`version`] names writes, [`record`] merges them into siblings, and [`entry`] is one server's copy of a key. [`hlc`]
//! orders siblings for display, and never decides which of them survive. A [`part`] is a sibling of a counter or a set.

pub mod entry;
pub mod hlc;
pub mod part;
pub mod record;
mod sibling;
pub mod version;
