//! Reads all keys of a range with their values, a page at a time, for backups and exports.
//!
//! ```text
//!   one owner sends a page ──> the others of a quorum confirm it by a hash ──equal──> each key is settled
//!                                └──differs──> they list their digests ──> each key with equal ones is settled
//! ```
//! Such a page of keys with values is a run. A *settled* key has the same digest at R owners, so its value is the one
//! that a direct read would find. The caller reads the unsettled keys one by one. Until the servers have met,
//! all keys are unsettled.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
use dkvs_core::quorum::scope::Count;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, List, Listed, ListedKey, Token};
use dkvs_proto::message::run::{OwnRun, ReadRun, RunContent, RunPart};
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::pace::{Pace, RECORDS_MAX};
use super::walk::RETRY_PAUSE;
use super::{ListCursor, Listing, MergedLists, is_agreed, last_with_owners_of, readers};
use crate::driver::Driver;
use crate::error::Error;
use crate::quorum_keys::got::Got;
use crate::register::Versioned;
use crate::routing::snapshot::Snapshot;

/// Reads the pages of one listing. It learns which owner to ask, and how many records the owners' disks can read at a
/// time.
pub struct RunReader {
    driver: Driver,
    listing: Listing,
    pace: Pace,
    /// The offset in the list of owners at which the choice of readers begins.
    rotation: usize,
}

/// Where the next page begins.
#[derive(Clone, Debug)]
pub struct RunCursor(ListCursor);

/// One page of keys with their values, in the order of the listing.
pub struct RunPage {
    /// Each key that may have a value.
    pub keys: Vec<(Bytes, RunValue)>,
    /// The cursor of the next page; `None` at the end of the range.
    pub next: Option<RunCursor>,
}

/// What a page knows of a key.
pub enum RunValue {
    /// The result of a get, without a context.
    Siblings(Box<Got>),
    /// The value of a register.
    Register(Versioned),
    /// The key has to be read alone: its owners differ, or its value is long or may have expired.
    Unsettled,
}

/// One request for a page, on one ring.
struct PageRequest<'a> {
    snapshot: &'a Arc<Snapshot>,
    counts: Vec<Count>,
    from: &'a ListCursor,
    /// The last partition that has the same owners.
    last: Partition,
}

impl Driver {
    /// Creates a reader for a listing. Give concurrent readers different `lane` numbers, so that they prefer different
    /// owners.
    #[must_use]
    pub fn run_reader(&self, listing: Listing, lane: usize) -> RunReader {
        let pace = Pace::new(RECORDS_MAX, RECORDS_MAX, self.timeout());
        RunReader { driver: self.clone(), listing, pace, rotation: lane }
    }
}

impl RunCursor {
    /// The start of a partition.
    #[must_use]
    pub fn at(partition: Partition) -> Self {
        Self((partition, Bytes::new()))
    }
}

