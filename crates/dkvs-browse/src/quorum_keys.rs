//! Opens quorum keys, and the partition keys of items.

use bytes::Bytes;
use dkvs::Client;
use dkvs_commands::Collection;
use dkvs_driver::error::Error;
use dkvs_driver::key_rules::check_key;
use dkvs_driver::quorum_keys::got::{Got, Version};

use super::contents::{Contents, ContentsPage, Sibling};
use super::summary::{KeyKind, Summary, unreadable};
use super::{Paging, no_lookup_in, wrong_cursor};

/// The most items that a summary reads in order to count them. Servers keep no count of a partition key's items.
const COUNTED_ITEMS_MAX: usize = 100;

/// Opens a quorum key. It is read whole, so it has only one page.
pub(super) async fn open(
    client: &Client,
    key: Bytes,
    element: Option<&Bytes>,
) -> Result<Option<ContentsPage>, Error> {
    check_key(&key)?;
    let got = Client::from(client.driver().with_collections()).get(key.clone()).await?;
    if got.live() == 0 {
        return Ok(None);
    }
    let siblings = siblings_of(&got);
    let expiries: Option<Vec<_>> =
        siblings.iter().filter(|sibling| sibling.value.is_some()).map(|sibling| sibling.expires).collect();
    let mut summary = Summary::new(key, KeyKind::of(got.kind())?);
    summary.bytes = Some(values_len(&got));
    summary.expires = expiries.and_then(|expiries| expiries.into_iter().max());
    let contents = if summary.kind != KeyKind::String {
        let mut rows = rows_of(&got)?;
        summary.count = Some(rows.len() as u64);
        rows.retain(|row| element.is_none() || row.first() == element);
        Contents::Elements(rows)
    } else if got.is_merged() {
        summary.kind = KeyKind::Counter;
        Contents::Values(siblings)
    } else {
        summary.count = Some(siblings.len() as u64);
        Contents::Values(siblings)
    };
    if element.is_some() && matches!(contents, Contents::Values(_)) {
        return Err(no_lookup_in(summary.kind));
    }
    Ok(Some(ContentsPage { summary, contents, next: None }))
}

pub(super) async fn partition_summary(client: &Client, key: Bytes) -> Result<Option<Summary>, Error> {
    let first = client.items(key.clone()).range().limit(COUNTED_ITEMS_MAX).page().await?;
    if first.items.is_empty() && first.next.is_none() {
        return Ok(None);
    }
    Ok(Some(Summary {
        bytes: Some(first.items.iter().map(|item| values_len(&item.got)).sum()),
        count: Some(first.items.len() as u64),
        has_more: first.next.is_some(),
        ..Summary::new(key, KeyKind::Items)
    }))
}

pub(super) async fn open_partition(
    client: &Client,
    key: Bytes,
    paging: Paging<'_>,
) -> Result<Option<ContentsPage>, Error> {
    let mut range = client.items(key.clone()).range().limit(paging.limit);
    if let Some(prefix) = paging.element {
        range = range.prefix(prefix.clone());
    }
    if paging.reverse {
        range = range.reverse();
    }
    if let Some(cursor) = paging.cursor {
        range = range.cursor(cursor.parse().map_err(|_| wrong_cursor())?);
    }
    let Some(summary) = partition_summary(client, key).await? else { return Ok(None) };
    let page = range.page().await?;
    let items = page.items.into_iter().map(|item| (item.sort_key, siblings_of(&item.got))).collect();
    let next = page.next.map(|next| next.to_string());
    Ok(Some(ContentsPage { summary, contents: Contents::Items(items), next }))
}

fn siblings_of(got: &Got) -> Vec<Sibling> {
    let sibling = |version: &Version| Sibling {
        value: version.value.clone(),
        written: Some(version.written.wall_ms()),
        expires: version.expires,
    };
    got.versions().iter().filter(|version| !version.has_expired()).map(sibling).collect()
}

fn values_len(got: &Got) -> u64 {
    got.siblings().iter().flatten().map(|value| value.len() as u64).sum()
}

/// The elements of a set or a hash that merges.
fn rows_of(got: &Got) -> Result<Vec<Vec<Bytes>>, Error> {
    match got.latest().and_then(|bytes| Collection::decode(got.kind(), bytes)) {
        Some(Collection::Set(members)) => Ok(members.into_iter().map(|member| vec![member]).collect()),
        Some(Collection::Hash(fields)) => {
            Ok(fields.into_iter().map(|(field, value)| vec![field, value]).collect())
        }
        Some(_) | None => Err(unreadable()),
    }
}
