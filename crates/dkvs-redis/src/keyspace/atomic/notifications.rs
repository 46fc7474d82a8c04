//! Notifies clients of a commit on a bundle: publishes its keyspace events, and updates the *tracked* keys, which
//! clients cache. A batch records both as *notes* while it runs.
//!
//! The bundle's writer publishes the events once the commit is decided, so they describe durable changes, in their
//! order. If it never learns the outcome, their subscribers are disconnected. Each front end has its own table of
//! tracked keys, and the writer sends it the notes.
//!
//! A batch whose events exceed its memory runs again as a long step, which has more. Events beyond that become a
//! [`Gap`], which disconnects their subscribers.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use dkvs::ServerName;
use dkvs_commands::transaction::{KeyUse, Note, WorkingCopy};
use dkvs_commands::{Event, EventFlags};
use dkvs_core::keyspace::RegisterName;
use dkvs_core::numbering;
use dkvs_proto::message::channels::{EventSource, Gap, Post, Team};
use dkvs_proto::message::front_end::{Published, Topic, TopicKind};
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;
use dkvs_transaction::hooks::{Hooks, Notes};
use dkvs_transaction::jobs::{Job, Procedure, Returned};
use dkvs_transaction::tracked::Tracked;
use futures::future::BoxFuture;
use tokio::task::coop::consume_budget;

use super::Registers;
use crate::commands::relayed::RelayedProcedure;
use crate::inbox::Inbox;
use crate::peers::Peers;
use crate::tracking::{TrackedCommand, Tracking, Written};

/// The recipients of notifications about changes in bundles: tracking clients, subscribers and counters.
pub(crate) struct Audience {
    pub(crate) tracking: Arc<Tracking>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) evicted_keys: Arc<AtomicU64>,
    pub(crate) inbox: Inbox,
}

/// The procedure that stores new flags.
pub(crate) struct SetFlags(pub(crate) EventFlags);

impl Registers {
    /// `CONFIG GET notify-keyspace-events`
    pub(crate) async fn event_flags(&self, bundle: &RegisterName) -> Result<EventFlags, Failure> {
        Ok(EventFlags::of(self.cluster.register_named(bundle, None).open().await?.slot.value.as_ref()))
    }

    /// `CONFIG SET notify-keyspace-events`
    pub(crate) async fn set_event_flags(
        &self,
        bundle: RegisterName,
        flags: EventFlags,
    ) -> Result<(), Failure> {
        self.transactions.run_job(bundle, Job::Procedure(Arc::new(SetFlags(flags)))).await.map(drop)
    }
}

impl Hooks for Audience {
    fn has_tracked_keys(&self, db: u8) -> bool {
        self.tracking.has_keys_in(db) || self.tracking.broadcasts.has_listeners(db)
    }

    fn track<'a>(&'a self, db: u8, notes: Notes<'a>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if self.tracking.reader_count() > 0 {
                self.update_tracking(db, notes).await;
            }
            if self.tracking.broadcasts.has_listeners(db) {
                self.broadcast(db, notes);
            }
        })
    }

    fn lose_reads(&self, command: &dyn Tracked) {
        if let Some(command) = (command as &dyn Any).downcast_ref() {
            self.tracking.invalidate_reply(command);
        }
    }

    fn publish_events<'a>(
        &'a self,
        db: u8,
        term_version: Option<u64>,
        notes: &'a [Note],
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let db = numbering::number_of_stored(db);
            for note in notes {
                if let Note::Event(event, key, flags) = note {
                    for message in messages(db, *event, key, *flags) {
                        self.peers.wait_for_outboxes(&message.topic).await;
                        drop(self.peers.publish(match term_version {
                            Some(version) => Post::Event(EventSource { db, version }, message),
                            None => Post::Message(Team::UNLIMITED, message),
                        }));
                    }
                    consume_budget().await;
                } else if let Note::EventsLost(event, flags) = note {
                    self.publish_gaps(db, *event, *flags);
                }
            }
        })
    }

    fn lose_events(&self, db: u8, notes: &[Note]) {
        let mut kinds = Vec::new();
        for note in notes {
            if let Note::Event(event, _, flags) | Note::EventsLost(event, flags) = note
                && !kinds.contains(&(event, flags))
            {
                kinds.push((event, flags));
                self.publish_gaps(numbering::number_of_stored(db), *event, *flags);
            }
        }
    }

    fn count_evicted(&self, keys: u64) {
        self.evicted_keys.fetch_add(keys, Ordering::Relaxed);
        self.inbox.count_evicted(keys);
    }

    fn first_among(&self, servers: &mut dyn Iterator<Item = &ServerName>) -> Option<ServerName> {
        self.peers.first_among(servers)
    }

    fn own_name(&self) -> BoxFuture<'_, String> {
        Box::pin(async { self.peers.reachable_name().await.unwrap_or_default() })
    }

    fn takes_part(&self) -> bool {
        true
    }
}

