//! A worker's edits and reads of keys that merge.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dkvs::{Error, Got, MergingKey, Put};
use dkvs_commands::{Collection, Command};
use dkvs_core::causal::version::VersionVector;
use dkvs_core::register::{Kind, Value};
use rand::RngExt;
use rand::rngs::StdRng;

use super::{Worker, with_quorum};
use crate::history::merging::{Change, DIGITS, RecordedEdit, Term};
use crate::history::{Action, Outcome};
use crate::names::key_of;
use crate::plan::{KeyPlan, MergingKeyPlan, QuorumPlan, Theme};
use crate::seed::pick;
use crate::trace::{micros, now};

/// So few that additions and removals of one member meet.
const MEMBERS: u32 = 6;

/// Clients go on to the next field of a hash after so many increments.
const INCREMENTS_PER_FIELD: u32 = 8;

/// The fields of a hash, if clients use them in turn.
const FIELDS: u32 = 2;

/// An edit before its change is drawn.
#[derive(Clone, Copy)]
pub(crate) struct EditPlan<'a> {
    pub(crate) key: &'a KeyPlan,
    pub(crate) merging: MergingKeyPlan,
    pub(crate) quorum: QuorumPlan,
    pub(crate) ttl: Option<Duration>,
}

impl Worker {
    /// Makes a random edit, and records its outcome.
    pub(crate) async fn edit(&mut self, plan: EditPlan<'_>, random: &mut StdRng) {
        self.recorded.find_home().await;
        let shared = self.recorded.shared.clone();
        let EditPlan { key, quorum, .. } = plan;
        let is_persisting = matches!(self.theme(), Some(Theme::Persisted(from)) if now() >= micros(from));
        let plan = EditPlan { ttl: plan.ttl.filter(|_| !is_persisting), ..plan };
        let change = if is_persisting && random.random_bool(0.5) {
            Some(Change::Persist)
        } else {
            self.draw(plan, random)
        };
        let Some(change) = change else { return };
        let ttl =
            plan.ttl.filter(|_| matches!(change, Change::Insert(_) | Change::Increment(_) | Change::Expire));
        let ttl_ms = ttl.map(|ttl| micros(ttl) / 1_000);
        let action = Action::Write { value: None, write: shared.recorder.new_write(), context: None, ttl_ms };
        let home = self.recorded.home();
        let id = self.call(key, quorum, quorum.w, shared.plan.timeout, action);
        shared.trace.note(now(), format_args!("#{id} is {change:?}"));
        self.note_edit(id, change, quorum, home);

        let edited = self.send_edit(EditPlan { ttl, ..plan }, change).await;
        self.check_home(id, quorum, quorum.w, home);
        if self.recorded.home() != home {
            self.note_edit(id, change, quorum, None);
        }
        let outcome = match &edited {
            Ok(()) => Outcome::Written { context: VersionVector::default() },
            Err(error) if error.nothing_was_written() => Outcome::Failed,
            Err(_) => Outcome::Unknown,
        };
        self.note(id, &outcome, edited.as_ref().err());
        shared.recorder.returned(id, now(), outcome);
        if let Err(error) = edited {
            self.has_failed(&error);
        }
    }

    /// Records what a get has shown.
    pub(super) fn note_sums(&self, id: usize, got: &Got) {
        let sums = got
            .last_write()
            .map(|value| sums(&value).expect("clients write only numbers"))
            .unwrap_or_default();
        self.recorded.shared.trace.note(now(), format_args!("#{id} shows {sums:x?}"));
        self.recorded.shared.recorder.with(|history| history.merging.sums.insert(id, sums));
    }

    fn theme(&self) -> Option<Theme> {
        self.recorded.shared.plan.merging.as_ref().map(|plan| plan.theme)
    }

