//! Lists all keys of the cluster.
//!
//! The client asks R owners to list the same partitions. A key is listed if all of them have it with the same digest.
//! For any other key a quorum get decides. So a listing has every key that a get would find. It also lists keys that
//! are too corrupt for a get, so that one corrupt key does not fail the whole listing.
//!
//! Registers are listed likewise: by a majority of their owners, with digests of their ballots.
//!
//! Items have a listing of their own, for backups. A listing of partition keys uses it too, and seeks past the other
//! items of each partition key that it has found.
//!
//! During a membership change the client asks the owners in the old layout, because they have all keys.
//!
//! A key's partition depends only on the key, so any client can resume a listing at any time.
//!
//! A *name* is a key as servers store it. A register's name begins with its database, and an item's has both its
//! partition key and its sort key.

pub mod pace;
pub mod runs;
pub mod walk;

use std::collections::BTreeMap;

use bytes::Bytes;
use dkvs_commands::{Command, Reply};
use dkvs_core::item::{ItemName, SORT_KEY_LEN_MAX};
use dkvs_core::merkle::EntryHash;
use dkvs_core::quorum::Quorum;
use dkvs_core::quorum::scope::Count;
use dkvs_core::register::{name_of, partition_of};
use dkvs_core::ring::Ring;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::client::{self as wire, ClientAnswer, ClientRequest, Listed, Token};
use dkvs_proto::message::run::RunNames;
use futures::future::{BoxFuture, try_join_all};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use crate::driver::Driver;
use crate::error::{Error, OwnerReport};
use crate::failure_reason::FailureReason;
use crate::listing::pace::{Pace, RECORDS_MAX};
use crate::read::order::Owners;
use crate::read::scan::QuorumScan;
use crate::register::check_db;
use crate::routing::snapshot::{Chosen, Snapshot};

/// The maximum of concurrent gets for keys on which the owners differ.
const GETS_MAX: usize = 32;

/// The most records that one request for partition keys scans. They may all have the same partition key, so long
/// requests would be wasted.
const PARTITION_KEYS_RECORDS_MAX: usize = 256;

/// One page of keys, with the cursor of the next page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPage {
    /// All keys of a range of partitions, sorted by partition and then by key. May be empty.
    pub keys: Vec<Bytes>,
    /// The argument `from` of the next call; `None` at the end.
    pub next: Option<Partition>,
}

/// What is listed.
#[derive(Clone, Copy, Debug)]
pub enum Listing {
    /// Quorum keys with any value.
    Keys,
    /// Quorum keys whose last write is a value.
    LastWrites,
    /// The registers of this database.
    Registers(u8),
    /// The names of the items that have any value. A page may end within a partition, and the next page resumes there.
    Items,
    /// The partition keys of items that have any value. These pages may also end within a partition.
    PartitionKeys,
}

impl Listing {
    /// The most records that one request should scan.
    pub fn records_max(self) -> usize {
        if let Self::PartitionKeys = self { PARTITION_KEYS_RECORDS_MAX } else { RECORDS_MAX }
    }

    /// The partition of a name that servers have listed.
    pub fn partition_of(self, name: &[u8]) -> Partition {
        if let Self::Registers(_) = self { partition_of(name) } else { Partition::of_key(name) }
    }

    /// The highest stored name that belongs to `key`. Resuming after that name skips the key.
    pub fn last_name_of(self, key: &Bytes) -> Bytes {
        match self {
            Self::Keys | Self::LastWrites | Self::Items => key.clone(),
            Self::Registers(db) => name_of(db, key),
            Self::PartitionKeys => {
                ItemName { partition_key: key, sort_key: &[u8::MAX; SORT_KEY_LEN_MAX] }.encode()
            }
        }
    }

    /// The key of a name that servers have listed. A register's name begins with its database.
    fn key_of(self, name: Bytes) -> Bytes {
        if let Self::Registers(_) = self { name.slice(name.len().min(1)..) } else { name }
    }

    /// Where a name that servers have listed is in the listing.
    fn position_of(self, name: Bytes) -> ListCursor {
        (self.partition_of(&name), name)
    }

    fn names(self) -> RunNames {
        match self {
            Self::Registers(db) => RunNames::Registers(db),
            Self::Keys | Self::LastWrites => RunNames::Keys,
            Self::Items | Self::PartitionKeys => RunNames::Items,
        }
    }

    fn scans_items(self) -> bool {
        matches!(self, Self::Items | Self::PartitionKeys)
    }
}

type ListCursor = (Partition, Bytes);

/// The owners' lists of a range of partitions, merged.
struct MergedLists {
    /// The digests of each key, one per owner that has it.
    keys: BTreeMap<ListCursor, Vec<EntryHash>>,
    /// The last position that every list covers; `None` if they all cover the whole range.
    reached: Option<ListCursor>,
}

impl Driver {
    /// Lists the keys of partition `from` and of some that follow, with about `records` records from each server.
    pub async fn one_page(
        &self,
        from: Partition,
        records: usize,
        listing: Listing,
    ) -> Result<KeyPage, Error> {
        let mut pace = Pace::new(records, records, self.timeout());
        self.key_page(from, &mut Bytes::new(), &mut pace, listing).await
    }

