//! Restores one key. A key that the cluster has not listed is first tried in a run: a batch of writes, each of which
//! applies only if its key has no value.
//!
//! Any other key is read first. The first put has the context of the get, so it replaces all siblings and tombstones. A
//! corrupt key yields no context, so that put is blind. Further puts add the other siblings.
//!
//! Each write has an id, so a retry after an unknown outcome takes effect only once. The id is random, because a server
//! ignores a put with the same id as one of the key's siblings, such as one from an earlier import.

use std::cell::LazyCell;
use std::cmp::Reverse;

use dkvs::register::{self, Register};
use dkvs::{Bytes, Context};
use dkvs_driver::front_end::write_run::RunChange;
use dkvs_proto::message::run::RunOutcome;

use super::compare::{self, Effect};
use super::merge::Pair;
use crate::cluster::{
    Cluster, KeyJob, change_for, check_version, create_collection, put, set, store_collection, try_change,
    values_len,
};
use crate::error::Error;
use crate::format::{Content, Holds, Name, RegisterLine, Sibling};
use crate::large::{Keep, find};

/// What a pass over the keys may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pass {
    /// Writes nothing.
    Plan,
    /// Only adds keys. The cluster was empty, so the user has not agreed to overwrite anything written since.
    Fill,
    Overwrite,
}

impl Pass {
    pub(super) fn keep(self) -> Keep {
        if self == Self::Plan { Keep::Fingerprint } else { Keep::Elements }
    }
}

/// What a pass has to do for one key.
pub(super) struct RestoreJob {
    pair: Pair,
    pass: Pass,
    /// The id of the key's first put, whether that is part of a run or a request of its own.
    put_name: u128,
}

/// The work on one key.
struct Visit<'a> {
    cluster: &'a Cluster,
    pass: Pass,
    key: &'a Bytes,
    may_exist: bool,
    put_name: u128,
    /// Bytes of the values, in the file and in the cluster.
    len: usize,
}

impl RestoreJob {
    pub(super) fn new(pair: Pair, pass: Pass) -> Self {
        Self { pair, pass, put_name: rand::random() }
    }
}

impl KeyJob for RestoreJob {
    type Outcome = (Name, Result<Effect, Error>);

    fn value_len(&self) -> usize {
        self.pair.saved.as_ref().map_or(0, Holds::value_len)
    }

    fn name(&self) -> (Option<u8>, Bytes) {
        (self.pair.name.db(), self.pair.name.key.clone())
    }

    fn change(&self) -> Option<RunChange> {
        let Pair { name, saved, is_listed } = &self.pair;
        if self.pass == Pass::Plan || *is_listed {
            return None;
        }
        change_for(&name.key, saved.as_ref()?, Some(self.put_name))
    }

    fn written(self) -> Self::Outcome {
        (self.pair.name, Ok(Effect::Add))
    }

    async fn run_alone(self, cluster: &Cluster, in_run: RunOutcome) -> (Self::Outcome, usize) {
        let len = self.value_len();
        let Self { pair: Pair { name, saved, is_listed }, pass, put_name } = self;
        let may_exist = is_listed || in_run == RunOutcome::Unknown;
        let mut visit = Visit { cluster, pass, key: &name.key, may_exist, put_name, len };
        let outcome = match (saved, name.db()) {
            (Some(Holds::Siblings(values)), _) => visit.quorum_key(values).await,
            (Some(Holds::Collection(saved)), _) => visit.collection(saved).await,
            (Some(Holds::Register(saved)), _) => visit.register(saved.db, Some(saved)).await,
            (None, None) => visit.quorum_key(Vec::new()).await,
            (None, Some(db)) => visit.register(db, None).await,
        };
        let len = visit.len;
        // If the run's outcome was unknown and the key equals the backup now, the run has probably added it.
        let is_from_run = in_run == RunOutcome::Unknown && matches!(outcome, Ok(Effect::Same));
        let outcome = if is_from_run { Ok(Effect::Add) } else { outcome };
        ((name, outcome), len)
    }
}

