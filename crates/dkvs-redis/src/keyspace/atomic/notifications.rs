//! Notifies clients of a commit on a bundle: publishes its keyspace events, and updates the *tracked* keys, which
//! clients cache. A batch records both as *notes* while it runs.
//!
//! Each change of a bundle, even an expiry, is the commit of exactly one front end. That front end publishes the events
//! once the commit is decided. So an event describes a durable change, and is sent at most once. It is lost if the
//! outcome stays unknown.
//!
//! A batch whose events exceed its memory runs again as a long step, which has more. Events beyond that become a
//! [`Gap`], which disconnects their subscribers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use dkvs::ServerName;
use dkvs_commands::transaction::{Note, WorkingCopy};
use dkvs_commands::{Event, EventFlags};
use dkvs_core::keyspace::RegisterName;
use dkvs_core::numbering;
use dkvs_proto::message::channels::{Gap, Post, Team};
use dkvs_proto::message::front_end::{Published, Topic, TopicKind};
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;
use dkvs_transaction::hooks::{CommitStatus, Hooks, Notes};
use dkvs_transaction::jobs::{Job, Procedure, Returned};
use futures::future::BoxFuture;
use tokio::task::coop::consume_budget;

use super::Registers;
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
struct SetFlags(EventFlags);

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

    /// Keeps the bundle's follower from taking a client's own writes for changes by others, while they are committed.
    fn before_commit(&self, db: u8, notes: Notes<'_>) {
        for (key, writer) in own_writes(notes) {
            self.tracking.shield(db, key, writer);
        }
        if let Some(roots) = notes.roots {
            self.tracking.broadcasts.add_own_commit(db, roots);
        }
    }

    fn after_failed_commit(&self, db: u8, notes: Notes<'_>) {
        for (key, writer) in own_writes(notes) {
            self.tracking.unshield(db, key, writer);
        }
        if let Some(roots) = notes.roots {
            self.tracking.broadcasts.remove_own_commit(db, roots);
        }
    }

    fn announce<'a>(&'a self, db: u8, notes: Notes<'a>, status: CommitStatus) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            self.update_tracking(db, notes, status).await;
            if self.tracking.broadcasts.has_listeners(db) {
                self.broadcast(db, notes);
            }
            // Events may wait for other servers, so they follow all invalidations.
            if status == CommitStatus::Decided {
                self.publish_events(db, notes.all).await;
            }
        })
    }

    fn count_evicted(&self, keys: u64) {
        self.evicted_keys.fetch_add(keys, Ordering::Relaxed);
        self.inbox.count_evicted(keys);
    }

    fn first_among(&self, servers: &mut dyn Iterator<Item = &ServerName>) -> Option<ServerName> {
        self.peers.first_among(servers)
    }
}

impl Audience {
    async fn update_tracking(&self, db: u8, notes: Notes<'_>, status: CommitStatus) {
        let tracking = &self.tracking;
        for note in notes.all {
            match note {
                Note::Read(index, key, sighting) => {
                    if let Some(tracked) = notes.tracked::<TrackedCommand>(*index)
                        && status != CommitStatus::Unknown
                    {
                        tracking.add_sighted(db, key, tracked, *sighting);
                    }
                }
                Note::Written(key) => tracking.invalidate_written(db, key, None),
                Note::OwnWrite(index, key, rewrite) => {
                    let writer = no_loop(notes, *index);
                    tracking.invalidate_written(db, key, writer);
                    if let Some(writer) = writer
                        && status == CommitStatus::Decided
                    {
                        tracking.follow_own_write(db, key, writer, *rewrite);
                    }
                }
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
                Note::OwnWrite(index, key, _) => (key, no_loop(notes, *index).map(|it| it.reader.clone())),
                Note::AllWritten => return self.tracking.broadcasts.tell_all_stale(Some(db)),
                Note::Read(..) | Note::Event(..) | Note::EventsLost(..) => continue,
            };
            let sole_writer = written.entry(key.clone()).or_insert_with(|| writer.clone());
            sole_writer.take_if(|first| !writer.is_some_and(|writer| Arc::ptr_eq(first, &writer)));
        }
        self.tracking.broadcasts.tell(db, &written);
    }

    async fn publish_events(&self, db: u8, notes: &[Note]) {
        let peers = &self.peers;
        let number = numbering::number_of_stored(db);
        for note in notes {
            match note {
                Note::Event(event, key, flags) => {
                    for message in messages(number, *event, key, *flags) {
                        peers.wait_for_outboxes(&message.topic).await;
                        drop(peers.publish(Post::Message(Team::UNLIMITED, message)));
                    }
                }
                // Without a key, each channel is the prefix of those that the lost events had.
                Note::EventsLost(event, flags) => {
                    for message in messages(number, *event, b"", *flags) {
                        let gap =
                            Gap { team: Team::UNLIMITED, channel: message.topic, is_prefix: true, age_ms: 0 };
                        drop(peers.publish(Post::Gap(gap)));
                    }
                }
                Note::Read(..) | Note::Written(_) | Note::OwnWrite(..) | Note::AllWritten => {}
            }
            consume_budget().await;
        }
    }
}

/// The keys that clients with `NOLOOP` have written, each with its command.
fn own_writes(notes: Notes<'_>) -> impl Iterator<Item = (&Bytes, &TrackedCommand)> {
    notes.all.iter().filter_map(move |note| {
        let Note::OwnWrite(index, key, _) = note else { return None };
        Some((key, no_loop(notes, *index)?))
    })
}

/// The command of the transaction at `index`, if its client wants no invalidations for its own writes.
fn no_loop(notes: Notes<'_>, index: usize) -> Option<&TrackedCommand> {
    notes.tracked::<TrackedCommand>(index).filter(|tracked| tracked.has_no_loop)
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

    fn run(&self, _: &Bytes, copy: &mut WorkingCopy<'_>) -> Result<Returned, Failure> {
        copy.set_event_flags(self.0)?;
        Ok(Returned { answer: Ok(Reply::OK), messages: Vec::new(), may_have_written: true, calls: None })
    }
}
