//! Validates an operator's command, and turns it into the next view.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use dkvs_core::membership::view::{ChangeError, Layout, View};
use dkvs_core::numbering::Numbering;
use dkvs_core::ring::servers::ServerName;
use dkvs_net::join::join_all_local;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::admin::{AdminAnswer, Change};
use dkvs_proto::message::replica::Ask;
use dkvs_proto::message::view::NameReport;
use tokio::time::Instant;

use super::{ANSWER_MAX, Membership, Undecided};

impl Membership {
    /// Returns the current view, provided that the operator has seen its *epoch*, the view's number.
    fn seen(&self, epoch: u64) -> Result<Rc<View>, Refusal> {
        let view = self.views.view();
        if epoch > view.epoch {
            // This server's view is stale, or it has left. The client should ask another server.
            return Err(Refusal::WrongRing { ring: self.owners.peers.ring.id() });
        }
        // The automatic view that first records the servers' disks changes nothing that the operator has seen.
        if epoch < view.epoch && !view.is_first_layout() {
            let now = view.epoch;
            let reason = format!("the epoch is {now}, and you have seen {epoch}: look at `cluster status`");
            return Err(Refusal::Invalid(reason));
        }
        Ok(view)
    }

    /// Starts or redirects a membership change. A command without a goal aborts it.
    pub(crate) async fn command(&self, Change { epoch, goal, lost }: Change) -> Result<AdminAnswer, Refusal> {
        let view = self.seen(epoch)?;
        let next = match goal {
            None => view.aborted().map_err(Refusal::invalid)?,
            Some(goal) => {
                let goal = Layout::try_from(&goal).map_err(Refusal::invalid)?;
                self.changed(&view, goal, names(&lost)?).await.map_err(Refusal::invalid)?
            }
        };
        self.propose(&view, next).await
    }

    /// Proposes a view that recovers the registers: all servers vote again, with whatever states they hold.
    pub(crate) async fn recover_registers(&self, epoch: u64) -> Result<AdminAnswer, Refusal> {
        let view = self.seen(epoch)?;
        let Some(next) = view.with_registers_recovered() else {
            return Err(Refusal::invalid(
                "the cluster has no registers, or they were recovered 63 times already",
            ));
        };
        let (next, _) = self.with_disks(&view, next, &BTreeSet::new()).await.map_err(Refusal::invalid)?;
        self.propose(&view, next).await
    }

    /// Proposes a view that opens or closes the Redis databases 0 to 15.
    pub(crate) async fn renumber(&self, epoch: u64, numbering: Numbering) -> Result<AdminAnswer, Refusal> {
        let view = self.seen(epoch)?;
        if view.features().numbering() == numbering {
            return Ok(AdminAnswer::Changed { epoch: view.epoch });
        }
        let Some(next) = view.renumbered(numbering == Numbering::Bundles) else {
            return Err(Refusal::invalid(
                "upgrade all servers first, and let a membership change end: see `cluster status`",
            ));
        };
        let (next, _) = self.with_disks(&view, next, &BTreeSet::new()).await.map_err(Refusal::invalid)?;
        self.propose(&view, next).await
    }

    async fn propose(&self, view: &View, next: View) -> Result<AdminAnswer, Refusal> {
        if next == *view {
            return Ok(AdminAnswer::Changed { epoch: view.epoch });
        }
        match self.decide(next.clone()).await {
            Ok(decided) if decided == next => Ok(AdminAnswer::Changed { epoch: decided.epoch }),
            Ok(View { epoch, .. }) => Err(Refusal::Invalid(format!(
                "another command came first, and has led to epoch {epoch}: look at `cluster status`"
            ))),
            Err(Undecided { agreed, voters }) => {
                let count = |servers: usize| u16::try_from(servers).unwrap_or(u16::MAX);
                Ok(AdminAnswer::Undecided { agreed: count(agreed), voters: count(voters) })
            }
        }
    }

    /// Forces a view without the lost servers, bypassing Paxos. The survivors adopt it through gossip.
    pub(crate) async fn recover(&self, epoch: u64, lost: &[NameReport]) -> Result<AdminAnswer, Refusal> {
        let view = self.seen(epoch)?;
        let lost = names(lost)?;
        let next = view.recovered(&lost, BTreeMap::new()).map_err(Refusal::invalid)?;
        let if_serving = async |name| if self.serves(name).await { Some(name) } else { None };
        if let Some(name) = join_all_local(lost.iter().map(if_serving)).await.into_iter().flatten().next() {
            let reason =
                format!("{name} still serves, and would go on as a second cluster: stop it, or keep it");
            return Err(Refusal::Invalid(reason));
        }
        let (next, standings) =
            self.with_disks(&view, next, &BTreeSet::new()).await.map_err(Refusal::invalid)?;
        let newest = standings.values().map(|standing| standing.view.epoch).max().unwrap_or(epoch);
        if newest > view.epoch {
            let reason = format!("one of the servers knows epoch {newest} already: try again in a second");
            return Err(Refusal::Invalid(reason));
        }
        // An empty server may have learned the view only while running this command. It is not on that view's ring yet,
        // so it would not gossip the next view.
        let peers = &self.owners.peers;
        peers.check()?;
        if peers.ring.epoch() != view.epoch {
            return Err(Refusal::WrongRing { ring: peers.ring.id() });
        }
        let epoch = next.epoch;
        self.views.learn(next).await?;
        Ok(AdminAnswer::Changed { epoch })
    }

    /// Computes the next view on the way to `goal`. Returns `view` itself if the command only replaces disks that were
    /// replaced already.
    pub(super) async fn changed(
        &self,
        view: &View,
        goal: Layout,
        said_lost: BTreeSet<ServerName>,
    ) -> Result<View, String> {
        let mut lost = BTreeSet::new();
        // A server that stays, and serves on the disk that the view names, has lost nothing or was replaced already.
        for name in &said_lost {
            if !(goal.has(name) && view.disks.contains_key(name) && self.serves(name).await) {
                lost.insert(name.clone());
            }
        }
        let next = match view.changed(goal, &lost, BTreeMap::new()) {
            Err(ChangeError::Same) if lost != said_lost => return Ok(view.clone()),
            next => next.map_err(|error| error.to_string())?,
        };
        let (next, standings) = self.with_disks(view, next, &lost).await?;
        if (&next.new, &next.lost, &next.disks) == (&view.new, &view.lost, &view.disks) {
            return Ok(view.clone());
        }
        if next.has_datacenters() && !next.features().has_met() {
            return Err("datacenters need all servers to have met: start the others".into());
        }
        self.check_space(view, &next, &standings).await?;
        self.check_voters(&next, &standings).await?;
        Ok(next)
    }

    /// Whether a server serves on this ring, and so has the disk that the view names.
    async fn serves(&self, name: &ServerName) -> bool {
        let peers = &self.owners.peers;
        let Some(server) = peers.ring.servers().position(name) else { return false };
        server == peers.me || peers.ask(server, Ask::Ping, Instant::now() + ANSWER_MAX).await.is_ok()
    }
}

fn names(reports: &[NameReport]) -> Result<BTreeSet<ServerName>, Refusal> {
    reports.iter().map(|NameReport(name)| name.parse::<ServerName>().map_err(Refusal::invalid)).collect()
}
