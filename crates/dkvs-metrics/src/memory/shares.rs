//! Divides the memory of a process among its caches and budgets, so that all of them fit together.
//!
//! [`Share::mib`] gives each share at a few sizes of memory, and is interpolated linearly between them. Fixed fractions
//! would not do: a small server needs most of its memory for single requests, and a large one for its caches.
//! docs/reference/sizing.md lists the shares that users set or meet.

const MIB: u64 = 1 << 20;

/// The sizes for which [`Share::mib`] has a column. The last is what the kernel leaves of 24 GiB.
const SIZES_MIB: [u64; 5] = [512, 1 << 10, 4 << 10, 16 << 10, 23 << 10];

/// How many long steps of the Redis front end run at a time, at each size in `SIZES_MIB`.
const LONG_STEPS: [u64; 5] = [1, 1, 2, 2, 4];

/// The least memory for two concurrent long steps. It is below 4 GiB, so that a machine of 4 GiB runs two, although its
/// kernel takes some.
const TWO_STEPS_BYTES_MIN: u64 = 3_584 * MIB;

/// A server or front end with less memory gets the shares of one with this much.
const BYTES_MIN: u64 = 64 * MIB;

/// The memory that is planned for each Redis connection. A busy one may hold 100 kB of short requests, which no share
/// covers, but few are that busy at the same time.
const BYTES_PER_CONNECTION: u64 = 256 << 10;

/// A server's memory, as a multiple of the longest siblings of a key. Each budget admits one record of any length, and
/// a record passes through several.
const BYTES_PER_SIBLINGS_BYTE: u64 = 32;

/// A cache or budget that gets a share of the memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// The record cache.
    Records,
    /// The filters and indexes of tables.
    Indexes,
    /// Three segments of the WAL, in memtables.
    Unflushed,
    /// Writes that wait for a commit.
    Uncommitted,
    /// Copies of writes that are still being replicated after the client got its answer.
    Copies,
    /// Long requests and answers of servers and native clients.
    Streams,
    /// The values of coordinated gets.
    Gets,
    /// The pages of proposals that wait while this server copies missing pages from other owners.
    Backlog,
    /// Watched keys.
    Watches,
    /// The keys in the cycles of tombstone GC, both those that this server leads and those of its peers.
    TombstoneGc,
    /// The pages of short commands on large collections.
    ShortCommands,
    /// The pages of long commands on large collections.
    LongCommands,
    /// The Redis front end's cache of pages.
    PageCache,
    /// The read caches of all threads of both front ends.
    ReadCaches,
    /// Long Redis requests. Half is their budget, and half is for the one request that may overdraw it.
    Requests,
    /// Redis replies that wait for clients.
    Replies,
    /// HTTP values. Half is for requests, and half for events.
    HttpValues,
    /// The pages of the one transaction or long reply that may keep many.
    LargeReader,
    /// The pages of all other transactions and long replies.
    Readers,
    /// The heaps of all scripts that are not long steps.
    Scripts,
    /// Subscriptions, and the queues of blocked clients.
    Waiters,
    /// Client-side caching. Half is for the tracked keys, and half for invalidations that wait for clients.
    Tracking,
    /// Published messages that wait for another server.
    Messages,
    /// The pages and keys of a long step.
    StepPages,
    /// The heap of a long step's script.
    StepScript,
    /// A long step's longest reply, source or result. No other reply is longer either.
    StepValue,
}

/// The unit to which a share applies: each one gets the whole share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holder {
    Server,
    FrontEnds,
    LongStep,
}

/// The memory of a process, and the number of servers and sets of front ends that divide it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    /// The bytes that the process may use.
    pub bytes: u64,
    /// The number of its servers.
    pub servers: u64,
    /// The number of its sets of front ends: one, or one for each datacenter of a local cluster.
    pub sites: u64,
}

