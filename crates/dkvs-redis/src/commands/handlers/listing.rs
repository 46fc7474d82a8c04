//! Commands that list a database, of quorum keys or of registers.
//!
//! The `SCAN` cursor is the number of the next of the ring's 65,536 partitions. A key's partition depends only on the
//! key, so a scan can resume at any server and stays correct while keys come and go.

use bytes::Bytes;
use dkvs::Partition;
use dkvs_commands::{Command, KeyCommand, Reply as OperationReply, cursor, glob, integer_argument, is};
use dkvs_core::keyspace::Keyspace;
use dkvs_driver::listing::Listing;
use dkvs_driver::listing::walk::KeyWalk;
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;
use dkvs_transaction::machine;
use dkvs_transaction::procedure_limits::KEYS_MAX;
use dkvs_transaction::reply_budget::ReplyValues;
use futures::{StreamExt, TryStreamExt};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::commands::execute::run_operation;
use crate::commands::spec::Running;
use crate::commands::tasks::{each, start};
use crate::requests::KeyPages;
use crate::session::Caller;

/// The default `COUNT` of `SCAN`, as in Redis.
const COUNT_DEFAULT: usize = 10;

/// Limit on the pages that one `SCAN` fetches to reach its count. A page may yield few keys, because tombstones count
/// towards it and it spans only partitions with the same owners.
const PAGES_MAX: usize = 64;

/// Records in a page when all keys are wanted.
const PAGE: usize = 4_096;

/// The memory that a key takes in the reply to `KEYS`, beside its name.
const KEY_OVERHEAD: usize = size_of::<Reply>();

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
pub(super) struct ScanRequest {
    pub(super) cursor: u64,
    pub(super) count: usize,
    pattern: Option<Bytes>,
    pub(super) kind: Option<Bytes>,
}

impl ScanRequest {
    pub(super) fn parse(arguments: &[Bytes]) -> Result<Self, Failure> {
        let cursor = cursor(&arguments[1]).ok_or(Failure::fixed("ERR invalid cursor"))?;
        let mut count = COUNT_DEFAULT;
        let mut pattern = None;
        let mut kind = None;
        for option in arguments[2..].chunks(2) {
            match option {
                [name, number] if is(name, "COUNT") => {
                    let number = integer_argument(number)?;
                    count = usize::try_from(number).ok().filter(|count| *count > 0).ok_or(Failure::SYNTAX)?;
                }
                [name, given] if is(name, "MATCH") => pattern = Some(given.clone()),
                [name, given] if is(name, "TYPE") => kind = Some(given.clone()),
                _ => return Err(Failure::SYNTAX),
            }
        }
        Ok(Self { cursor, count, pattern, kind })
    }

    pub(super) fn matches(&self, key: &[u8]) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, key))
    }
}

pub(crate) fn scan(caller: &Caller, keyspace: Keyspace, arguments: &[Bytes]) -> Result<Running, Failure> {
    let request = ScanRequest::parse(arguments)?;
    let ScanRequest { cursor, count, .. } = request;
    let caller = caller.clone();
    start(async move {
        // A cursor beyond the last partition ends the scan.
        let mut next = u16::try_from(cursor).ok().map(Partition::new);
        let mut found = Vec::new();
        if let Some(from) = next {
            let mut pages = pages(&caller, keyspace, from, count).take(PAGES_MAX);
            while found.len() < count
                && let Some(page) = pages.try_next().await?
            {
                next = page.next;
                found.extend(page.keys);
            }
        }
        found.retain(|key| request.matches(key));
        if let Some(kind) = request.kind {
            found = of_kind(&caller, keyspace, found, &kind).await?;
        }
        let next = next.map_or(0, Partition::number);
        let found = found.into_iter().map(Reply::Bulk).collect();
        Ok(Reply::Array(vec![Reply::text(next.to_string()), Reply::Array(found)]))
    })
}

