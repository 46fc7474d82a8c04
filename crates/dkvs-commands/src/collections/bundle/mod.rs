//! Bundles: all keys of a Redis database in one register, so that one step can change several of them.
//!
//! ```text
//!   descriptor ──> directory ──┬──> key: name, revision, expiry, flat value
//!                              ├──> key: name, revision, descriptor ──> a large collection's tree
//!                              └──> expiries, the earliest first
//! ```
//! The *directory* is a tree like that of a large collection, whose entries are keys. A key's *revision* changes with
//! each write, and a *flat* value is one that is short enough to lie in its entry. No page belongs to the trees of two
//! keys. Servers only store the directory: a bundle's commands run in a front end, on a working copy.
//!
//! While a bundle is being written, its newest keys are in its [log], and not yet in the directory. The head of
//! the log also names the bundle's [writer].

pub(crate) mod entry;

pub(crate) mod directory;

pub(crate) mod log;
pub(crate) mod writer;

pub(crate) mod eviction;

pub(crate) mod largest;

use dkvs_core::register::{Kind, Value};
use dkvs_proto::page::{Child, Descriptor};

use crate::events::EventFlags;

/// The value of a bundle's register, whose directory has this root and so many keys.
#[must_use]
pub fn describe_bundle(root: Child, key_count: u64, flags: EventFlags) -> Value {
    bundle_value(Descriptor::for_bundle(root, key_count).with_event_bits(flags.bits()))
}

pub(crate) fn bundle_value(descriptor: Descriptor) -> Value {
    Value { kind: Kind::BUNDLE, bytes: descriptor.encode(), expires: None }
}
