//! Scopes: in which datacenters a request must reach its R or W.
//!
//! ```text
//!                 eu: A B C      us: D E F         a client in eu, default quorums
//!   local         two of these
//!   each          two of these   and two of these
//!   global        └──────── four of all ───────┘
//! ```
//! Each of these conditions, such as "two of A, B and C", is a [`Count`]. During a membership change a request must
//! meet the counts of both layouts. A layout that lacks the client's datacenter uses its
//! [substitute](crate::ring::datacenters::substitute) instead. So while a datacenter is added or removed, its clients
//! need quorums in two datacenters, and never switch to one that lacks their own writes.
//!
//! All owners get every write. Owners outside the scope get it after the answer, and do not count towards W.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::quorum::{Quorum, QuorumError};
use crate::ring::position::Partition;
use crate::ring::servers::ServerIndex;
use crate::ring::{Placed, Ring};

/// The datacenters in which a request needs a quorum. Without datacenters, all scopes are the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Scope {
    /// A quorum in the client's datacenter.
    #[default]
    Local,
    /// A quorum in every datacenter.
    Each,
    /// One quorum among all owners, wherever they are.
    Global,
}

/// A text that names no [`Scope`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the scope must be local, each or global")]
#[non_exhaustive]
pub struct ScopeError;

/// A request's scope, and the datacenter of its client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scoped {
    /// The scope.
    pub scope: Scope,
    /// The [number](Ring::datacenters) of the client's datacenter, its *home*; `None` if the ring does not have it.
    pub home: Option<u8>,
}

/// N, R and W of a request. `None` selects the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Numbers {
    /// The copies in each datacenter.
    pub n: Option<usize>,
    /// The owners that a read waits for.
    pub r: Option<usize>,
    /// The owners that a write waits for.
    pub w: Option<usize>,
}

/// One condition of a request: a set of owners in one layout, of which R or W must answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Count {
    /// The position in [`Ring::layouts`].
    pub layout: usize,
    /// The position in [`Placed::datacenters`]; `None` for all owners.
    pub datacenter: Option<usize>,
    /// N, R and W among these owners.
    pub quorum: Quorum,
}

/// All conditions that a request must meet, on one ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quorums {
    counts: SmallVec<[Count; 2]>,
    /// The request's N if that exceeds the copies of some layout or datacenter; otherwise 0.
    extra: u16,
}

impl Scope {
    /// All scopes.
    pub const ALL: [Self; 3] = [Self::Local, Self::Each, Self::Global];

    /// The scope's name in settings, arguments and JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Each => "each",
            Self::Global => "global",
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Scope {
    type Err = ScopeError;

    fn from_str(text: &str) -> Result<Self, ScopeError> {
        Self::ALL.into_iter().find(|scope| scope.name().eq_ignore_ascii_case(text)).ok_or(ScopeError)
    }
}

impl Scoped {
    /// The name of the client's datacenter.
    #[must_use]
    pub fn home_in(self, ring: &Ring) -> Option<&str> {
        ring.datacenters().get(usize::from(self.home?)).map(String::as_str)
    }

    /// Translates the number of the client's datacenter from the ring `from` to the ring `to`.
    #[must_use]
    pub fn moved(self, from: &Ring, to: &Ring) -> Self {
        Self { home: self.home_in(from).and_then(|name| to.datacenter_named(name)), ..self }
    }
}

impl Count {
    /// The owners of a partition that this count covers, in order of preference.
    pub fn owners(self, ring: &Ring, partition: Partition) -> impl Iterator<Item = ServerIndex> {
        ring.layouts()[self.layout].owners_in(partition, self.datacenter, self.quorum.n())
    }
}

impl Quorums {
    /// The quorums of a request in a scope. A number that is too large for some of its counts is capped there.
    ///
    /// The cluster's `defaults` apply to each count that has the same N. In other counts, and in the scope `global`, R
    /// and W default to majorities. During a membership change the defaults are at least majorities.
    ///
    /// # Errors
    /// When the numbers fit no count.
    pub fn of(
        ring: &Ring,
        scoped: Scoped,
        asked: Numbers,
        defaults: Option<Quorum>,
    ) -> Result<Self, QuorumError> {
        let is_global = scoped.scope == Scope::Global && ring.has_datacenters();
        if is_global && asked.n.is_some() {
            return Err(QuorumError::GlobalCopies);
        }
        let groups = || groups_in_scope(ring, scoped);
        let servers = groups().map(|group| group.servers).max().unwrap_or(0);
        let n = asked.n.unwrap_or_else(|| groups().map(|group| group.copies).max().unwrap_or(0));
        if n > servers && ring.has_datacenters() {
            return Err(QuorumError::MoreThanDatacenter { n, servers });
        }
        Quorum::with_defaults(servers, Some(n), asked.r, asked.w)?;
        let count = |QuorumGroup { layout, datacenter, servers, copies }| {
            let n = asked.n.map_or(copies, |n| n.min(servers));
            let defaults = defaults.filter(|defaults| defaults.n() == n && !is_global);
            let number = |asked: Option<usize>, of: fn(Quorum) -> usize| match (asked, defaults.map(of)) {
                (Some(asked), _) => asked.min(n),
                (None, Some(default)) if !ring.is_changing() => default,
                (None, default) => default.unwrap_or(0).max(n / 2 + 1),
            };
            let quorum = Quorum::new(n, number(asked.r, Quorum::r), number(asked.w, Quorum::w))?;
            Ok(Count { layout, datacenter, quorum })
        };
        let is_extra =
            |&n: &usize| ring.layouts().iter().flat_map(Placed::parts).any(|(_, copies)| n > copies);
        let extra = asked.n.filter(is_extra).map_or(0, |n| u16::try_from(n).unwrap_or(u16::MAX));
        Ok(Self { counts: groups().map(count).collect::<Result<_, _>>()?, extra })
    }

    /// The conditions, all of which must be met. Those of the old layout come first.
    #[must_use]
    pub fn counts(&self) -> &[Count] {
        &self.counts
    }

    /// The request's N if that asks for extra copies; otherwise 0.
    #[must_use]
    pub fn extra(&self) -> u16 {
        self.extra
    }

    /// The sum of R or W, as `number` selects, over the counts of the old layout.
    #[must_use]
    pub fn total(&self, number: fn(Quorum) -> usize) -> usize {
        self.counts.iter().filter(|count| count.layout == 0).map(|count| number(count.quorum)).sum()
    }
}

/// The servers among which one count needs its quorum.
struct QuorumGroup {
    layout: usize,
    datacenter: Option<usize>,
    servers: usize,
    copies: usize,
}

fn groups_in_scope(ring: &Ring, scoped: Scoped) -> impl Iterator<Item = QuorumGroup> {
    ring.layouts().iter().enumerate().flat_map(move |(layout, placed)| {
        let datacenters = match scoped.scope {
            Scope::Local => placed.serving(scoped.home_in(ring)).map_or(0..0, |serving| serving..serving + 1),
            Scope::Each => 0..placed.datacenters().len(),
            Scope::Global => 0..0,
        };
        let all =
            QuorumGroup { layout, datacenter: None, servers: placed.servers(), copies: placed.copies() };
        let one = move |index: usize| {
            let datacenter = &placed.datacenters()[index];
            QuorumGroup {
                layout,
                datacenter: Some(index),
                servers: datacenter.servers,
                copies: datacenter.copies,
            }
        };
        let undivided = if datacenters.is_empty() { Some(all) } else { None };
        undivided.into_iter().chain(datacenters.map(one))
    })
}
