//! Cluster membership: its status, and the commands that change it while clients read and write.
//!
//! A command derives a new [`Layout`], the list of servers with the number of copies, from the latest one. It submits
//! that as the *goal* of a change. The servers copy keys to their new owners, and then retire the old layout:
//!
//! ```no_run
//! # use std::collections::BTreeSet;
//! # async fn example(client: &dkvs::Client) -> Result<(), dkvs::Error> {
//! let view = client.cluster().await?.view;
//! let goal = dkvs::cluster::add(view.goal(), "10.0.0.4:4000".parse()?, None, None)?;
//! let epoch = client.change(view.epoch, Some(goal), &BTreeSet::new()).await?;
//! while client.cluster().await?.view.new.is_some() {
//!     tokio::time::sleep(std::time::Duration::from_secs(1)).await;
//! }
//! # Ok(())
//! # }
//! ```
//! The free functions here only compute layouts. A command given during a change replaces that change's goal.

use std::collections::BTreeSet;
use std::time::Duration;

pub use dkvs_core::membership::view::{ChangeError, Layout, View};
use dkvs_core::ring::Ring;
use dkvs_core::ring::position::{PARTITIONS, Partition};
pub use dkvs_core::ring::servers::{ServerEntry, Zone};
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_driver::driver::silent;
use dkvs_driver::error::{Error, OwnerReport, no_server};
use dkvs_driver::failure_reason::FailureReason;
use dkvs_driver::routing::follow::first_answer;
use dkvs_driver::routing::snapshot::Snapshot;
use dkvs_net::{CallError, CallOptions};
use dkvs_proto::message::Request;
pub use dkvs_proto::message::admin::MemberState;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest, Change, ClusterReport};
use dkvs_proto::message::view::{LayoutReport, NameReport};
use dkvs_proto::message::{Answer, Refusal};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::client::Client;

/// The default number of virtual nodes per server.
pub const NODES_DEFAULT: u32 = 64;

/// Minimum timeout of a command: the servers first poll each other, then vote.
const COMMAND_TIME_MIN: Duration = Duration::from_secs(30);

/// Minimum timeout of a status request: the server waits a second for members that are down.
const STATUS_TIME_MIN: Duration = Duration::from_secs(5);

const FOREIGN: &str = "it is on another ring";

/// The members of a cluster, and the progress of a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterStatus {
    /// The layouts in force.
    pub view: View,
    /// All servers, sorted by name.
    pub members: Vec<Member>,
}

/// One server's progress in a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The server.
    pub server: ServerName,
    /// Its progress.
    pub state: MemberState,
}

impl ClusterStatus {
    /// The partitions that old owners still have to sync with new owners, summed over the servers that report.
    #[must_use]
    pub fn left(&self) -> u64 {
        let left = |member: &Member| match member.state {
            MemberState::Follows { left, .. } => u64::from(left),
            MemberState::Behind { .. } | MemberState::OtherDisk | MemberState::Silent { .. } => 0,
        };
        self.members.iter().map(left).sum()
    }

    /// Servers that the change adds.
    pub fn joining(&self) -> impl Iterator<Item = &ServerName> {
        names(self.view.goal()).filter(|name| !self.view.old.has(name))
    }

    /// Servers that the change removes.
    pub fn leaving(&self) -> impl Iterator<Item = &ServerName> {
        names(&self.view.old).filter(|name| !self.view.goal().has(name))
    }

    /// Unavailable servers that block the change.
    pub fn waits_for(&self) -> impl Iterator<Item = &ServerName> {
        let is_away = |member: &&Member| match member.state {
            MemberState::Silent { .. } | MemberState::OtherDisk => true,
            MemberState::Follows { .. } | MemberState::Behind { .. } => false,
        };
        let View { lost, new, .. } = &self.view;
        // The change does not wait for a server whose disk is lost, unless the new layout has that server too.
        let is_needed = move |name: &&ServerName| {
            let Some(new) = new else { return false };
            !lost.contains(name) || new.has(name)
        };
        self.members.iter().filter(is_away).map(|member| &member.server).filter(is_needed)
    }