impl Share {
    /// The share's holder, and its size in MiB at each of [`SIZES_MIB`].
    fn mib(self) -> (Holder, [u64; 5]) {
        use Holder::{FrontEnds, LongStep, Server};
        match self {
            Self::Records => (Server, [32, 256, 1_024, 4_096, 5_888]),
            Self::Indexes => (Server, [12, 32, 256, 1_024, 1_472]),
            Self::Unflushed => (Server, [24, 48, 48, 48, 48]),
            Self::Uncommitted => (Server, [12, 16, 64, 256, 256]),
            Self::Copies => (Server, [4, 8, 64, 256, 256]),
            Self::Streams => (Server, [48, 48, 136, 544, 1_088]),
            Self::Gets => (Server, [4, 8, 32, 64, 64]),
            Self::Backlog => (Server, [4, 4, 32, 128, 256]),
            Self::Watches => (Server, [4, 8, 32, 128, 128]),
            Self::TombstoneGc => (Server, [16, 24, 128, 400, 800]),
            Self::ShortCommands => (Server, [20, 20, 64, 128, 128]),
            Self::LongCommands => (Server, [16, 16, 96, 512, 512]),
            Self::PageCache => (FrontEnds, [8, 32, 128, 512, 736]),
            Self::ReadCaches => (FrontEnds, [4, 16, 64, 128, 184]),
            Self::Requests => (FrontEnds, [32, 64, 320, 1_024, 1_024]),
            Self::Replies => (FrontEnds, [16, 32, 128, 256, 512]),
            Self::HttpValues => (FrontEnds, [16, 32, 64, 128, 128]),
            Self::LargeReader => (FrontEnds, [16, 24, 96, 256, 256]),
            Self::Readers => (FrontEnds, [8, 16, 64, 128, 256]),
            Self::Scripts => (FrontEnds, [24, 32, 192, 768, 1_024]),
            Self::Waiters => (FrontEnds, [8, 16, 64, 192, 512]),
            Self::Tracking => (FrontEnds, [6, 16, 64, 256, 256]),
            Self::Messages => (FrontEnds, [4, 8, 32, 64, 64]),
            Self::StepPages => (LongStep, [40, 48, 96, 500, 500]),
            Self::StepScript => (LongStep, [64, 96, 160, 1_024, 1_024]),
            Self::StepValue => (LongStep, [16, 32, 96, 256, 256]),
        }
    }

    /// Whether the share is a cache. Only caches keep growing beyond the last size.
    fn is_cache(self) -> bool {
        matches!(self, Self::Records | Self::Indexes | Self::PageCache | Self::ReadCaches)
    }
}

impl Memory {
    /// The least memory with which each budget has its full size.
    pub const AMPLE: Self = Self { bytes: SIZES_MIB[4] * MIB, servers: 1, sites: 1 };

    /// The size of a share in bytes, for each server, set of front ends or long step that holds it.
    #[must_use]
    pub fn share(self, share: Share) -> usize {
        let (holder, row) = share.mib();
        let bytes = self.bytes_of(holder);
        let bytes = if share.is_cache() { bytes } else { bytes.min(Self::AMPLE.bytes) };
        usize::try_from(interpolate(row.map(|mib| mib * MIB), bytes)).unwrap_or(usize::MAX)
    }

    /// How many long steps a front end runs at a time.
    #[must_use]
    pub fn long_steps(self) -> usize {
        let bytes = self.bytes_of(Holder::LongStep).min(Self::AMPLE.bytes);
        let count_min = if bytes >= TWO_STEPS_BYTES_MIN { 2 } else { 1 };
        usize::try_from(interpolate(LONG_STEPS, bytes)).unwrap_or(1).max(count_min)
    }

    /// How many connections a Redis front end has memory for.
    #[must_use]
    pub fn connections(self) -> usize {
        usize::try_from(self.bytes_of(Holder::FrontEnds) / BYTES_PER_CONNECTION).unwrap_or(usize::MAX)
    }

    /// How many bytes of values a server has memory for in the siblings of one key.
    #[must_use]
    pub fn siblings_len(self) -> usize {
        usize::try_from(self.bytes_of(Holder::Server) / BYTES_PER_SIBLINGS_BYTE).unwrap_or(usize::MAX)
    }

