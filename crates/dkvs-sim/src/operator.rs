//! Adds and removes servers while clients are at work, as an operator would.
//!
//! The commands come at random times, also while an earlier change is under way. A server that has left gets an empty
//! disk, and may come back as a new one.
//!
//! Now and then a member loses its disk for good. It starts with an empty one under its old name, and the operator has
//! the others replace it, as with `dkvs-client cluster replace --lost X X`. The next disk is lost only after that,
//! since some writes are on two disks only.
//!
//! In most of those runs [`crate::swaps`] loses the disks instead, and the operator only follows what the status shows.
//!
//! In some runs, half of the members or more lose their disks at once. The operator has the others go on alone, as with
//! `dkvs-client cluster recover`, and then adds servers again.
//!
//! With datacenters, the commands also name, add and remove those, and change their copies. A disaster destroys one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkvs::cluster::{ChangeError, MemberState};
use dkvs::{Client, Error, datacenters};
use dkvs_core::membership::view::{DiskId, Layout, View};
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::{OwnCopies, ServerEntry, ServerList, ServerName, ServersError};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use crate::client::Recorded;
use crate::host::Host;
use crate::plan::{COPIES, DATACENTERS, DatacenterPlan, NODES};
use crate::registers::losses;
use crate::seed::{self, pick};
use crate::shared::Shared;
use crate::trace::now;

/// Commands during the faults, if all succeed at once.
const COMMANDS: u32 = 6;

/// Part of the commands that give up a change under way.
const ABORTS: f64 = 0.15;

/// Part of the replacements that keep all other members as they are.
const ONLY_REPLACED: f64 = 0.7;

/// Part of the looks at a swapped disk after which the operator gives the command to replace it.
const REPLACED_BY_HAND: f64 = 0.4;

/// The chance that a command leaves a datacenter out.
const WITHOUT_DATACENTER: f64 = 0.25;

/// With few servers, most layouts that are drawn are too small, or the present one.
const DRAWS_MAX: usize = 64;

/// The most members when most of them are lost: half of them are left then, or fewer.
const DISASTER_MEMBERS_MAX: usize = 2 * (COPIES as usize - 1);

/// Pause between commands when the faults have ended, and between two looks at the end.
const PAUSE: Duration = Duration::from_millis(500);

/// The latest news that the operator has.
#[derive(Default)]
struct News {
    /// The newest epoch of which a server has told.
    epoch: u64,
    /// The epoch after which a command may still begin a change, because nobody knows its outcome.
    unknown: Option<u64>,
    /// Servers that may have been members.
    used: BTreeSet<Host>,
    /// The members that have to be replaced, and their lost disks.
    lost: BTreeMap<Host, DiskId>,
    /// Whether the disaster of this run has struck.
    had_disaster: bool,
    /// The epoch in which the last lost disk was seen to be replaced.
    replaced_in: u64,
}

impl News {
    /// Has members lose their disks, unless others have to be replaced first. The servers know their disks from epoch 1
    /// on. Returns whether some are lost.
    fn lose_disks(&mut self, shared: &Shared, view: &View, random: &mut StdRng) -> bool {
        let disk = |server| Some((server, *view.disks.get(name_of(shared, server))?));
        let mut members: Vec<_> = (0..shared.servers.len()).filter_map(disk).collect();
        if !self.lost.is_empty() || members.is_empty() {
            return false;
        }
        if let (true, Some(plan)) = (shared.plan.has_disaster, &shared.plan.datacenters) {
            if self.had_disaster || view.old.datacenters().len() < 2 {
                return false;
            }
            self.had_disaster = true;
            let destroyed = plan.of_host(pick(&members, random).0);
            members.retain(|(server, _)| plan.of_host(*server) == destroyed);
        } else if shared.plan.has_disaster {
            // One copy of each key is left.
            if self.had_disaster || members.len() > DISASTER_MEMBERS_MAX {
                return false;
            }
            self.had_disaster = true;
            let lost = usize::from(COPIES) - 1;
            while members.len() > lost {
                members.swap_remove(random.random_range(0..members.len()));
            }
        } else {
            members = vec![*pick(&members, random)];
        }
        losses::note_lost_disks(shared, &members.iter().map(|(server, _)| *server).collect::<Vec<_>>());
        shared.is_disk_lost.store(true, Ordering::Relaxed);
        members
            .iter()
            .for_each(|(server, _)| shared.servers[*server].must_lose.store(true, Ordering::Relaxed));
        self.lost.extend(members);
        true
    }