    fn read(report: &ClusterReport) -> Result<Self, String> {
        let view = View::try_from(&report.view)?;
        let servers = view.servers().map_err(|error| error.to_string())?;
        if servers.len() != report.members.len() {
            return Err(FailureReason::UnexpectedAnswer.to_string());
        }
        let member = |(entry, state): (&ServerEntry, &MemberState)| Member {
            server: entry.name.clone(),
            state: state.clone(),
        };
        let members = servers.iter().zip(&report.members).map(member).collect();
        Ok(Self { view, members })
    }
}

/// Whether `view` has the client's epoch but different servers, which means another cluster.
fn is_foreign(snapshot: &Snapshot, view: &View) -> bool {
    let has_others = || view.servers().is_ok_and(|servers| servers != *snapshot.ring.servers());
    view.epoch == snapshot.ring.epoch() && has_others()
}

fn names(layout: &Layout) -> impl Iterator<Item = &ServerName> {
    layout.servers.iter().map(|entry| &entry.name)
}

impl Client {
    /// Fetches the cluster's members and the progress of any membership change.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no server answers.
    pub fn cluster(&self) -> BoxFuture<'_, Result<ClusterStatus, Error>> {
        Box::pin(async move {
            loop {
                self.refresh().await?;
                let snapshot = self.driver.snapshot();
                let elsewhere = Mutex::default();
                let error = match self.cluster_on(&snapshot, &elsewhere).await {
                    Ok(status) => return Ok(status),
                    Err(error) => error,
                };
                // The client's ring may be stale: the server that confirmed it may have missed the change in which the
                // servers in `elsewhere` left.
                self.driver.follow_any(&snapshot, elsewhere.into_inner()).await;
                if self.driver.snapshot().ring.epoch() <= snapshot.ring.epoch() {
                    return Err(error);
                }
            }
        })
    }

    /// Starts a membership change to `goal`; `None` aborts the change in progress. `epoch` is the number of the view
    /// from which `goal` was derived: the servers refuse if the view has changed since. `lost` names servers whose
    /// disks are lost. Writes that only those servers had are lost too.
    ///
    /// Returns the new epoch once the change has begun; [`Client::cluster`] reports its progress. The epoch stays the
    /// same if the servers have already replaced the lost disks and the command asks for nothing else.
    ///
    /// # Errors
    /// [`Error::Refused`] and [`Error::Unavailable`] if nothing has changed. After [`Error::Unknown`] the change may
    /// have begun, or may still begin: check [`Client::cluster`].
    pub async fn change(
        &self,
        epoch: u64,
        goal: Option<Layout>,
        lost: &BTreeSet<ServerName>,
    ) -> Result<u64, Error> {
        let change = Change { epoch, goal: goal.as_ref().map(LayoutReport::from), lost: reports(lost) };
        let is_done = |view: &View| {
            goal.as_ref() == Some(view.goal()) && (lost.is_subset(&view.lost) || view.new.is_none())
        };
        self.command(AdminRequest::Change(change), epoch, is_done).await
    }

    /// Forces the surviving servers to continue alone, when too few remain to agree on a change. `lost` names the
    /// others. Writes that only those had are lost too. If one of them is in fact running, the cluster splits in two.
    ///
    /// # Errors
    /// The same as for [`Client::change`].
    pub async fn recover(&self, epoch: u64, lost: &BTreeSet<ServerName>) -> Result<u64, Error> {
        let is_done = |view: &View| lost.iter().all(|name| !view.goal().has(name));
        self.command(AdminRequest::Recover { epoch, lost: reports(lost) }, epoch, is_done).await
    }

    /// Requests the cluster's status from the servers of one ring. Adds those that are on another ring to `elsewhere`.
    async fn cluster_on(
        &self,
        snapshot: &Snapshot,
        elsewhere: &Mutex<Vec<ServerIndex>>,
    ) -> Result<ClusterStatus, Error> {
        let start = Instant::now();
        let deadline = start + self.timeout().max(STATUS_TIME_MIN);
        let ask = |server| {
            let asked = self.ask_member(snapshot, server, AdminRequest::Cluster, deadline);
            async move {
                match asked.await.map_err(|error| silent(&error))? {
                    Answer::Admin(AdminAnswer::Cluster(report)) => {
                        let status = ClusterStatus::read(&report)
                            .map_err(|reason| OwnerReport::Failed(reason.into()))?;
                        if status.view.epoch < snapshot.ring.epoch() {
                            let reason = "it has not heard of the latest change, or has left";
                            return Err(OwnerReport::Failed(reason.into()));
                        }
                        if is_foreign(snapshot, &status.view) {
                            return Err(OwnerReport::Failed(FOREIGN.into()));
                        }
                        Ok(status)
                    }
                    Answer::Admin(AdminAnswer::Refused(refusal)) => {
                        if matches!(refusal, Refusal::WrongRing { ring } if ring != snapshot.ring.id()) {
                            elsewhere.lock().push(server);
                        }
                        Err(OwnerReport::Failed(FailureReason::from(&refusal)))
                    }
                    Answer::Admin(_) | Answer::Client(_) | Answer::Replica(_) => {
                        Err(OwnerReport::Failed(FailureReason::UnexpectedAnswer))
                    }
                }
            }
        };
        let answer = first_answer(members(snapshot), self.driver.config().silence_max, deadline, ask).await;
        answer.map_err(|reports| snapshot.unavailable(reports, start))
    }

    /// Submits a command made for `epoch`. `is_done` tells from a later view whether the command took effect.
    pub(crate) async fn command(
        &self,
        command: AdminRequest,
        epoch: u64,
        is_done: impl Fn(&View) -> bool,
    ) -> Result<u64, Error> {
        let error = match self.submit_command(command.clone()).await {
            Err(error @ (Error::Refused { .. } | Error::Unknown(_))) => error,
            ended => return ended,
        };
        // The command may have succeeded with its answer lost, and the retry then refused for its stale epoch.
        match self.cluster().await {
            // The epoch grew only because the cluster recorded the ids of its first disks, and the servers are the
            // same. They still accept the command in that view, so it is sent again.
            Ok(ClusterStatus { view, .. }) if view.epoch > epoch && view.is_first_layout() => {
                self.submit_command(command).await
            }
            Ok(ClusterStatus { view, .. }) if view.epoch > epoch && is_done(&view) => Ok(view.epoch),
            Ok(_) | Err(_) => Err(error),
        }
    }

    /// Tries one server after another until one accepts the command.
    async fn submit_command(&self, command: AdminRequest) -> Result<u64, Error> {
        let start = Instant::now();
        let snapshot = self.driver.snapshot();
        let deadline = start + self.timeout().max(COMMAND_TIME_MIN);
        let mut failures = Vec::new();
        for server in members(&snapshot) {
            let name = snapshot.name(server);
            let report = match self.ask_member(&snapshot, server, command.clone(), deadline).await {
                Ok(Answer::Admin(AdminAnswer::Changed { epoch })) => return Ok(epoch),
                Ok(Answer::Admin(AdminAnswer::Undecided { agreed, voters })) => {
                    let reason = format!("{agreed} of {voters} servers agreed, more than half are needed");
                    failures.push((name, OwnerReport::Failed(reason.into())));
                    return Err(Error::Unknown(no_server(failures, start)));
                }
                Ok(Answer::Admin(AdminAnswer::Refused(refusal))) => {
                    let reason = FailureReason::from(&refusal);
                    let may_ask_others = matches!(
                        refusal,
                        Refusal::Overloaded
                            | Refusal::Stopping
                            | Refusal::AnotherServer
                            | Refusal::WrongRing { .. }
                    );
                    if !may_ask_others {
                        return Err(Error::Refused { server: name, reason });
                    }
                    OwnerReport::Failed(reason)
                }
                Ok(Answer::Admin(_) | Answer::Client(_) | Answer::Replica(_)) => {
                    OwnerReport::Failed(FailureReason::UnexpectedAnswer)
                }
                Err(error) if error.nothing_was_done() => silent(&error),
                Err(error) => {
                    failures.push((name, silent(&error)));
                    return Err(Error::Unknown(no_server(failures, start)));
                }
            };
            failures.push((name, report));
        }
        Err(Error::Unavailable(no_server(failures, start)))
    }

    async fn ask_member(
        &self,
        snapshot: &Snapshot,
        server: ServerIndex,
        request: AdminRequest,
        deadline: Instant,
    ) -> Result<Answer, CallError> {
        let to = snapshot.address_of(server).map_err(CallError::NoAddress)?;
        let ask = async |request, silence| {
            let options = CallOptions { silence: Some(silence), ..CallOptions::until(deadline) };
            self.driver.endpoint().call(to, &Request::Admin(request), options).await
        };
        let silence_max = self.driver.config().silence_max;
        let answer = if let AdminRequest::Change(_) | AdminRequest::Recover { .. } = request {
            // An unanswered command has an unknown outcome, so a harmless request first checks that the server is up.
            match ask(AdminRequest::Ring, silence_max).await {
                // A member that has lost its disk may consider itself a cluster of its own.
                Ok(Answer::Admin(AdminAnswer::Ring(report, _)))
                    if View::try_from(&report.view).is_ok_and(|view| is_foreign(snapshot, &view)) =>
                {
                    Ok(Answer::Admin(AdminAnswer::Refused(Refusal::AnotherServer)))
                }
                Ok(_) => ask(request, silence_max.max(COMMAND_TIME_MIN / 2)).await,
                // The command itself was not sent, and `Absent` tells the caller that nothing was done.
                Err(_) => Err(CallError::Absent(silence_max)),
            }
        } else {
            ask(request, silence_max.max(STATUS_TIME_MIN / 2)).await
        };
        if answer.is_err() {
            snapshot.suspect(server);
        }
        answer
    }
}