impl RunReader {
    /// Reads the next page, up to the end of partition `last`.
    ///
    /// # Errors
    /// Fails once too few owners have answered for ten times the client's timeout.
    pub async fn page(&mut self, RunCursor(from): &RunCursor, last: Partition) -> Result<RunPage, Error> {
        let mut first_failure = None;
        loop {
            let error = match self.try_page(from, last).await {
                Ok(page) => return Ok(page),
                Err(error) => error,
            };
            let is_late = Instant::now() >= self.pace.deadline();
            if !self.driver.may_retry(&error, is_late, true, &mut first_failure) {
                return Err(error);
            }
            if is_late {
                self.pace.slow_down();
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn try_page(&mut self, from: &ListCursor, last: Partition) -> Result<RunPage, Error> {
        self.pace.begin();
        self.driver.prepare_listing(self.listing, self.pace.deadline()).await?;
        loop {
            let snapshot = self.driver.snapshot();
            match self.page_in(&snapshot, from, last).await {
                Ok(page) => return Ok(page),
                Err(error) => self.driver.follow(&snapshot, error, self.pace.deadline()).await?,
            }
        }
    }

    async fn page_in(
        &mut self,
        snapshot: &Arc<Snapshot>,
        from: &ListCursor,
        end: Partition,
    ) -> Result<RunPage, Error> {
        let counts = self.driver.counts(snapshot, from.0, self.listing)?;
        let last = last_with_owners_of(&snapshot.ring, from.0, &counts).min(end);
        let request = PageRequest { snapshot, counts, from, last };
        let (keys, reached) = match self.read_values(&request).await? {
            Some((source, run)) if self.is_confirmed(&request, source, &run).await? => self.settle_all(run),
            run => self.compare(&request, run.map(|(_, run)| run)).await?,
        };
        self.pace.answered();
        let next_partition = last.number().checked_add(1).map(Partition::new).filter(|next| *next <= end);
        Ok(RunPage { keys, next: reached.map(RunCursor).or(next_partition.map(RunCursor::at)) })
    }

    /// Requests a page with values from one owner after another. `None` if no owner sends one.
    async fn read_values(
        &mut self,
        request: &PageRequest<'_>,
    ) -> Result<Option<(ServerIndex, OwnRun)>, Error> {
        let Some(&count) = request.counts.first() else { return Ok(None) };
        for owner in readers(request.snapshot, request.from.0, count, self.rotation) {
            let answer = self.ask(request, owner, self.pace.records(), RunPart::Values).await?;
            if let Some(ClientAnswer::Run(run)) = answer {
                return Ok(Some((owner, run)));
            }
        }
        Ok(None)
    }

    /// Whether enough other owners have the same digests as `source`, the sender of `run`, to form a quorum with it.
    async fn is_confirmed(
        &mut self,
        request: &PageRequest<'_>,
        source: ServerIndex,
        run: &OwnRun,
    ) -> Result<bool, Error> {
        // The hash of a run is the XOR of its keys' digests.
        let sum = run.listed.keys.iter().fold(EntryHash::ZERO, |sum, listed| sum ^ listed.fingerprint);
        for &count in &request.counts {
            let owners = readers(request.snapshot, request.from.0, count, self.rotation);
            let mut missing = count.quorum.r() - usize::from(owners.contains(&source));
            let mut others = owners.into_iter().filter(|owner| *owner != source);
            while missing > 0 {
                let Some(owner) = others.next() else { return Ok(false) };
                let wanted = RunPart::Sum(run.listed.reached.clone());
                match self.ask(request, owner, run.records, wanted).await? {
                    Some(ClientAnswer::RunSum(theirs)) if theirs == Some(sum) => missing -= 1,
                    Some(_) => return Ok(false),
                    None => {}
                }
            }
        }
        Ok(true)
    }

    /// Requests a run, or its hash, from one owner. `None` if the owner fails, or the servers have not met. An
    /// error means that the owner has a newer view, or is of another cluster.
    async fn ask(
        &mut self,
        request: &PageRequest<'_>,
        owner: ServerIndex,
        records: u32,
        wanted: RunPart,
    ) -> Result<Option<ClientAnswer>, Error> {
        if !request.snapshot.ring.features().has_met() {
            return Ok(None);
        }
        let names = self.listing.names();
        let read = ClientRequest::ReadRun(ReadRun { list: request.list(owner, records), names, wanted });
        self.pace.begin();
        let answer =
            self.driver.ask_unless_behind(request.snapshot, owner, read, self.pace.deadline()).await?;
        if Instant::now() >= self.pace.deadline() {
            self.pace.slow_down();
        }
        Ok(answer.ok())
    }

    fn settle_all(&self, run: OwnRun) -> (Vec<(Bytes, RunValue)>, Option<ListCursor>) {
        let Listed { keys, reached } = run.listed;
        let mut contents = run.contents.into_iter();
        let keys = keys.into_iter().map(|listed| self.entry(listed.key, contents.next().flatten())).collect();
        (keys, reached.map(|Token(key)| self.listing.position_of(key)))
    }

    /// Fetches the digests from a quorum, and settles the keys whose digests agree with `run`.
    async fn compare(
        &mut self,
        request: &PageRequest<'_>,
        run: Option<OwnRun>,
    ) -> Result<(Vec<(Bytes, RunValue)>, Option<ListCursor>), Error> {
        let records = run.as_ref().map_or(self.pace.records(), |run| run.records);
        self.pace.begin();
        let ask = |owner| ClientRequest::List(request.list(owner, records), self.listing.names());
        let lists = request.counts.iter().map(|&count| {
            let owners = readers(request.snapshot, request.from.0, count, self.rotation);
            self.driver.lists(request.snapshot, owners, count, &ask, self.pace.deadline())
        });
        let mut merged = MergedLists::of(try_join_all(lists).await?.into_iter().flatten(), self.listing);
        let mut sent = BTreeMap::new();
        if let Some(OwnRun { listed, contents, .. }) = run {
            if let Some(Token(key)) = listed.reached {
                merged.end_at(self.listing.position_of(key));
            }
            for (ListedKey { key, fingerprint }, content) in listed.keys.into_iter().zip(contents) {
                sent.insert(key, (fingerprint, content));
            }
        }

        let r = request.counts.iter().map(|count| count.quorum.r()).sum();
        let mut keys = Vec::with_capacity(merged.keys.len());
        let mut differing = 0;
        for ((_, name), digests) in merged.keys {
            let agreed =
                sent.remove(&name).filter(|(digest, _)| is_agreed(&digests, r) && digests[0] == *digest);
            differing += usize::from(agreed.is_none());
            keys.push(self.entry(name, agreed.and_then(|(_, content)| content)));
        }
        if 2 * differing > keys.len() {
            // One of the readers is far behind, so the next page tries others.
            self.rotation += 1;
        }
        Ok((keys, merged.reached))
    }

    fn entry(&self, name: Bytes, content: Option<RunContent>) -> (Bytes, RunValue) {
        let value = match content {
            Some(RunContent::Siblings(values)) => RunValue::Siblings(Box::new(Got::of_values(values))),
            Some(RunContent::Register { kind, value, version, expires }) => {
                RunValue::Register(Versioned { value, kind, version, expires })
            }
            None => RunValue::Unsettled,
        };
        (self.listing.key_of(name), value)
    }
}

impl PageRequest<'_> {
    fn list(&self, owner: ServerIndex, records_max: u32) -> List {
        let (from, after) = self.from.clone();
        List { ring: self.snapshot.ring.id(), owner, from, after, last: self.last, records_max }
    }
}
