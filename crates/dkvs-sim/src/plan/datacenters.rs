//! The datacenters of a run: where each machine is, and the scopes of requests.

use dkvs::Scope::{self, Each, Global, Local};
use dkvs_core::ring::servers::{OwnCopies, ServerEntry, ServerList, Zone};
use rand::RngExt;
use rand::rngs::StdRng;

use super::{COPIES, Plan, QuorumPlan};
use crate::history::Count;
use crate::host::Host;
use crate::seed::{self, pick};

pub(crate) const NAMES: [&str; 3] = ["eu", "us", "asia"];

/// The copies of each datacenter.
const LAYOUTS: [&[usize]; 7] = [&[3, 3], &[3, 3], &[3, 2], &[2, 3], &[2, 2], &[2, 2, 1], &[2, 2, 2]];

/// The scopes that the requests of one key choose from.
const SCOPES: [&[Scope]; 7] = [
    &[Local, Each, Global],
    &[Local, Each, Global],
    &[Local, Each],
    &[Local],
    &[Local],
    &[Each],
    &[Each, Global],
];

/// Where servers come and go, the history has this N in place of the owners, whose number changes.
const NOMINAL_N: usize = 100;

/// The datacenters of a run.
#[derive(Clone, Debug)]
pub struct DatacenterPlan {
    /// The copies of each one at first.
    pub copies: Vec<usize>,
    /// The datacenter of each server.
    pub of_servers: Vec<usize>,
    /// Whether clients are told their datacenter. Otherwise they take the nearest.
    pub is_told: bool,
    /// Whether the only faults are cuts between datacenters.
    pub has_only_cuts: bool,
    /// Whether the first members are in no datacenter. They are those of the first one.
    pub starts_unnamed: bool,
}

/// The part of a request that is about datacenters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScopePlan {
    /// Its scope.
    pub scope: Scope,
    /// Its own N for each datacenter.
    pub n: Option<usize>,
    /// Whether it takes the default R and W.
    pub has_defaults: bool,
    /// For a read from all owners: the R that asks for all in each datacenter.
    pub all: Option<usize>,
}

impl DatacenterPlan {
    pub(super) fn of(seed: u64, changes: bool) -> Self {
        let random = &mut seed::random(seed, "datacenters", 0);
        let copies = pick(&LAYOUTS, random).to_vec();
        let spare = if changes { 0.5 } else { 0.3 };
        let servers = copies.iter().enumerate().flat_map(|(datacenter, &copies)| {
            std::iter::repeat_n(datacenter, copies + usize::from(random.random_bool(spare)))
        });
        let of_servers = servers.collect();
        let (is_told, has_only_cuts) = (random.random_bool(0.8), !changes && random.random_bool(0.15));
        Self {
            of_servers,
            // Some runs have links so quick that no datacenter is nearer than another.
            is_told: is_told || has_only_cuts,
            has_only_cuts,
            starts_unnamed: changes && random.random_bool(0.3),
            copies,
        }
    }

    /// Clients are placed round robin, and the auditor comes last.
    #[must_use]
    pub fn of_host(&self, host: Host) -> usize {
        self.of_servers
            .get(host)
            .copied()
            .unwrap_or_else(|| (host - self.of_servers.len()) % self.copies.len())
    }

    pub(crate) fn zone(&self, server: Host) -> Option<Zone> {
        Zone::in_datacenter(NAMES[self.of_host(server)], None)
    }

    /// A list of the first servers, with the first copies of their datacenters.
    pub(crate) fn list(&self, entries: Vec<ServerEntry>) -> ServerList {
        let list = ServerList::new(entries).expect("distinct servers");
        let named = NAMES.iter().zip(&self.copies).filter(|(name, _)| list.check_datacenter(name).is_ok());
        let own: OwnCopies = named.map(|(name, &copies)| ((*name).into(), copies)).collect();
        list.with_own_copies(own).expect("each datacenter has its servers")
    }

    fn servers_in(&self, datacenter: usize) -> usize {
        self.of_servers.iter().filter(|&&other| other == datacenter).count()
    }

    /// The copies that requests see in each datacenter.
    fn copies_with(&self, n: Option<usize>) -> impl Iterator<Item = usize> {
        self.copies.iter().map(move |&copies| n.unwrap_or(copies))
    }
}