    /// Lists one page. It starts behind the key `after` in partition `from`, and updates `after` for the next page.
    pub fn key_page<'a>(
        &'a self,
        from: Partition,
        after: &'a mut Bytes,
        pace: &'a mut Pace,
        listing: Listing,
    ) -> BoxFuture<'a, Result<KeyPage, Error>> {
        Box::pin(async move {
            pace.begin();
            self.prepare_listing(listing, pace.deadline()).await?;
            loop {
                let snapshot = self.snapshot();
                match self.keys_in(&snapshot, from, after, pace, listing).await {
                    Ok(page) => return Ok(page),
                    Err(error) => self.follow(&snapshot, error, pace.deadline()).await?,
                }
            }
        })
    }

    /// Waits until the cluster's protocol supports this kind of key.
    async fn prepare_listing(&self, listing: Listing, deadline: Instant) -> Result<(), Error> {
        if let Listing::Registers(db) = listing {
            check_db(db)?;
            self.with_registers(deadline).await?;
        } else if listing.scans_items() {
            self.with_items(deadline).await?;
        }
        Ok(())
    }

    async fn keys_in(
        &self,
        snapshot: &Snapshot,
        from: Partition,
        page_after: &mut Bytes,
        pace: &mut Pace,
        listing: Listing,
    ) -> Result<KeyPage, Error> {
        let counts = self.counts(snapshot, from, listing)?;
        let r = counts.iter().map(|count| count.quorum.r()).sum();
        let last = last_with_owners_of(&snapshot.ring, from, &counts);
        let mut keys = Vec::new();
        let mut after = page_after.clone();
        loop {
            let list = |owner| wire::List {
                ring: snapshot.ring.id(),
                owner,
                from,
                after: after.clone(),
                last,
                records_max: pace.records(),
            };
            let request = |owner| ClientRequest::List(list(owner), listing.names());
            let lists = counts.iter().map(|&count| {
                self.lists(snapshot, readers(snapshot, from, count, 0), count, &request, pace.deadline())
            });
            let lists = try_join_all(lists).await?;
            pace.answered();
            let MergedLists { keys: mut found, reached } =
                MergedLists::of(lists.into_iter().flatten(), listing);
            let next = match &reached {
                None => last.number().checked_add(1).map(Partition::new),
                Some((partition, _)) => Some(*partition),
            };
            // `is_whole` says that the lists have reached the end of partition `from`.
            let is_whole = next != Some(from);
            if is_whole && let Some((partition, _)) = &reached {
                // The lists stop inside a later partition. Its keys are dropped here, because the next page lists that
                // partition from its start.
                found.split_off(&(*partition, Bytes::new()));
            }
            keys.extend(self.existing(found, r, listing).await?);
            after = match reached {
                Some((_, key)) if !is_whole => key,
                Some(_) | None => Bytes::new(),
            };
            if let Listing::PartitionKeys = listing {
                keys = partition_keys_of(&keys);
                if !is_whole && let Some(last) = keys.last() {
                    after = after.max(listing.last_name_of(last));
                }
            }
            // A page of items may end within a partition, because one partition may have more items than fit in memory.
            if is_whole || listing.scans_items() {
                *page_after = after;
                return Ok(KeyPage { keys, next });
            }
            pace.begin();
        }
    }

    /// The quorums that a listing needs in the old layout. Each `Count` is a set of owners, of which R must answer.
    fn counts(&self, snapshot: &Snapshot, from: Partition, listing: Listing) -> Result<Vec<Count>, Error> {
        if let Listing::Registers(_) = listing {
            let acceptors = snapshot.ring.group(from).settled();
            let quorum = Quorum::new(acceptors.copies, acceptors.needed(), acceptors.needed())?;
            return Ok(vec![Count { layout: 0, datacenter: None, quorum }]);
        }
        let quorums = snapshot.quorums(self.chosen(None, None, None))?;
        Ok(quorums.counts().iter().copied().filter(|count| count.layout == 0).collect())
    }

    /// Requests lists from the first R of `owners`, and from the next owners in place of those that fail.
    async fn lists(
        &self,
        snapshot: &Snapshot,
        owners: Vec<ServerIndex>,
        count: Count,
        request: impl Fn(ServerIndex) -> ClientRequest,
        deadline: Instant,
    ) -> Result<Vec<Listed>, Error> {
        let r = count.quorum.r();
        // If there are fewer than R owners, all are asked. No key can then have R equal digests, so a get decides for
        // each.
        let wanted = r.min(owners.len());
        let readers_without = |failed: &[ServerIndex]| {
            let readers: Owners =
                owners.iter().copied().filter(|owner| !failed.contains(owner)).take(wanted).collect();
            if readers.len() == wanted { Some(readers) } else { None }
        };
        let scan = QuorumScan {
            snapshot,
            readers_without: &readers_without,
            with_values: false,
            needed: r,
            deadline,
        };
        let answers = scan.run(self, |question| request(question.owner), list_in).await?;
        Ok(answers.into_iter().map(|(_, listed)| listed).collect())
    }

    /// Returns the keys that have a value. A key on which the owners differ is decided by a read.
    async fn existing(
        &self,
        found: BTreeMap<ListCursor, Vec<EntryHash>>,
        r: usize,
        listing: Listing,
    ) -> Result<Vec<Bytes>, Error> {
        let key_if_exists = |((_, key), digests): (ListCursor, Vec<EntryHash>)| async move {
            let key = listing.key_of(key);
            if is_agreed(&digests, r) {
                return Ok(Some(key));
            }
            match self.exists(&key, listing).await {
                Ok(true) => Ok(Some(key)),
                Ok(false) => Ok(None),
                // One corrupt key must not fail the listing of all others.
                Err(error) if error.is_corruption() => Ok(Some(key)),
                Err(error) => Err(error),
            }
        };
        let existing = stream::iter(found).map(key_if_exists).buffered(GETS_MAX);
        existing.try_filter_map(|key| async move { Ok(key) }).try_collect().await
    }

    async fn exists(&self, key: &Bytes, listing: Listing) -> Result<bool, Error> {
        let get = |driver: &Self| driver.get_within(key.clone(), Chosen::default(), None, self.timeout());
        Ok(match listing {
            Listing::Keys | Listing::Items | Listing::PartitionKeys => {
                get(&self.with_item_names()).await?.live() > 0
            }
            Listing::LastWrites => get(self).await?.last_write().is_some(),
            Listing::Registers(db) => {
                self.any_register(db, key.clone()).run(&Command::FetchShort(0)).await?.result
                    != Reply::Whole(None)
            }
        })
    }
}