fn reports(names: &BTreeSet<ServerName>) -> Vec<NameReport> {
    names.iter().map(|name| NameReport(name.to_string())).collect()
}

/// The servers to ask, in order: those that stay before those that leave. *Suspects*, which have recently failed to
/// answer, come last.
fn members(snapshot: &Snapshot) -> Vec<ServerIndex> {
    let mut servers = snapshot.best_first();
    servers.sort_by_key(|server| !snapshot.ring.stays(*server));
    snapshot.suspects_last(&mut servers);
    servers
}

// --------------------------------------------------------------------------------------------------- layouts

/// Adds a server. `nodes` is its number of virtual nodes; the default is the median of the other servers.
///
/// A cluster that keeps a copy on each of its servers gets one more, up to three. Servers that share a machine get a
/// zone, if they have none.
///
/// # Errors
/// [`Error::Usage`] if it is already a member, or there would be too many servers.
pub fn add(
    layout: &Layout,
    server: ServerName,
    nodes: Option<u32>,
    zone: Option<Zone>,
) -> Result<Layout, Error> {
    if layout.has(&server) {
        return Err(Error::Usage(format!("{} is in the cluster already", server.ring_text())));
    }
    let mut entries = entries(layout);
    let mut usual: Vec<u32> = entries.iter().map(|entry| entry.nodes).collect();
    usual.sort_unstable();
    let mut usual = usual[usual.len() / 2];
    // A lone server owns every key, so its number of virtual nodes can still be raised for free.
    if let ([alone], None) = (&mut entries[..], nodes) {
        alone.nodes = alone.nodes.max(NODES_DEFAULT);
        usual = alone.nodes;
    }
    entries.push(ServerEntry { name: server, nodes: nodes.unwrap_or(usual), zone });
    Ok(layout.grown_to(with_entries(layout, entries)?.servers))
}

