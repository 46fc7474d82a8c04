//! Faults that take votes from disks, and the registers that they excuse.
//!
//! A register may go back in three cases, and in no other:
//!
//! - A majority of its owners lose their disks at once.
//! - An owner's disk is put back, and the copy lacks only votes of which no other disk has heard. A snapshot needs
//!   only a majority's confirmation, so for that it is enough that one other disk has not heard of them.
//! - The operator recovers registers, and one of its owners then votes with an old or damaged copy.
//!
//! It stands still, but never goes back, while a majority of its owners do not vote or have damaged copies.

use dkvs_proto::page::PageId;

use crate::disk::Copy;
use crate::faults::Spoil;
use crate::history::Micros;
use crate::history::registers::{Copies, Held, Name};
use crate::host::Host;
use crate::shared::{ServerParts, Shared};
use crate::trace::now;

/// Damages a server's copy of some register, unless another server has a damaged one. Returns the register.
pub(crate) fn spoil(shared: &Shared, server: Host, how: Spoil) -> Option<Name> {
    let mut others = shared.servers.iter().enumerate().filter(|(other, _)| *other != server);
    if others.any(|(_, parts)| parts.disk.registers().values().any(|held| *held == Held::Damaged)) {
        return None;
    }
    shared.servers[server].disk.spoil_register(how)
}

/// Damages a page of a server that two others hold intact.
pub(crate) fn spoil_page(shared: &Shared, server: Host, how: Spoil) -> Option<PageId> {
    let live: Vec<_> = shared.members().map(|(_, parts)| parts.disk.live_pages()).collect();
    let disk = &shared.servers[server].disk;
    let common = disk
        .live_pages()
        .into_iter()
        .filter(|key| live.iter().filter(|pages| pages.contains(key)).count() >= 3);
    disk.spoil_page(&Vec::from_iter(common), how)
}

/// Puts an older copy on the disk of a stopped server.
pub(crate) fn restore(shared: &Shared, server: Host, copy: &Copy, at: Micros) {
    let parts = &shared.servers[server];
    let before = parts.disk.votes();
    parts.disk.restore(copy);
    let after = parts.disk.votes();
    if after < before {
        *parts.votes_put_back() = Some(after);
    }
    // The copy may also lack what this server had heard of an earlier such disk.
    for (behind, parts) in shared.servers.iter().enumerate() {
        let Some(votes) = *parts.votes_put_back() else { continue };
        let mut others = shared.servers.iter().enumerate().filter(|(other, _)| *other != behind);
        let has_heard = |(_, other): (_, &ServerParts)| other.disk.has_heard_of(*parts.disk_id()) > votes;
        let is_exposed = if copy.is_evident() { others.any(has_heard) } else { others.all(has_heard) };
        if !is_exposed {
            excuse(shared, at, |copies| count(copies, &[behind]) > 0);
        }
    }
}

/// Notes that these servers lose their disks for good.
pub(crate) fn note_lost_disks(shared: &Shared, lost: &[Host]) {
    excuse(shared, now(), |copies| is_half(copies, count(copies, lost)));
}

/// Notes the registers without a majority of sound voters. Returns whether there are any.
pub(super) fn note_stuck(shared: &Shared, silent: &[Host]) -> bool {
    let mut registers = shared.register_census().registers;
    registers.retain(|_, copies| is_half(copies, unsound(copies, silent)));
    shared.recorder.with(|history| history.registers.stuck.extend(registers.keys().cloned()));
    !registers.is_empty()
}

/// Notes that all servers are told to vote with what they hold.
pub(super) fn note_recovery(shared: &Shared, silent: &[Host]) {
    excuse(shared, now(), |copies| unsound(copies, silent) > 0);
}

fn excuse(shared: &Shared, at: Micros, is_hit: impl Fn(&Copies) -> bool) {
    for (name, _) in shared.register_census().registers.into_iter().filter(|(_, copies)| is_hit(copies)) {
        shared.trace.note(at, format_args!("register {name:?} may go back"));
        shared.recorder.with(|history| _ = history.registers.lost.entry(name).or_insert(at));
    }
}

/// Counts the owners among these servers.
fn count(copies: &Copies, servers: &[Host]) -> usize {
    copies.owners.iter().filter(|owner| servers.contains(&owner.as_usize())).count()
}

/// Counts the owners that do not vote, or have a damaged copy.
fn unsound(copies: &Copies, silent: &[Host]) -> usize {
    let damaged = copies.held.iter().filter(|(_, held)| **held == Held::Damaged);
    count(
        copies,
        &damaged.map(|(server, _)| server.as_usize()).chain(silent.iter().copied()).collect::<Vec<_>>(),
    )
}

fn is_half(copies: &Copies, owners: usize) -> bool {
    2 * owners >= copies.owners.len()
}