/// Filters `found` to the keys whose type has this name.
async fn of_kind(
    caller: &Caller,
    keyspace: Keyspace,
    found: Vec<Bytes>,
    name: &[u8],
) -> Result<Vec<Bytes>, Failure> {
    let check = |key: Bytes| async move {
        let (reply, _) = run_operation(caller, keyspace, key.clone(), Command::Key(KeyCommand::Type)).await?;
        let has_type = matches!(reply, OperationReply::Kind(Some(kind)) if is(name, kind.name()));
        Ok::<_, Failure>(if has_type { Some(key) } else { None })
    };
    each(found, check).await.into_iter().filter_map(Result::transpose).collect()
}

/// `KEYS pattern`
pub(crate) fn keys(caller: &Caller, keyspace: Keyspace, arguments: &[Bytes]) -> Result<Running, Failure> {
    let caller = caller.clone();
    let pattern = arguments[1].clone();
    start(async move {
        if glob::is_plain(&pattern) {
            // A pattern without wildcards names one key. A quorum key cannot be empty, so reading that one would fail.
            let exists = (keyspace != Keyspace::Quorum || !pattern.is_empty())
                && run_operation(&caller, keyspace, pattern.clone(), Command::Key(KeyCommand::Exists))
                    .await?
                    .0
                    == OperationReply::Integer(1);
            return Ok(Reply::Array(if exists { vec![Reply::Bulk(pattern)] } else { Vec::new() }));
        }
        let mut found = Vec::new();
        let mut reply_values = ReplyValues::new(&caller.front_end.budget);
        let mut pages = pages(&caller, keyspace, Partition::new(0), PAGE);
        while let Some(page) = pages.try_next().await? {
            let matching: Vec<_> = page.keys.iter().filter(|key| glob::matches(&pattern, key)).collect();
            reply_values.add(matching.iter().map(|key| KEY_OVERHEAD + key.len()).sum(), 1).await?;
            // Copied, so that a key does not keep the buffer of its whole page alive.
            found.extend(matching.into_iter().map(|key| Reply::Bulk(Bytes::copy_from_slice(key))));
            if found.len() > KEYS_MAX {
                return Err(too_many_keys(KEYS_MAX));
            }
        }
        Ok(Reply::Array(found))
    })
}

pub(super) fn too_many_keys(count_max: usize) -> Failure {
    Failure::limit(format_args!("KEYS would find more than {count_max} keys: use SCAN"))
}

/// `RANDOMKEY`
pub(crate) fn randomkey(caller: &Caller, keyspace: Keyspace, _: &[Bytes]) -> Result<Running, Failure> {
    let caller = caller.clone();
    start(async move {
        let mut random = StdRng::seed_from_u64(machine::random());
        let start = Partition::new(random.random());
        // The search begins at a random partition, and wraps around the ring.
        for (from, last) in [(start, Partition::new(u16::MAX)), (Partition::new(0), start)] {
            let mut pages = pages(&caller, keyspace, from, COUNT_DEFAULT);
            while let Some(page) = pages.try_next().await? {
                if !page.keys.is_empty() {
                    let chosen = random.random_range(0..page.keys.len());
                    return Ok(Reply::Bulk(page.keys[chosen].clone()));
                }
                if page.next.is_some_and(|next| next > last) {
                    break;
                }
            }
        }
        Ok(Reply::Null)
    })
}

/// Lists the keys that `GET` finds, in pages. The first page has about `records` records, and later pages grow.
pub(super) fn pages(caller: &Caller, keyspace: Keyspace, from: Partition, records: usize) -> KeyPages {
    let listing = match keyspace {
        Keyspace::Quorum => Listing::LastWrites,
        Keyspace::Registers(db) | Keyspace::Bundle(db) => Listing::Registers(db),
    };
    caller.front_end.cluster.driver().walk_keys(KeyWalk { from, records, ..KeyWalk::of(listing) })
}