/// Removes a server.
///
/// # Errors
/// [`Error::Usage`] if it is not a member, or is the last one.
pub fn remove(layout: &Layout, server: &ServerName) -> Result<Layout, Error> {
    find(layout, server)?;
    let mut entries = entries(layout);
    entries.retain(|entry| entry.name != *server);
    if entries.is_empty() {
        return Err(Error::Usage(format!("{} is the last server", server.ring_text())));
    }
    with_entries(layout, entries)
}

/// Replaces `server` by `with`. Passing the same name twice stands for a server with a new disk.
///
/// # Errors
/// [`Error::Usage`] if `server` is not a member, or `with` is another member.
pub fn replace(layout: &Layout, server: &ServerName, with: ServerName) -> Result<Layout, Error> {
    if *server != with && layout.has(&with) {
        return Err(Error::Usage(format!("{} is in the cluster already", with.ring_text())));
    }
    // A new disk changes no placement.
    let has_moved = *server != with;
    let goal = edit(layout, server, |entry| entry.name = with)?;
    Ok(if has_moved { goal.zoned_by_machine() } else { goal })
}

/// Changes a server's number of virtual nodes, and thus its share of the keys.
///
/// # Errors
/// [`Error::Usage`] if the server is not a member, or the number is out of range.
pub fn weight(layout: &Layout, server: &ServerName, nodes: u32) -> Result<Layout, Error> {
    edit(layout, server, |entry| entry.nodes = nodes)
}