    /// Notes the outcome of a command that was made for `epoch`.
    fn heard(&mut self, epoch: u64, changed: &Result<u64, Error>) {
        match changed {
            Ok(next) => self.epoch = self.epoch.max(*next),
            // A delayed copy may succeed even after a refusal. Servers take a command for epoch 0 in epoch 1 too.
            Err(_) => self.unknown = Some(epoch.max(1)),
        }
    }

    /// Notes when lost disks are replaced, and there are enough members again. No change may be under way.
    fn note_replaced(&mut self, shared: &Shared, view: &View) {
        let is_lost = |server: &Host, disk: &mut _| view.disks.get(name_of(shared, *server)) == Some(disk);
        self.lost.retain(is_lost);
        let is_whole =
            self.lost.is_empty() && view.old.servers.len() >= usize::from(shared.plan.members_min());
        if is_whole && shared.is_disk_lost.swap(false, Ordering::Relaxed) {
            self.replaced_in = view.epoch;
            shared.trace.note(now(), format_args!("the lost disks are replaced"));
            shared.recorder.with(|history| history.repaired.push(now()));
        }
    }
}

/// Whether `server` is the only one of the first `servers.txt` that is still a member. If it starts on an empty disk
/// with that file, it takes the members for another cluster.
fn is_first_list_outdated(shared: &Shared, view: &View, server: &ServerName) -> bool {
    let first = shared.first.servers().iter().map(|entry| &entry.name);
    first.filter(|name| view.lists(name)).eq([server])
}