impl Visit<'_> {
    async fn quorum_key(&mut self, mut saved: Vec<Sibling>) -> Result<Effect, Error> {
        let Self { cluster, pass, key, .. } = *self;
        saved.sort_by_key(|value| Reverse(value.written));
        if pass == Pass::Plan && !self.may_exist {
            return Ok(compare::of_key(&saved, &[], cluster.now()));
        }
        // The key is read even if it is not listed. It may have tombstones, which would hide the older value from the
        // backup unless the put replaces them.
        let (effect, mut context) = match cluster.get(key).await {
            Ok(got) => {
                self.len += values_len(&got);
                (compare::of_key(&saved, got.versions(), cluster.now()), Some(got.context().clone()))
            }
            Err(Error::Cluster(error)) if error.is_corruption() => {
                (compare::of_corrupt_key(&saved, cluster.now()), None)
            }
            Err(error) => return Err(error),
        };
        let values = match (pass, effect) {
            (Pass::Plan, _) | (_, Effect::Same | Effect::Gone | Effect::Kept) => return Ok(effect),
            (Pass::Fill, Effect::Replace | Effect::Delete) => return Ok(Effect::Kept),
            (_, Effect::Add | Effect::Replace) => saved,
            (_, Effect::Delete) => vec![Sibling { content: Content::Deleted, written: None, expires: None }],
        };
        // The oldest sibling is written first, which keeps the order even if a server replaces the timestamps with its
        // own time.
        for (index, value) in (0..).zip(values.iter().rev()) {
            let mut put = put(cluster, key, value).named(self.put_name.wrapping_add(index));
            if let Some(context) = &context {
                put = put.context(context);
            }
            cluster.retry(|| put.clone()).await?;
            context = Some(Context::default());
        }
        Ok(effect)
    }

    async fn collection(&mut self, saved: register::Value) -> Result<Effect, Error> {
        let Self { cluster, pass, key, .. } = *self;
        let effect =
            match cluster.get(key).await.map(|got| compare::of_collection(&saved, &got, cluster.now())) {
                Ok(effect) => effect,
                // An edit has to read the key, so a blind delete clears it first.
                Err(Error::Cluster(error)) if error.is_corruption() => {
                    self.quorum_key(Vec::new()).await.map(|_| Effect::Replace)?
                }
                Err(error) => return Err(error),
            };
        match (pass, effect) {
            (Pass::Plan, _) | (_, Effect::Same | Effect::Gone | Effect::Kept) => Ok(effect),
            (Pass::Fill, Effect::Replace | Effect::Delete) => Ok(Effect::Kept),
            (Pass::Fill, Effect::Add) => {
                Ok(if create_collection(cluster, key, saved).await? { effect } else { Effect::Kept })
            }
            // Storing an expired value deletes the key.
            (Pass::Overwrite, Effect::Add | Effect::Replace | Effect::Delete) => {
                store_collection(cluster, key, saved).await.map(|()| effect)
            }
        }
    }

    async fn register(&mut self, db: u8, saved: Option<RegisterLine>) -> Result<Effect, Error> {
        let cluster = self.cluster;
        let register = cluster.client.register(db, self.key.clone());
        let wanted = saved.as_ref().map(|saved| (saved.kind, &saved.value));
        let found = if self.may_exist { cluster.retry(|| find(&register, wanted)).await? } else { None };
        self.len += found.as_ref().map_or(0, |found| found.read_len);
        let effect = compare::of_register(saved.as_ref(), found.as_ref(), cluster.now());
        // Versions only grow, so a register that has reached the backup's version needs no bound.
        let reached = found.map_or(0, |found| found.stored.version);
        let above =
            saved.as_ref().map(|saved| saved.version).filter(|version| *version > reached).unwrap_or(0);
        if matches!(effect, Effect::Add | Effect::Replace) {
            check_version(cluster, above)?;
        }
        match (self.pass, effect, saved) {
            (Pass::Plan, ..) | (_, Effect::Same | Effect::Gone | Effect::Kept, _) => Ok(effect),
            (_, Effect::Add | Effect::Replace, Some(saved)) => {
                Ok(if self.set(&register, &saved, above).await? { effect } else { Effect::Kept })
            }
            (_, Effect::Delete, _) | (_, _, None) => {
                let delete = register.delete().id(cluster.client.operation_id());
                cluster.retry(|| delete.clone()).await?;
                Ok(effect)
            }
        }
    }

    /// Returns false if the pass only adds, and the register has a value.
    async fn set(&self, register: &Register, saved: &RegisterLine, above: u64) -> Result<bool, Error> {
        let RegisterLine { kind, ref value, expires, .. } = *saved;
        // The id is created lazily: it contains a timestamp, and an upload may take longer than servers remember ids.
        let id = LazyCell::new(|| self.cluster.client.operation_id());
        let write = async || {
            let set = set(register, kind, value, expires).await?.above(above).id(*id);
            let set = if self.pass == Pass::Fill { set.if_absent() } else { set };
            try_change(set).await
        };
        self.cluster.retry(write).await
    }
}