/// Changes the zone of a server.
///
/// # Errors
/// [`Error::Usage`] if the server is not a member.
pub fn zone(layout: &Layout, server: &ServerName, zone: Option<Zone>) -> Result<Layout, Error> {
    edit(layout, server, |entry| entry.zone = zone)
}

/// Changes N, the number of replicas of each key. With datacenters, each datacenter keeps that many.
#[must_use]
pub fn copies(layout: &Layout, copies: usize) -> Layout {
    Layout { copies, servers: layout.servers.clone().without_own_copies() }
}

pub(crate) fn entries(layout: &Layout) -> Vec<ServerEntry> {
    layout.servers.iter().cloned().collect()
}

fn find(layout: &Layout, server: &ServerName) -> Result<usize, Error> {
    let not_there = || Error::Usage(format!("{} is not in the cluster", server.ring_text()));
    layout.servers.position(server).map(ServerIndex::as_usize).ok_or_else(not_there)
}

fn edit(layout: &Layout, server: &ServerName, edit: impl FnOnce(&mut ServerEntry)) -> Result<Layout, Error> {
    let index = find(layout, server)?;
    let mut entries = entries(layout);
    edit(&mut entries[index]);
    with_entries(layout, entries)
}

pub(crate) fn with_entries(layout: &Layout, entries: Vec<ServerEntry>) -> Result<Layout, Error> {
    let servers = layout.servers.edited(entries).map_err(|error| Error::Usage(error.fault.to_string()))?;
    Ok(Layout { copies: layout.copies, servers })
}

// ------------------------------------------------------------------------------------------------------ work

/// How much data a membership change moves.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Moving {
    /// The fraction of all keys that get a new owner, from 0 to 1.
    pub keys: f64,
    /// New replicas per key, on average.
    pub copies: f64,
}

/// Estimates how much data the change in `view` moves.
///
/// # Errors
/// [`Error::Usage`] if the two layouts together have too many servers.
pub fn moving(view: &View) -> Result<Moving, Error> {
    let ring = Ring::of(view)?;
    let [old, .., new] = ring.layouts() else { return Ok(Moving { keys: 0.0, copies: 0.0 }) };
    let mut partitions = 0_u32;
    let mut copies = 0_u32;
    for partition in Partition::all() {
        let before: Vec<ServerIndex> = old.owners(partition, old.copies()).collect();
        let joining = new.owners(partition, new.copies()).filter(|owner| !before.contains(owner));
        let joining = u32::try_from(joining.count()).unwrap_or(u32::MAX);
        partitions += u32::from(joining > 0);
        copies += joining;
    }
    let part = |count: u32| f64::from(count) / PARTITIONS as f64;
    Ok(Moving { keys: part(partitions), copies: part(copies) })
}