impl Plan {
    /// Fits the rest of the plan to its datacenters.
    pub(super) fn spread_over(&mut self, mut datacenters: DatacenterPlan) {
        let random = &mut seed::random(self.seed, "scopes", 0);
        if self.damage || self.loses_disks || self.has_disaster {
            // A local write must be on two disks.
            for datacenter in 0..datacenters.copies.len() {
                datacenters.copies[datacenter] =
                    datacenters.copies[datacenter].max(2).min(datacenters.servers_in(datacenter));
            }
            if datacenters.copies.contains(&1) {
                (self.damage, self.is_flushed_late) = (false, false);
                (self.loses_disks, self.swaps_disks, self.has_disaster, self.has_commands) =
                    (false, false, false, true);
            }
        }
        if let Some(scarcity) = &mut self.scarcity {
            // Each far server may keep a link open, and have a ping on its way at all times.
            scarcity.server.calls_max += datacenters.of_servers.len();
            scarcity.server.streams_max += datacenters.of_servers.len();
        }
        if self.members.is_some() {
            // With fewer owners, one corrupt copy stops a register, and one lost disk the membership.
            let may_be_alone = datacenters.copies[0] >= usize::from(COPIES);
            datacenters.starts_unnamed &= may_be_alone;
            let fewest = if may_be_alone { 1 } else { 2 };
            let first = if datacenters.starts_unnamed {
                1
            } else {
                random.random_range(fewest..=datacenters.copies.len())
            };
            self.members = u16::try_from((0..first).map(|it| datacenters.servers_in(it)).sum::<usize>()).ok();
        }
        for key in 0..self.keys.len() {
            self.keys[key].quorums = self.scoped_quorums(&datacenters, random);
        }
        self.datacenters = Some(datacenters);
    }

    fn scoped_quorums(&self, datacenters: &DatacenterPlan, random: &mut StdRng) -> Vec<QuorumPlan> {
        let is_static = self.members.is_none();
        let servers_min =
            (0..datacenters.copies.len()).map(|it| datacenters.servers_in(it)).min().unwrap_or(1);
        let own_n = (is_static && servers_min > 1 && random.random_bool(0.15))
            .then(|| random.random_range(2..=servers_min));
        let copies: Vec<_> = datacenters.copies_with(own_n).collect();
        let (all, fewest) = (copies.iter().sum(), copies.iter().copied().min().unwrap_or(1));
        let scopes = *pick(&SCOPES, random);
        let has_defaults = !is_static || random.random_bool(0.7);
        let quorum = |&scope| {
            let scope = if scope == Global && own_n.is_some() { Each } else { scope };
            let most = if scope == Global { all } else { fewest };
            let (r, w) =
                (random.random_range(1..=most), random.random_range(if self.damage { 2 } else { 1 }..=most));
            let n = if is_static { all } else { NOMINAL_N };
            QuorumPlan {
                n,
                r,
                w,
                sloppy: false,
                scoped: Some(ScopePlan { scope, n: own_n, has_defaults, all: None }),
            }
        };
        scopes.iter().map(quorum).collect()
    }

    /// The sets of owners in which a request with this R or W needs quorums, and how many owners it needs in all.
    /// `home` is `None` if the client's datacenter is not known.
    ///
    /// Where servers come and go, the numbers only say which scopes meet, and how many disks must not be lost.
    pub(crate) fn counts(
        &self,
        scoped: ScopePlan,
        number: usize,
        home: Option<usize>,
    ) -> (Vec<Count>, usize) {
        let Some(datacenters) = &self.datacenters else { return (Vec::new(), number) };
        let count = |(datacenter, n): (_, usize)| Count {
            datacenter,
            n,
            quorum: if scoped.has_defaults { n / 2 + 1 } else { number.min(n) },
        };
        let named = (0..).map(Some).zip(datacenters.copies_with(scoped.n));
        let all = count((None, datacenters.copies_with(scoped.n).sum()));
        let fewest = datacenters.copies_with(scoped.n).map(|n| count((None, n)).quorum).min().unwrap_or(1);
        let mut counts: Vec<_> = match scoped.scope {
            Local => named.filter(|(datacenter, _)| *datacenter == home).map(count).collect(),
            Each => named.map(count).collect(),
            Global | _ => vec![all],
        };
        if self.members.is_none() {
            let needed = counts.iter().map(|count| count.quorum).sum::<usize>().max(fewest);
            return (counts, needed);
        }
        counts.extend((scoped.scope == Each).then_some(all));
        let outlives_disaster = self.has_disaster && scoped.scope == Each;
        (counts, if outlives_disaster { NOMINAL_N / 2 } else { self.copies_min() })
    }

    /// The fewest copies that an operator gives a datacenter.
    pub(crate) fn copies_min(&self) -> usize {
        if self.loses_disks || self.has_disaster { 2 } else { 1 }
    }
}
