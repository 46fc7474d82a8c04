//! The reads by which a *feed*, the task that follows a watched key, finds the key's state when the owners'
//! notifications leave it in doubt.

use bytes::Bytes;
use dkvs_core::quorum::scope::Scope;
use dkvs_proto::message::watch::Interest;

use super::order::Order;
use super::shared::Topic;
use super::state::{KeyState, State};
use crate::driver::Driver;
use crate::error::Error;
use crate::quorum_keys::got::Got;
use crate::routing::snapshot::{Chosen, Snapshot};

impl Snapshot {
    /// Raises R to a majority, so that any two reads overlap.
    pub(super) fn with_majority(&self, chosen: Chosen) -> Chosen {
        let Ok(quorums) = self.quorums(chosen) else { return chosen };
        let small = quorums.counts().iter().filter(|count| 2 * count.quorum.r() <= count.quorum.n());
        Chosen { r: small.map(|count| count.quorum.n() / 2 + 1).max().or(chosen.r), ..chosen }
    }

    /// Raises R and the scope to cover all owners, in all datacenters.
    fn with_all(&self, chosen: Chosen) -> Chosen {
        let each = Chosen { scope: Some(Scope::Each), r: None, ..chosen };
        let most =
            self.quorums(each).ok().and_then(|all| all.counts().iter().map(|count| count.quorum.n()).max());
        Chosen { r: most, ..each }
    }
}

impl Driver {
    /// Reads a topic. `None` if that finds nothing later than `current`.
    pub(super) async fn read_topic(
        &self,
        topic: &Topic,
        current: Option<&State>,
    ) -> Result<Option<State>, Error> {
        let _permit = self.inner.watching.reads.acquire().await;
        if self.snapshot().view.is_none() {
            // A ring that came from a list of servers does not say which features they support, so it is fetched.
            self.refresh().await?;
        }
        match &topic.interest {
            Interest::Key(key) => {
                let next = self.read_later(key, topic.chosen, current.map(State::key)).await?;
                Ok(next.map(|next| State::Key(next.into())))
            }
            Interest::Register { name, command, .. } => {
                let next = self.any_register(name[0], name.slice(1..)).read_state(command.clone()).await?;
                if current.map(State::register) == Some(&next) {
                    return Ok(None);
                }
                Ok(Some(State::Register(next)))
            }
        }
    }

    async fn read_later(
        &self,
        key: &Bytes,
        chosen: Chosen,
        current: Option<&KeyState>,
    ) -> Result<Option<KeyState>, Error> {
        let horizon = self.expiry_horizon();
        let order = |next: &KeyState| current.map_or(Order::Later, |own| next.version.against(&own.version));
        let mut next =
            KeyState::new(self.read_as(key, chosen, Snapshot::with_majority).await?, current, horizon);
        if matches!(order(&next), Order::Earlier | Order::Unproven) {
            // If even all owners hold an earlier state, their disks were rolled back, and the key has reverted too.
            next = KeyState::new(self.read_all_owners(key, chosen).await?, current, horizon);
        }
        // A value that a wrong clock had expired may reappear. That is news, although the order is the same.
        let is_revived = current.is_some_and(|own| next.version.live > own.version.live);
        if order(&next) == Order::Same && !is_revived {
            return Ok(None);
        }
        Ok(Some(next))
    }

    /// Reads the key from all owners. Its read repair gives each owner every write that any of them had.
    pub(super) async fn read_all_owners(&self, key: &Bytes, chosen: Chosen) -> Result<Got, Error> {
        self.read_as(key, chosen, Snapshot::with_all).await
    }

    /// A strict get, with the quorum that `raise` computes. It is repeated if it has followed a new ring, on which that
    /// quorum differs.
    async fn read_as(
        &self,
        key: &Bytes,
        chosen: Chosen,
        raise: fn(&Snapshot, Chosen) -> Chosen,
    ) -> Result<Got, Error> {
        loop {
            let raised = raise(&self.snapshot(), chosen);
            let got = self.get_within(key.clone(), raised, Some(false), self.timeout()).await;
            if raised == raise(&self.snapshot(), chosen) {
                return got;
            }
        }
    }
}
