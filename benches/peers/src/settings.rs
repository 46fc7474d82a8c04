//! The settings that each peer may run with. They come from its own documents, and none gives up a sync.
//!
//! No one choice is best for all loads, so [`tuning`](crate::tuning) tries them. To give a peer another chance, add a
//! row.

use crate::load::{Client, Load, Mix, Op};
use crate::name::Name;

/// One way to run a system.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    /// Its name in the report. Empty if the system has no other candidate.
    pub(crate) label: &'static str,
    /// For the command line of the primary, or of each member of etcd.
    pub(crate) options: &'static [&'static str],
    pub(crate) connections: Connections,
    /// Whether it has a chance under a load.
    pub(crate) suits: fn(Load) -> bool,
}

/// The gRPC connections that the requests to etcd share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Connections {
    ToLeader(usize),
    ToEachMember,
}

/// Redis advises I/O threads only with cores to spare. It needs a second option to use them for reads.
const REDIS: &[Candidate] = &[
    Candidate::new("1 thread", &[]),
    Candidate::new("2 I/O threads", &["--io-threads", "2", "--io-threads-do-reads", "yes"]),
];

const VALKEY: &[Candidate] =
    &[Candidate::new("1 thread", &[]), Candidate::new("2 I/O threads", &["--io-threads", "2"])];

/// A worker waits for the sync of its write, so only the writes of different workers share one. The kernel gives each
/// connection to some worker, and with the maximum of 256 few have to share theirs. Reads only lose by more threads.
const KVROCKS: &[Candidate] = &[
    Candidate::new("2 workers", &["--workers", "2"]).only_if(|load| !has_writes(load)),
    Candidate::new("8 workers", &["--workers", "8"]),
    Candidate::new("64 workers", &["--workers", "64"]),
    Candidate::new("64 workers, pipelined", &["--workers", "64", "--rocksdb.enable_pipelined_write", "yes"])
        .only_if(has_writes),
    Candidate::new("256 workers", &["--workers", "256"]).only_if(has_writes),
];

/// etcd always syncs its WAL, for as many puts as are waiting. The batches here are those of its B-tree, which it
/// otherwise commits every 100 ms.
const ETCD: &[Candidate] = &[
    Candidate::new("1 connection", &[]),
    Candidate::new("16 connections", &[]).with(Connections::ToLeader(16)).only_if(shares_connections),
    Candidate::new("all members", &[]).with(Connections::ToEachMember).only_if(shares_connections),
    Candidate::new("batches of 1 s", &["--backend-batch-interval", "1s", "--backend-batch-limit", "100000"])
        .only_if(has_writes),
];

impl Candidate {
    pub(crate) const DEFAULT: Self = Self::new("", &[]);

    pub(crate) fn all_of(system: Name) -> &'static [Self] {
        match system {
            Name::Redis => REDIS,
            Name::Valkey => VALKEY,
            Name::Kvrocks => KVROCKS,
            Name::Etcd => ETCD,
            // Garage's default engine, LMDB, is its fastest.
            Name::Dkvs | Name::Baseline | Name::Garage | Name::Echo => &[Self::DEFAULT],
        }
    }

    pub(crate) fn value_of(self, option: &str) -> Option<&'static str> {
        self.options.iter().copied().skip_while(|word| *word != option).nth(1)
    }

    const fn new(label: &'static str, options: &'static [&'static str]) -> Self {
        Self { label, options, connections: Connections::ToLeader(1), suits: |_| true }
    }

    const fn with(self, connections: Connections) -> Self {
        Self { connections, ..self }
    }

    pub(crate) const fn only_if(self, suits: fn(Load) -> bool) -> Self {
        Self { suits, ..self }
    }
}

fn has_writes(load: Load) -> bool {
    load.op == Op::Put || matches!(load.client, Client::Shared(keys) if keys.mix == Mix::Zipfian)
}

/// Watchers and the contenders for a lock always have a connection each.
fn shares_connections(load: Load) -> bool {
    !matches!(load.client, Client::Watch { .. } | Client::Lock { .. })
}