#[cfg(test)]
mod tests {
    use dkvs_core::ring::servers::parse;

    use super::*;

    fn layout(text: &str) -> Layout {
        Layout::new(parse(text, "test").unwrap())
    }

    fn name(port: u16) -> ServerName {
        ServerName::new("10.0.0.1", port).unwrap()
    }

    /// The servers as `PORT COUNT [ZONE]`, or the reason why there is no layout.
    fn shown(layout: Result<Layout, Error>) -> String {
        match layout {
            Ok(layout) => {
                let text = layout.servers.to_string().replace("10.0.0.1 ", "");
                text.trim_end().replace('\n', ", ")
            }
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn commands_change_the_servers_that_they_name() {
        let three = layout("10.0.0.1 1 8\n10.0.0.1 2 8 a\n10.0.0.1 3 4\n");
        let zone_b = Zone::new("b");
        for (changed, expected) in [
            (add(&three, name(4), None, None), "1 8, 2 8 a, 3 4, 4 8"),
            (add(&three, name(4), Some(2), zone_b.clone()), "1 8, 2 8 a, 3 4, 4 2 b"),
            (add(&three, name(3), None, None), "10.0.0.1 3 is in the cluster already"),
            (remove(&three, &name(2)), "1 8, 3 4"),
            (remove(&three, &name(9)), "10.0.0.1 9 is not in the cluster"),
            (replace(&three, &name(2), name(5)), "1 8, 3 4, 5 8 a"),
            (replace(&three, &name(2), name(2)), "1 8, 2 8 a, 3 4"),
            (replace(&three, &name(2), name(3)), "10.0.0.1 3 is in the cluster already"),
            (weight(&three, &name(1), 16), "1 16, 2 8 a, 3 4"),
            (weight(&three, &name(1), 0), "COUNT is \"0\"; allowed are whole numbers from 1 to 65536"),
            (zone(&three, &name(1), zone_b), "1 8 b, 2 8 a, 3 4"),
            (zone(&three, &name(2), None), "1 8, 2 8, 3 4"),
        ] {
            assert_eq!(shown(changed), expected);
        }
        assert_eq!(copies(&three, 2).copies, 2);
    }

    #[test]
    fn a_server_that_was_alone_shares_its_keys_fairly() {
        let alone = layout("10.0.0.1 1 1\n");
        assert_eq!(shown(add(&alone, name(2), None, None)), "1 64, 2 64");
        assert_eq!(shown(add(&alone, name(2), Some(3), None)), "1 1, 2 3");
        assert_eq!(shown(remove(&alone, &name(1))), "10.0.0.1 1 is the last server");
    }

    #[test]
    fn the_work_of_a_change_follows_from_its_rings() {
        let list = |ports: std::ops::RangeInclusive<u16>| {
            layout(&ports.map(|port| format!("10.0.0.1 {port} 64\n")).collect::<String>())
        };
        let three = View::first(list(1..=3));
        let to = |goal: Layout, lost: &[u16]| {
            let lost = lost.iter().map(|port| name(*port)).collect();
            moving(&three.changed(goal, &lost, three.disks.clone()).unwrap()).unwrap()
        };
        assert_eq!(moving(&three).unwrap(), Moving { keys: 0.0, copies: 0.0 });
        // The fourth server owns three of four keys.
        let fourth = to(list(1..=4), &[]);
        assert!((0.65..0.85).contains(&fourth.keys), "{fourth:?}");
        assert_eq!(fourth.keys, fourth.copies);
        let new_disk = to(list(1..=3), &[2]);
        assert_eq!(new_disk, Moving { keys: 1.0, copies: 1.0 });
        let fewer_copies = to(copies(&list(1..=3), 1), &[]);
        assert_eq!(fewer_copies.keys, 0.0);
    }
}