/// Changes the servers until the run ends, and waits for the end of the last change.
pub(crate) async fn run(shared: Arc<Shared>, host: Host) -> turmoil::Result {
    let operator = Recorded::start(shared.clone(), host, 1).await?;
    let client = operator.client();
    let mut random = seed::random(shared.plan.seed, "operator", 0);
    let mut loss_random = seed::random(shared.plan.seed, "operator and lost disks", 0);
    let first = shared.members().map(|(server, _)| server.as_usize()).collect();
    let mut news = News { used: first, ..News::default() };
    loop {
        let is_disk_lost = shared.is_disk_lost.load(Ordering::Relaxed);
        let waits_for_disaster = shared.plan.has_disaster && !news.had_disaster;
        let is_urgent = shared.is_healed() || is_disk_lost || waits_for_disaster;
        let pause = if is_urgent { PAUSE } else { shared.plan.chaos / COMMANDS };
        sleep(pause.mul_f64(random.random_range(0.1..2.0))).await;
        let status = match client.cluster().await {
            Ok(status) => status,
            Err(error) => {
                shared.trace.note(now(), format_args!("the operator hears no status: {error}"));
                continue;
            }
        };
        let view = status.view;
        if view.epoch < news.epoch {
            continue;
        }
        news.epoch = view.epoch;
        let is_known = news.unknown.is_none_or(|epoch| epoch < view.epoch);
        if view.new.is_none() {
            *shared.known.lock().expect("nobody panics with the lock") = Arc::new(Ring::of(&view)?);
            if is_known {
                news.used.retain(|&server| {
                    let is_member = view.lists(name_of(&shared, server));
                    if !is_member {
                        shared.servers[server].must_empty.store(true, Ordering::Relaxed);
                    }
                    is_member
                });
            }
            if !shared.plan.swaps_disks {
                news.note_replaced(&shared, &view);
            }
        }
        let is_chaos = shared.is_chaos(Duration::from_micros(now()));
        let mut on_other_disks =
            status.members.iter().filter(|member| member.state == MemberState::OtherDisk);
        // The servers replace a single empty disk by themselves, unless it has started with a list of strangers.
        let is_needed = on_other_disks.clone().count() + view.lost.len() > 1
            || on_other_disks.clone().any(|member| is_first_list_outdated(&shared, &view, &member.server));
        if shared.plan.swaps_disks
            && (is_needed || is_chaos && loss_random.random_bool(REPLACED_BY_HAND))
            && let Some(member) = on_other_disks.nth(loss_random.random_range(0..2))
        {
            let lost = BTreeSet::from([member.server.clone()]);
            let changed = client.change(view.epoch, Some(view.goal().clone()), &lost).await;
            shared.trace.note(now(), format_args!("the operator replaces {lost:?}, and hears {changed:?}"));
            news.heard(view.epoch, &changed);
            continue;
        }
        if shared.is_stopping() && is_known {
            if view.new.is_none() {
                shared.trace.note(now(), format_args!("the servers stay, in epoch {}", view.epoch));
                shared.is_settled.store(true, Ordering::Relaxed);
                return Ok(());
            }
            let epoch = view.epoch;
            shared.trace.note(now(), format_args!("epoch {epoch} goes on: {:?}", status.members));
            continue;
        }
        if !shared.plan.has_commands && is_known {
            continue;
        }
        // If all that know of the last change were lost, an operator would go on with the view before it.
        let have_all_heard =
            status.members.iter().all(|member| matches!(member.state, MemberState::Follows { .. }));
        let may_strike = shared.plan.has_disaster && have_all_heard;
        // To a server that has not heard the last replacement end, one more lost disk would be the second at a time.
        let is_replaced = have_all_heard || view.epoch != news.replaced_in;
        let loses_one = shared.plan.loses_disks && !shared.plan.swaps_disks && is_replaced;
        let may_lose = (loses_one || may_strike) && is_chaos;
        if may_lose && is_known && view.new.is_none() && news.lose_disks(&shared, &view, &mut loss_random) {
            continue;
        }
        let lost: BTreeSet<_> = news.lost.keys().map(|server| name_of(&shared, *server).clone()).collect();
        if lost.len() > 1 && view.new.is_none() {
            let recovered = give_up(client, &view, &lost).await;
            shared.trace.note(now(), format_args!("the operator gives up {lost:?}, and hears {recovered:?}"));
            news.heard(view.epoch, &recovered);
            continue;
        }
        let is_replacing = !lost.is_empty() && lost.is_subset(&view.lost);
        let is_full = view.goal().servers.len() >= usize::from(shared.plan.members_min());
        // The disaster strikes between two changes, and ends with one.
        let must_end =
            view.new.is_some() && is_full && (waits_for_disaster || is_disk_lost && lost.is_empty());
        // Each command makes the change take longer.
        if (is_replacing || must_end) && !(is_chaos && loss_random.random_bool(ABORTS)) {
            continue;
        }
        let is_abort = view.new.is_some() && lost.is_empty() && random.random_bool(ABORTS);
        let goal = if is_abort {
            None
        } else if !lost.is_empty() && !is_replacing && loss_random.random_bool(ONLY_REPLACED) {
            Some(view.goal().clone())
        } else {
            Some(goal(&shared, &view, &mut random)?)
        };
        if let Some(goal) = &goal {
            let is_named = |server: &Host| goal.servers.position(name_of(&shared, *server)).is_some();
            news.used.extend((0..shared.servers.len()).filter(is_named));
        }
        let shown = goal.as_ref().map(|goal| goal.servers.to_string().replace('\n', "; "));
        shared.trace.note(
            now(),
            format_args!("the operator asks in epoch {}: {shown:?}, lost: {lost:?}", view.epoch),
        );
        let changed = client.change(view.epoch, goal, &lost).await;
        shared.trace.note(now(), format_args!("the operator hears {changed:?}"));
        news.heard(view.epoch, &changed);
    }
}

/// Goes on without several servers: by a vote, if they are one datacenter and enough others are left.
async fn give_up(client: &Client, view: &View, lost: &BTreeSet<ServerName>) -> Result<u64, Error> {
    let datacenter =
        view.old.servers.iter().find(|entry| lost.contains(&entry.name)).and_then(ServerEntry::datacenter);
    match (view.recovered(lost, view.disks.clone()), datacenter) {
        (Err(ChangeError::Enough { .. }), Some(name)) => {
            client.change(view.epoch, Some(datacenters::remove(&view.old, name)?), lost).await
        }
        _ => client.recover(view.epoch, lost).await,
    }
}

