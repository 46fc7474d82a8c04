//! Writes a disk's commits into the history and the trace.

use std::sync::Arc;

use bytes::Bytes;
use dkvs_core::causal::record::Record;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_fake_disk::{Observer, Tree};
use dkvs_proto::register::Head;
use dkvs_replica::{Kept, StoredRecord};
use dkvs_storage::{Batch, Durability, Keyspace};

use super::{pages, registers};
use crate::history::writers::Claim;
use crate::history::{Reaped, Stored};
use crate::names::name_of;
use crate::recorder::Recorder;
use crate::trace::{Trace, now};

#[derive(Debug)]
pub(super) struct Recording {
    pub(super) server: ServerIndex,
    pub(super) recorder: Arc<Recorder>,
    pub(super) trace: Arc<Trace>,
}

impl Observer for Recording {
    fn now_us(&self) -> u64 {
        now()
    }

    fn begins(&self, visible: &Tree, batch: &Batch) {
        self.note_pages(visible, batch);
        for (keyspace, key, value) in batch.writes() {
            let Some(value) = value else {
                self.replaces(visible, keyspace, key, &Record::new());
                continue;
            };
            let (hint_for, key, record, own) = match keyspace {
                Keyspace::Records => match dkvs_replica::decode_entry(key, value) {
                    Some(entry) => {
                        self.replaces(visible, keyspace, key, &entry.record);
                        (None, entry.key, entry.record, entry.own)
                    }
                    None => continue,
                },
                Keyspace::Hints => match dkvs_replica::decode_kept(key, value) {
                    Some(Kept { target, key, record: Some(record), own }) => (Some(target), key, record, own),
                    Some(Kept { record: None, .. }) | None => continue,
                },
                Keyspace::Registers => {
                    self.note_state(value);
                    continue;
                }
                Keyspace::Meta
                | Keyspace::RegistersDue
                | Keyspace::Pages
                | Keyspace::Tombstones
                | Keyspace::Expiries => continue,
            };
            let Self { recorder, server, .. } = self;
            recorder.seen(&key, &record);
            if let Some(own) = own {
                recorder.numbers(*server, own.actor.incarnation);
            }
            let vv = record.vv().clone();
            recorder.stores(*server, &key, Stored { at: now(), hint_for, vv });
        }
    }

    fn ends(&self, batch: &Batch, durability: Durability) {
        for (keyspace, store_key, value) in batch.writes() {
            if keyspace == Keyspace::Meta && store_key == "view" {
                let server = self.server.as_usize();
                self.recorder.with(|history| _ = history.merging.first_views.entry(server).or_insert(now()));
            }
            let bytes = value.cloned().unwrap_or_default();
            self.trace.note_bytes(now(), &bytes, || {
                let what = match dkvs_replica::decode_entry(store_key, &bytes) {
                    Some(StoredRecord { key, record, .. }) => {
                        let siblings: Vec<_> =
                            record.siblings().iter().map(|sibling| (sibling.dot, sibling.write.op)).collect();
                        format!("{key:?} = {siblings:?} of {:?}", record.vv())
                    }
                    None if keyspace == Keyspace::Registers => registers::in_words(store_key, value),
                    None => format!("{keyspace:?} {store_key:?}"),
                };
                format!("disk of server-{} ({durability:?}): {what}", self.server.as_usize())
            });
        }
    }
}

impl Recording {
    fn note_state(&self, state: &Bytes) {
        let Ok(head) = Head::read(state) else { return };
        self.recorder.with(|history| {
            if let Some(holders) = history.registers.undecided.get_mut(&head.ballot) {
                holders.insert(self.server);
            }
        });
    }

    fn note_pages(&self, visible: &Tree, batch: &Batch) {
        let dangling = pages::dangling(visible, batch);
        self.recorder.with(|history| {
            history.registers.dangling.extend(dangling.into_iter().map(|id| (self.server, now(), id)));
            for page in pages::written(batch) {
                history.registers.pages.entry(page.id()).or_default().extend(page.bytes().last_chunk());
            }
            for (db, header) in pages::headers(batch) {
                let claim = Claim { at: now(), server: header.server };
                history.registers.writers.claims.entry((db, header.term)).or_insert(claim);
            }
        });
    }

    /// Notes in the history when an entry is forgotten. An entry is forgotten if the one that replaces it
    /// knows none of its events. One batch may forget a key and write it anew.
    fn replaces(&self, visible: &Tree, keyspace: Keyspace, key: &Bytes, by: &Record) {
        let held = visible.get(&(keyspace, key.clone()));
        let entry = held.and_then(|value| dkvs_replica::decode_entry(key, value));
        let is_forgotten = |held: &Record| {
            by.vv().is_empty()
                || held.is_deleted(u64::MAX) && !held.vv().iter().any(|dot| by.vv().covers(dot))
        };
        if let Some(StoredRecord { key, record, .. }) = entry.filter(|entry| is_forgotten(&entry.record))
            && keyspace == Keyspace::Records
        {
            let Self { recorder, server, .. } = self;
            let key = name_of(&key);
            recorder.reaps(Reaped { server: *server, at: now(), key, record });
        }
    }
}
