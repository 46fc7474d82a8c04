//! Placement in several datacenters (DeCandia et al. 2007, §4.6).
//!
//! Each datacenter has its own number of copies. A key's owners there are the first of its servers in the key's *walk*,
//! which visits the virtual nodes clockwise from its hash. So naming the datacenter of a cluster moves no key, and
//! neither does adding another one.
//!
//! ```text
//!   the walk meets    us1 eu1 us2 eu2 us3 eu3 eu4         copies: eu=3 us=2
//!   preference list   eu1 eu2 eu3 us1 us2 │ us3 eu4       all owners come first, those of larger datacenters in front
//! ```
//! A layout's [copies](Placed::copies) are those of all its datacenters together.

use std::cmp::Reverse;

use super::{Placed, Ring};
use crate::membership::view::Layout;
use crate::ring::position::Partition;
use crate::ring::servers::{ServerIndex, ServersFault};

/// One datacenter of a layout.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Datacenter {
    /// The datacenter's name.
    pub name: String,
    /// The number of its servers.
    pub servers: usize,
    /// The copies of each key that it keeps.
    pub copies: usize,
}

impl Layout {
    /// The layout's datacenters, sorted by name. Empty if its servers are in none.
    #[must_use]
    pub fn datacenters(&self) -> Vec<Datacenter> {
        let datacenter = |name: &str| {
            let servers = self.servers.check_datacenter(name).unwrap_or_default();
            Datacenter { name: name.into(), servers, copies: self.copies_in(name).min(servers) }
        };
        self.servers.datacenters().into_iter().map(datacenter).collect()
    }

    /// The copies of each key in all datacenters together.
    #[must_use]
    pub fn all_copies(&self) -> usize {
        self.datacenters()
            .iter()
            .map(|datacenter| datacenter.copies)
            .reduce(usize::saturating_add)
            .unwrap_or(self.copies)
    }

    /// The most copies that a datacenter could keep: the number of servers in the largest one, or in the whole layout
    /// if it has no datacenters.
    #[must_use]
    pub fn copies_max(&self) -> usize {
        self.datacenters().iter().map(|datacenter| datacenter.servers).max().unwrap_or(self.servers.len())
    }

    /// Checks that each datacenter has a server for each of its copies.
    ///
    /// # Errors
    /// For the first datacenter that has too few servers.
    pub fn check_datacenters(&self) -> Result<(), ServersFault> {
        let too_small = self.datacenters().into_iter().find(|it| it.copies < self.copies_in(&it.name));
        too_small.map_or(Ok(()), |Datacenter { name, servers, .. }| {
            Err(ServersFault::Copies { copies: self.copies_in(&name), datacenter: name, servers })
        })
    }

    /// Caps each number of copies at the number of servers in its datacenter.
    pub(crate) fn capped(self) -> Self {
        let copies = self.copies.min(self.copies_max());
        let others = self.datacenters().into_iter().filter(|datacenter| datacenter.copies != copies);
        let own = others.map(|datacenter| (datacenter.name, datacenter.copies)).collect();
        let servers = self.servers.with_own_copies(own).expect("the copies of each datacenter are capped");
        Self { copies, servers }
    }

    fn copies_in(&self, datacenter: &str) -> usize {
        self.servers.own_copies().get(datacenter).copied().unwrap_or(self.copies)
    }
}

/// The position of the *substitute*: the datacenter that serves clients whose own is not among `datacenters`. It is the
/// first of those with the most copies.
#[must_use]
pub fn substitute(datacenters: &[Datacenter]) -> Option<usize> {
    (0..datacenters.len()).min_by_key(|&index| Reverse(datacenters[index].copies))
}

impl Placed {
    /// The layout's datacenters, sorted by name. Empty if its servers are in none.
    #[must_use]
    pub fn datacenters(&self) -> &[Datacenter] {
        &self.datacenters
    }

    /// The position in [`Placed::datacenters`] of the datacenter that serves the clients of `home`: `home` itself, or
    /// the substitute.
    #[must_use]
    pub fn serving(&self, home: Option<&str>) -> Option<usize> {
        let own = self.datacenters.iter().position(|datacenter| Some(datacenter.name.as_str()) == home);
        own.or_else(|| substitute(&self.datacenters))
    }