/// Draws the next datacenters, each with some of its servers that are `ready`. `None` if none has enough.
fn in_datacenters(
    shared: &Shared,
    plan: &DatacenterPlan,
    view: &View,
    ready: &[Host],
    random: &mut StdRng,
) -> Option<Layout> {
    let (mut entries, mut own) = (Vec::new(), OwnCopies::new());
    for (datacenter, name) in DATACENTERS.iter().enumerate().take(plan.copies.len()) {
        let mut there: Vec<_> =
            ready.iter().copied().filter(|&server| plan.of_host(server) == datacenter).collect();
        let copies_min = shared.plan.copies_min();
        if there.len() < copies_min || random.random_bool(WITHOUT_DATACENTER) {
            continue;
        }
        if there.len() > copies_min && random.random_bool(0.3) {
            there.swap_remove(random.random_range(0..there.len()));
        }
        let copies =
            if random.random_bool(0.7) { plan.copies[datacenter] } else { random.random_range(1..=3) };
        own.insert((*name).into(), copies.clamp(copies_min, there.len()));
        let nodes = if random.random_bool(0.2) { NODES / 2 } else { NODES };
        entries.extend(there.into_iter().map(|server| ServerEntry {
            zone: plan.zone(server),
            ..ServerEntry::new(name_of(shared, server).clone(), nodes)
        }));
    }
    let copies = usize::from(COPIES);
    if own.len() == 1 && view.old.datacenters().len() < 2 && random.random_bool(0.3) {
        let entries: Vec<_> = entries.into_iter().map(|entry| ServerEntry { zone: None, ..entry }).collect();
        return Some(Layout { copies: copies.min(entries.len()), servers: ServerList::new(entries).ok()? });
    }
    Some(Layout { copies, servers: ServerList::new(entries).ok()?.with_own_copies(own).ok()? })
}

/// Draws the next members: some of those that are there, with new numbers of nodes now and then.
fn goal(shared: &Shared, view: &View, random: &mut StdRng) -> Result<Layout, ServersError> {
    let is_ready = |server: &Host| !shared.servers[*server].must_empty.load(Ordering::Relaxed);
    let mut ready: Vec<Host> = (0..shared.servers.len()).filter(is_ready).collect();
    if let Some(plan) = &shared.plan.datacenters {
        let is_enough = |goal: &Layout| goal.all_copies() >= usize::from(COPIES);
        // At the end, only a change settles an earlier command whose outcome is unknown.
        let draws = if shared.is_stopping() { DRAWS_MAX } else { 1 };
        return Ok((0..draws)
            .filter_map(|_| in_datacenters(shared, plan, view, &ready, random))
            .find(|goal| is_enough(goal) && goal != view.goal())
            .unwrap_or_else(|| view.goal().clone()));
    }
    let members_min = usize::from(shared.plan.members_min());
    let members_max = if shared.plan.has_disaster { DISASTER_MEMBERS_MAX } else { ready.len() };
    let members = random.random_range(members_min..=members_max.min(ready.len()).max(members_min));
    while ready.len() > members {
        ready.swap_remove(random.random_range(0..ready.len()));
    }
    let nodes: BTreeMap<_, _> = view.goal().servers.iter().map(|entry| (&entry.name, entry.nodes)).collect();
    let entries = ready.into_iter().map(|server| {
        let name = name_of(shared, server);
        let before = nodes.get(name).copied().unwrap_or(NODES);
        let nodes = if random.random_bool(0.2) { random.random_range(1..=32) } else { before };
        ServerEntry::new(name.clone(), nodes)
    });
    Ok(Layout { copies: usize::from(COPIES), servers: ServerList::new(entries.collect())? })
}

pub(crate) fn name_of(shared: &Shared, server: Host) -> &ServerName {
    let index = shared.ring.servers().indices().nth(server).expect("each server has a number");
    &shared.ring.servers()[index].name
}