    /// `None` if a counter has used up its digits.
    fn draw(&self, EditPlan { key, merging, ttl, .. }: EditPlan<'_>, random: &mut StdRng) -> Option<Change> {
        if merging.is_extended && ttl.is_some() && random.random_bool(0.3) {
            return Some(*pick(&[Change::Expire, Change::Expire, Change::Persist], random));
        }
        let used = self.terms_of(key);
        let term = match merging.kind {
            // Each field gets increments throughout the run, and so from many actors.
            Kind::HASH if self.theme() == Some(Theme::CrashLoop) => {
                Term { name: used % FIELDS, digit: used / FIELDS }
            }
            Kind::SET => Term { name: random.random_range(0..MEMBERS), digit: 0 },
            Kind::HASH => Term { name: used / INCREMENTS_PER_FIELD, digit: used % INCREMENTS_PER_FIELD },
            _ => Term { name: 0, digit: used },
        };
        let is_counter = merging.kind == Kind::STRING;
        let change = if !random.random_bool(self.recorded.shared.plan.mix.deletes) {
            if merging.kind == Kind::SET { Change::Insert(term) } else { Change::Increment(term) }
        } else if !is_counter && random.random_bool(0.6) {
            Change::Remove(term.name)
        } else if merging.has_plain_writes && random.random_bool(0.5) {
            if is_counter && random.random_bool(0.7) { Change::Set(term) } else { Change::BlindDelete }
        } else {
            Change::Delete
        };
        (term.digit < DIGITS).then_some(change)
    }

    /// How many edits of all workers have brought a term to this key.
    fn terms_of(&self, key: &KeyPlan) -> u32 {
        self.recorded.shared.recorder.with(|history| {
            let of_key =
                history.merging.edits.iter().filter(|(id, _)| history.operations[**id].key == key.name);
            of_key.map(|(_, edit)| u32::from(edit.change.term().is_some())).sum()
        })
    }

    fn note_edit(&self, id: usize, change: Change, quorum: QuorumPlan, home: Option<usize>) {
        let (read_counts, read_quorum) = self.counts(quorum, quorum.r, home);
        let edit = RecordedEdit { change, read_quorum, read_counts };
        self.recorded.shared.recorder.with(|history| history.merging.edits.insert(id, edit));
    }

    async fn send_edit(
        &self,
        EditPlan { key, merging, quorum, ttl }: EditPlan<'_>,
        change: Change,
    ) -> Result<(), Error> {
        let client = &self.recorded.client;
        let timeout = self.recorded.shared.plan.timeout;
        let target = client.merging(key_of(&key.name)).ttl(ttl).timeout(timeout);
        let target = with_quorum(target, quorum, quorum.r, (MergingKey::n, MergingKey::r, MergingKey::scope));
        let target = with_quorum(target, quorum, quorum.w, (MergingKey::n, MergingKey::w, MergingKey::scope));
        match (change, merging.kind) {
            (Change::Insert(term), _) => _ = target.add_members([term.name.to_string()]).await?,
            (Change::Increment(term), Kind::HASH) => {
                target.add_to_field(term.name.to_string(), term.amount()).await?;
            }
            (Change::Increment(term), _) => _ = target.add(term.amount()).await?,
            (Change::Set(term), _) => {
                let set =
                    Command::parse(b"set", &[term.amount().to_string().into()]).expect("it is a command");
                target.run(&[set]).await?;
            }
            (Change::Remove(name), Kind::HASH) => _ = target.remove_fields([name.to_string()]).await?,
            (Change::Remove(name), _) => _ = target.remove_members([name.to_string()]).await?,
            (Change::Delete, _) => _ = target.delete().await?,
            (Change::BlindDelete, _) => {
                let delete = client.delete(key_of(&key.name)).timeout(timeout);
                with_quorum(delete, quorum, quorum.w, (Put::n, Put::w, Put::scope)).await?;
            }
            (Change::Expire, _) => _ = target.expire(ttl.unwrap_or_default()).await?,
            (Change::Persist, _) => _ = target.persist().await?,
        }
        Ok(())
    }
}

fn sums(Value { kind, bytes, .. }: &Value) -> Option<BTreeMap<u32, u64>> {
    if *kind == Kind::STRING {
        return Some([(0, number(bytes)?)].into());
    }
    match Collection::decode(*kind, bytes)? {
        Collection::Set(members) => members.iter().map(|member| Some((number(member)?, 1))).collect(),
        Collection::Hash(fields) => {
            fields.iter().map(|(name, sum)| Some((number(name)?, number(sum)?))).collect()
        }
        Collection::List(_) | Collection::SortedSet(_) => None,
    }
}

fn number<N: std::str::FromStr>(digits: &Bytes) -> Option<N> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}