    /// The first `n` owners of a partition in one of [`Placed::datacenters`]. With `None` for the datacenter, the same
    /// as [`Placed::owners`].
    pub fn owners_in(
        &self,
        partition: Partition,
        datacenter: Option<usize>,
        n: usize,
    ) -> impl Iterator<Item = ServerIndex> {
        // `len` is how much of the preference list is searched. The owners of all datacenters come first in it, but a
        // datacenter's further servers may be anywhere after them.
        let len = match datacenter {
            None => n,
            Some(datacenter) if n <= self.datacenters[datacenter].copies => self.copies,
            Some(_) => usize::MAX,
        };
        let is_there =
            move |&server: &ServerIndex| datacenter.is_none_or(|it| self.table.datacenter_of(server) == it);
        let owners = self.table.first(partition, len).iter().copied().filter(is_there).take(n);
        owners.filter(|server| !self.lost.contains(server))
    }

    /// The servers that hold a partition's keys at `n` copies in each datacenter. `None` selects the layout's own
    /// numbers.
    pub fn holders(&self, partition: Partition, n: Option<usize>) -> impl Iterator<Item = ServerIndex> {
        self.parts()
            .flat_map(move |(datacenter, copies)| self.owners_in(partition, datacenter, n.unwrap_or(copies)))
    }

    /// Each datacenter's position, with its copies. A layout without datacenters yields one pair, with `None`.
    pub(crate) fn parts(&self) -> impl Iterator<Item = (Option<usize>, usize)> {
        let named = self.datacenters.iter().enumerate().map(|(index, it)| (Some(index), it.copies));
        let undivided = if self.datacenters.is_empty() { Some((None, self.copies)) } else { None };
        named.chain(undivided)
    }
}

impl Ring {
    /// The names of the datacenters of all layouts, in order. A datacenter's *number* is its position here.
    #[must_use]
    pub fn datacenters(&self) -> &[String] {
        &self.datacenters
    }

    /// Whether some layout has datacenters.
    #[must_use]
    pub fn has_datacenters(&self) -> bool {
        !self.datacenters.is_empty()
    }

    /// The number of the datacenter with this name.
    #[must_use]
    pub fn datacenter_named(&self, name: &str) -> Option<u8> {
        self.datacenters.iter().zip(0..).find(|(other, _)| *other == name).map(|(_, number)| number)
    }

    /// The number of a server's datacenter.
    #[must_use]
    pub fn datacenter_of(&self, server: ServerIndex) -> Option<u8> {
        self.datacenter_of.get(server.as_usize()).copied().flatten()
    }

    /// Whether two servers are in different datacenters.
    #[must_use]
    pub fn is_far(&self, one: ServerIndex, other: ServerIndex) -> bool {
        self.datacenter_of(one).zip(self.datacenter_of(other)).is_some_and(|(one, other)| one != other)
    }

    /// The servers of the new layout that hold a key if a request has asked for `n` copies in each datacenter.
    pub fn holders(&self, key: &[u8], n: usize) -> impl Iterator<Item = ServerIndex> + use<'_> {
        self.goal().holders(Partition::of_key(key), Some(n))
    }

    /// Like [`Ring::holders`], for a partition. `None` selects the layout's own numbers of copies.
    pub fn holders_in(&self, partition: Partition, n: Option<usize>) -> impl Iterator<Item = ServerIndex> {
        self.goal().holders(partition, n)
    }

    /// The owners of a partition in all layouts, followed by the holders of extra copies, up to `copies` in each
    /// datacenter.
    #[must_use]
    pub fn all_holders(&self, partition: Partition, copies: u16) -> Vec<ServerIndex> {
        let mut holders = self.all_owners(partition);
        for holder in self.layouts.iter().flat_map(|layout| layout.holders(partition, Some(copies.into()))) {
            if !holders.contains(&holder) {
                holders.push(holder);
            }
        }
        holders
    }
}