    fn bytes_of(self, holder: Holder) -> u64 {
        let count = match holder {
            Holder::Server => self.servers,
            Holder::FrontEnds | Holder::LongStep => self.sites,
        };
        (self.bytes / count.max(1)).max(BYTES_MIN)
    }
}

/// The value of a row at `bytes`. Outside of [`SIZES_MIB`] it is in proportion to the nearest column.
fn interpolate(row: [u64; 5], bytes: u64) -> u64 {
    let sizes = SIZES_MIB.map(|mib| mib * MIB);
    let part = |whole: u64, above: u64, of: u64| {
        u64::try_from(u128::from(whole) * u128::from(above) / u128::from(of)).unwrap_or(u64::MAX)
    };
    let next = sizes.partition_point(|size| *size <= bytes);
    let Some(last) = next.checked_sub(1) else { return part(row[0], bytes, sizes[0]) };
    if next == sizes.len() {
        return part(row[last], bytes, sizes[last]);
    }
    row[last] + part(row[next] - row[last], bytes - sizes[last], sizes[next] - sizes[last])
}

#[cfg(test)]
mod tests {
    use super::Share::*;
    use super::*;

    #[rustfmt::skip]
    const ALL: [Share; StepValue as usize + 1] = [
        Records, Indexes, Unflushed, Uncommitted, Copies, Streams, Gets, Backlog, Watches, TombstoneGc, ShortCommands,
        LongCommands, PageCache, ReadCaches, Requests, Replies, HttpValues, LargeReader, Readers, Scripts, Waiters,
        Tracking, Messages, StepPages, StepScript, StepValue,
    ];

    fn alone(mib: u64) -> Memory {
        Memory { bytes: mib * MIB, servers: 1, sites: 1 }
    }

    fn total(memory: Memory) -> u64 {
        let holders = |share: Share| match share.mib().0 {
            Holder::Server => memory.servers,
            Holder::FrontEnds => memory.sites,
            Holder::LongStep => memory.sites * memory.long_steps() as u64,
        };
        ALL.into_iter().map(|share| holders(share) * memory.share(share) as u64).sum()
    }

    #[test]
    fn all_shares_together_leave_memory_for_the_program() {
        for (servers, sites) in [(1, 1), (2, 1), (3, 1), (4, 1), (6, 1), (6, 2), (16, 1), (64, 1)] {
            for mib in (128 * servers..=128 << 10).step_by(64) {
                let memory = Memory { bytes: mib * MIB, servers, sites };
                let left = mib.saturating_sub(total(memory) / MIB);
                assert!(left >= (mib / 10).min(56), "{memory:?} leaves {left} MiB");
            }
        }
    }

    #[test]
    fn no_share_shrinks_with_more_memory_and_only_caches_grow_without_end() {
        for share in ALL {
            let sizes = Vec::from_iter((0..400).map(|step| alone(64 * step).share(share)));
            assert!(sizes.is_sorted() && sizes[0] > 0, "{share:?}");
            assert_eq!(alone(1 << 20).share(share) > Memory::AMPLE.share(share), share.is_cache());
        }
        assert_eq!(alone(768).share(Records) as u64, 144 * MIB);
        assert_eq!(alone(64 << 10).share(Records) as u64, (16 << 10) * MIB);
    }

    #[test]
    fn a_machine_of_4_gib_runs_two_long_steps() {
        assert_eq!([512, 1_024, 3_850, 23 << 10].map(|mib| alone(mib).long_steps()), [1, 1, 2, 4]);
    }

    #[test]
    fn the_servers_of_a_process_divide_its_memory_and_share_its_front_ends() {
        let four = Memory { servers: 4, ..alone(4 << 10) };
        assert_eq!(four.share(TombstoneGc), alone(1 << 10).share(TombstoneGc));
        assert_eq!(four.share(Replies), alone(4 << 10).share(Replies));
    }
}