impl Audience {
    async fn update_tracking(&self, db: u8, notes: Notes<'_>) {
        let tracking = &self.tracking;
        for note in notes.all {
            match note {
                Note::Read(read) => {
                    if let Some(tracked) = notes.tracked(read.transaction) {
                        tracking.add_read(db, read, tracked);
                    }
                }
                Note::Written(key) => tracking.invalidate_written(db, key),
                Note::OwnWrite(write) => match no_loop(notes, write) {
                    Some(writer) => tracking.follow_own_write(db, write, writer),
                    None => tracking.invalidate_written(db, &write.key),
                },
                Note::AllWritten => tracking.invalidate_bundle(db).await,
                Note::Event(..) | Note::EventsLost(..) => {}
            }
            consume_budget().await;
        }
    }

    fn broadcast(&self, db: u8, notes: Notes<'_>) {
        let mut written = Written::new();
        for note in notes.all {
            let (key, writer) = match note {
                Note::Written(key) => (key, None),
                Note::OwnWrite(write) => (&write.key, no_loop(notes, write).map(|it| it.reader.clone())),
                Note::AllWritten => return self.tracking.broadcasts.tell_all_stale(Some(db)),
                Note::Read(..) | Note::Event(..) | Note::EventsLost(..) => continue,
            };
            let sole_writer = written.entry(key.clone()).or_insert_with(|| writer.clone());
            sole_writer.take_if(|first| !writer.is_some_and(|writer| Arc::ptr_eq(first, &writer)));
        }
        self.tracking.broadcasts.tell(db, &written);
    }

    fn publish_gaps(&self, db: u8, event: Event, flags: EventFlags) {
        // Without a key, each channel is the prefix of those that the lost events had.
        for message in messages(db, event, b"", flags) {
            let gap = Gap { team: Team::UNLIMITED, channel: message.topic, is_prefix: true, age_ms: 0 };
            drop(self.peers.publish(Post::Gap(gap)));
        }
    }
}

/// The command that has made a write, if its client is here and wants no invalidation for it.
fn no_loop<'a>(notes: Notes<'a>, write: &KeyUse) -> Option<&'a TrackedCommand> {
    notes.tracked::<TrackedCommand>(write.transaction).filter(|tracked| tracked.has_no_loop)
}

/// The messages that the flags ask for.
fn messages(db: u8, event: Event, key: &[u8], flags: EventFlags) -> impl Iterator<Item = Published> + use<> {
    let message = |kind: &str, subject: &[u8], payload: &[u8]| {
        let name = [format!("__{kind}@{db}__:").as_bytes(), subject].concat().into();
        Published {
            topic: Topic { kind: TopicKind::Channel, name },
            payload: Bytes::copy_from_slice(payload),
        }
    };
    let by_key = flags.has('K').then(|| message("keyspace", key, event.name.as_bytes()));
    let by_event = flags.has('E').then(|| message("keyevent", event.name.as_bytes(), key));
    by_key.into_iter().chain(by_event)
}

impl Procedure for SetFlags {
    fn carried_len(&self) -> usize {
        0
    }

    fn is_quick(&self) -> bool {
        true
    }

    fn is_read_only(&self) -> bool {
        false
    }

    fn encode(&self) -> Option<Bytes> {
        Some(RelayedProcedure::SetFlags(self.0.to_string()).encode())
    }

    fn run(&self, _: &Bytes, copy: &mut WorkingCopy<'_>) -> Result<Returned, Failure> {
        copy.set_event_flags(self.0)?;
        Ok(Returned { answer: Ok(Reply::OK), messages: Vec::new(), may_have_written: true, calls: None })
    }
}