/// The owners of a partition in the order in which to ask them. `rotation` breaks the tie between equally near owners.
fn readers(snapshot: &Snapshot, partition: Partition, count: Count, rotation: usize) -> Vec<ServerIndex> {
    let mut owners: Vec<_> = count.owners(&snapshot.ring, partition).collect();
    let first = rotation % owners.len().max(1);
    owners.rotate_left(first);
    snapshot.nearest_first(&mut owners);
    snapshot.suspects_last(&mut owners);
    owners
}

/// Whether `r` owners have listed the same digest for a key. An owner sends zero if only a read can decide whether to
/// list the key.
fn is_agreed(digests: &[EntryHash], r: usize) -> bool {
    digests.len() == r && digests.iter().all(|hash| *hash == digests[0] && *hash != EntryHash::ZERO)
}

/// The distinct partition keys of `items`, which must be sorted by name.
fn partition_keys_of(items: &[Bytes]) -> Vec<Bytes> {
    let partition_key = |name: &Bytes| Some(name.slice_ref(ItemName::of(name)?.partition_key));
    let mut keys = Vec::from_iter(items.iter().filter_map(partition_key));
    keys.dedup();
    keys
}

fn list_in(answer: ClientAnswer) -> Result<Listed, OwnerReport> {
    if let ClientAnswer::List(listed) = answer {
        Ok(listed)
    } else {
        Err(OwnerReport::Failed(FailureReason::UnexpectedAnswer))
    }
}

/// The last of the consecutive partitions that begin at `from` and have the same owners.
fn last_with_owners_of(ring: &Ring, from: Partition, counts: &[Count]) -> Partition {
    let old = &ring.layouts()[0];
    let servers = |count: &Count| {
        count.datacenter.map_or(old.servers(), |datacenter| old.datacenters()[datacenter].servers)
    };
    if counts.iter().all(|count| count.quorum.n() == servers(count)) {
        // Every server is an owner, so all partitions have the same owners.
        return Partition::new(u16::MAX);
    }
    let sorted = |partition| {
        let mut owners: Vec<_> = counts.iter().flat_map(|count| count.owners(ring, partition)).collect();
        owners.sort_unstable();
        owners
    };
    let owners = sorted(from);
    let following = (from.number()..=u16::MAX).map(Partition::new);
    following.take_while(|partition| sorted(*partition) == owners).last().unwrap_or(from)
}

impl MergedLists {
    fn of(lists: impl Iterator<Item = Listed>, listing: Listing) -> Self {
        let mut merged = Self { keys: BTreeMap::new(), reached: None };
        let mut ends = Vec::new();
        for Listed { keys, reached } in lists {
            for listed in keys {
                merged.keys.entry(listing.position_of(listed.key)).or_default().push(listed.fingerprint);
            }
            ends.extend(reached.map(|Token(name)| listing.position_of(name)));
        }
        // The keys beyond the end of the shortest list cannot be compared.
        if let Some(end) = ends.into_iter().min() {
            merged.end_at(end);
        }
        merged
    }

    /// Leaves out the keys after this position.
    fn end_at(&mut self, end: ListCursor) {
        if self.reached.as_ref().is_none_or(|reached| end < *reached) {
            self.keys.retain(|position, _| *position <= end);
            self.reached = Some(end);
        }
    }
}
