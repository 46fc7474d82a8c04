//! Reads who writes a bundle, and makes the commit by which a front end *claims* that role. Neither folds the log, so
//! both are quick, and front ends that compete for the role do not all fetch it.

use dkvs_core::register::Value;
use dkvs_proto::message::register::Effect;
use dkvs_proto::page::{Descriptor, Page};

use super::attempt_pages::AttemptPages;
use super::bundle_prefetch::BundlePrefetch;
use super::miss::Miss;
use super::tree_transaction::{Changes, TreeTransaction};
use crate::collections::bundle::bundle_value;
use crate::collections::bundle::log::head::{directory_in, make_head, parts_in};
use crate::collections::bundle::writer::{StoredSession, WriterHeader, WriterPages};
use crate::error::CommandError;
use crate::tree::Pager;

/// A bundle with a new header, ready to be committed.
pub struct Claim {
    /// The new value of the bundle's register.
    pub value: Value,
    /// Its new pages.
    pub changes: Changes,
    /// The sessions that the new writer inherits.
    pub sessions: Vec<StoredSession>,
}

/// The header of a bundle, if it has had a writer. The inner error is for a malformed page.
///
/// # Errors
/// If a page is missing.
pub fn read_header(
    bundle: Option<&Value>,
    pages: &AttemptPages,
) -> Result<Result<Option<WriterHeader>, CommandError>, Miss> {
    let read = |head: Option<&Page>, pager: &Pager<'_>| {
        head.map(WriterPages::below).unwrap_or_default().header(pager)
    };
    Ok(on_head(bundle, pages, read)?.map(|(header, _)| header))
}

/// Gives a bundle this header. The inner error is for a malformed page.
///
/// # Errors
/// If a page is missing.
pub fn claim(
    bundle: Option<&Value>,
    header: &WriterHeader,
    pages: &AttemptPages,
) -> Result<Result<Claim, CommandError>, Miss> {
    let before = bundle.and_then(Descriptor::of);
    let rewrite = |head: Option<&Page>, pager: &Pager<'_>| {
        let mut writer = head.map(WriterPages::below).unwrap_or_default();
        let sessions = writer.sessions(pager)?;
        writer.put_header(header, pager);
        let directory = head.map_or(before.map(|before| before.root), directory_in);
        let parts = Vec::from_iter(head.into_iter().flat_map(parts_in));
        Ok((make_head(directory, &parts, &writer, pager), sessions))
    };
    Ok(on_head(bundle, pages, rewrite)?.and_then(|((root, sessions), tree)| {
        let empty = Descriptor { flat_len: 0, ..Descriptor::for_bundle(root, 0) };
        let value = bundle_value(Descriptor { root, ..before.unwrap_or(empty) });
        let mut changes = tree.into_changes(bundle, Some(value.clone()))?;
        // A nearly full disk must admit it, or no worker could empty the bundle after a failover.
        changes.effect = Some(Effect::Removal);
        Ok(Claim { value, changes, sessions })
    }))
}

/// Runs `work` on the bundle's head, if it has one.
fn on_head<'a, A>(
    bundle: Option<&Value>,
    pages: &'a AttemptPages,
    work: impl FnOnce(Option<&Page>, &Pager<'_>) -> Result<A, CommandError>,
) -> Result<Result<(A, TreeTransaction<'a>), CommandError>, Miss> {
    let mut tree = TreeTransaction::on(pages, true);
    let root = bundle.and_then(Descriptor::of).filter(Descriptor::has_head).map(|bundle| bundle.root);
    let done = tree.attempt(None, |pager| work(root.and_then(|root| pager.read(root.id)).as_ref(), pager));
    match done.transpose() {
        Some(done) => Ok(done.map(|result| (result, tree))),
        None => Err(BundlePrefetch::default().into_miss(None, tree.take_missing())),
    }
}
