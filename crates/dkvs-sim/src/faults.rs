//! All faults that a run may have. [`crate::nemesis`] draws them, starts them and ends them.

use std::time::Duration;

use crate::host::Host;
use crate::network_faults::Conditions;

/// A fault of any kind.
#[derive(Clone, Debug)]
pub enum Fault {
    /// The network loses or delays messages.
    Network(NetworkFault),
    /// A process ends or stalls.
    Process(ProcessFault),
    /// A disk misbehaves or is damaged.
    Disk(DiskFault),
    /// A wall clock is wrong.
    Clock(ClockFault),
    /// Requests and answers arrive after their senders have given up.
    Late(LateFault),
    /// Several faults hit the owners of one key together.
    Owners(OwnerFault),
}

/// A fault with its times.
#[derive(Clone, Debug)]
pub struct Strike {
    /// The start, counted from the start of the run.
    pub at: Duration,
    /// The duration.
    pub lasts: Duration,
    /// The fault.
    pub fault: Fault,
}

/// Faults between machines.
#[derive(Clone, Debug)]
pub enum NetworkFault {
    /// All links lose, duplicate, corrupt and reorder datagrams.
    Storm(Conditions),
    /// The same on all links of one machine.
    BadHost(Host, Conditions),
    /// Nothing passes from the first machine of a pair to the second.
    Cut(Vec<(Host, Host)>),
    /// As `Cut`, but the links come back and go again in this rhythm.
    Flapping(Vec<(Host, Host)>, Duration),
    /// Messages between the two machines wait, and all arrive at the end.
    Clog(Host, Host),
    /// All that this machine sends passes one queue, at so many bytes a second.
    Narrow(Host, u32),
}

/// Faults of processes.
#[derive(Clone, Debug)]
pub enum ProcessFault {
    /// These servers are killed. Their machines stay up.
    Kill(Vec<Host>),
    /// These servers' machines lose power.
    PowerCut(Vec<Host>),
    /// This server stops cleanly.
    Stop(Host),
    /// This machine stands still for a while.
    Pause(Host),
}

/// Faults of disks.
#[derive(Clone, Debug)]
pub enum DiskFault {
    /// All disks are copied, for a later `Restore`.
    Copy,
    /// The server is killed and its disk replaced by the last copy.
    Restore(Host),
    /// The server's disk gets a snapshot, for a later `RollBack`.
    Snapshot(Host),
    /// The server is killed and its disk returns to its snapshot. Unlike with a copy, nothing on the disk shows that.
    RollBack(Host),
    /// Bits flip in a stored record.
    Flip(Host),
    /// A copy of a register is damaged.
    SpoilRegister(Host, Spoil),
    /// A page of a large collection is damaged.
    SpoilPage(Host, Spoil),
    /// Commits take up to this long.
    Slow(Host, Duration),
    /// A read fails with the first probability, and succeeds when repeated. A commit fails with the second
    /// one, and then the store takes no more writes.
    Failing(Host, f64, f64),
    /// Every read fails on these servers, although no byte on their disks changes.
    Unreadable(Vec<Host>),
    /// Only this many bytes are free. At the end there is space again. If the store takes no more writes, the
    /// server is then restarted.
    Full(Host, u64),
}

/// The ways in which a copy is damaged.
#[derive(Clone, Copy, Debug)]
pub enum Spoil {
    /// Bits flip.
    Flipped,
    /// The engine cannot read the entry, nor tell its key, until it is written again. Scans that reach it fail.
    Unreadable,
    /// The engine has dropped the value with its block, and knows only the key.
    Lost,
}

/// Faults of wall clocks.
#[derive(Clone, Debug)]
pub enum ClockFault {
    /// The clock is wrong by this many milliseconds.
    Skew(Host, i64),
}

/// Faults that delay messages until their senders have given up.
#[derive(Clone, Copy, Debug)]
pub enum LateFault {
    /// For this time, messages from the first machine to the second wait, and arrive at the end.
    HeldUp(Host, Host, Duration),
    /// For this time, messages from the first machine to the second arrive at once, and a copy of each at the
    /// end.
    Echoed(Host, Host, Duration),
    /// Connections from the first machine to the second break. The first notices it after it has sent something,
    /// the second at the end, after that has arrived.
    Broken(Host, Host),
    /// As `HeldUp`, but it begins with the next datagram from the second machine to the first.
    HeldUpOnceSpokenTo(Host, Host, Duration),
    /// This server is killed and restarted at once.
    Restart(Host),
    /// This machine starts to use a new client, which has not talked to any server.
    NewClient(Host),
}

/// Faults of one key's owners. The first number is the key, and the next ones are places in its preference
/// list.
#[derive(Clone, Copy, Debug)]
pub enum OwnerFault {
    /// Nothing passes to or from this owner.
    Unreachable(usize, usize),
    /// The same, but the links come back and go again in this rhythm.
    ComesAndGoes(usize, usize, Duration),
    /// Nothing passes between these two owners.
    Estranged(usize, usize, usize),
    /// Nothing passes between this owner and a machine with clients.
    Shunned(usize, usize, Host),
    /// Bits flip in this owner's record of the key.
    Flip(usize, usize),
    /// This owner's commits take up to this long.
    Slow(usize, usize, Duration),
    /// The same, and some commits fail.
    Dying(usize, usize, Duration),
    /// This owner's machine loses power.
    PowerCut(usize, usize),
}
