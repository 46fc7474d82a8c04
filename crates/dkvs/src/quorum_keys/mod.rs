//! Quorum keys, which are Dynamo's: a request waits for R or W of the key's N owners.
//!
//! Read [`put`] and [`get`] first. A put goes to a [coordinator](self::coordinate), while most gets ask the owners
//! [directly](crate::read). [`merging`] has the counters, sets and hashes whose concurrent changes merge.

pub(crate) mod context;
mod coordinate;
pub(crate) mod get;
pub(crate) mod got;
pub(crate) mod merging;
pub(crate) mod put;
