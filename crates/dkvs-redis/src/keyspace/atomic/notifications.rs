//! Notifies clients of a commit on a bundle: publishes its keyspace events, and updates the *tracked* keys, which
//! clients cache. A batch records both as *notes* while it runs.
//!
//! Each change of a bundle, even an expiry, is the commit of exactly one front end. That front end publishes the events
//! once the commit is decided. So an event describes a durable change, and is sent at most once. It is lost if the
//! outcome stays unknown.

use std::sync::Arc;

use bytes::Bytes;
use dkvs_commands::transaction::{Note, WorkingCopy};
use dkvs_commands::{Event, EventFlags};
use dkvs_core::membership::features::NOTIFICATIONS_PROTOCOL;
use dkvs_proto::message::front_end::{Published, Topic, TopicKind};
use dkvs_resp::Reply;
use tokio::task::coop::consume_budget;

use super::Registers;
use super::batch::Batch;
use super::jobs::{Job, Procedure, Returned};
use crate::failure::Failure;
use crate::keyspace::RegisterName;
use crate::tracking::Tracking;

/// The recipients of notifications about changes in bundles: tracking clients and subscribers.
#[derive(Clone)]
pub(crate) struct Audience {
    pub(crate) tracking: Arc<Tracking>,
    /// Sends a message to the subscribers of all servers, and waits for none.
    pub(crate) publish: Arc<dyn Fn(Published) + Send + Sync>,
}

/// How much of a batch's run has taken effect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CommitStatus {
    Decided,
    /// The batch's reads get their replies, but its deletions of expired keys were refused.
    OnlyReads,
    /// The batch's commit may take effect now, later or never.
    Unknown,
}

/// The procedure that stores new flags.
struct SetFlags(EventFlags);

impl Registers {
    /// `CONFIG GET notify-keyspace-events`
    pub(crate) async fn event_flags(&self, bundle: &RegisterName) -> Result<EventFlags, Failure> {
        Ok(EventFlags::of(bundle.register(&self.cluster, None).open().await?.slot.value.as_ref()))
    }

    /// `CONFIG SET notify-keyspace-events`
    pub(crate) async fn set_event_flags(
        self: &Arc<Self>,
        bundle: RegisterName,
        flags: EventFlags,
    ) -> Result<(), Failure> {
        if self.event_flags(&bundle).await? == flags {
            return Ok(());
        }
        if !self.cluster.ring().features().speaks(NOTIFICATIONS_PROTOCOL) {
            return Err(Failure::unsupported(
                "keyspace notifications need all servers to speak protocol 18: upgrade the others",
            ));
        }
        self.run_job(bundle, Job::Procedure(Arc::new(SetFlags(flags)))).await.map(drop)
    }

    /// Acts on the notes of a run, before any of its clients gets a reply.
    pub(super) async fn announce(&self, db: u8, batch: &Batch, notes: &[Note], status: CommitStatus) {
        let tracking = &self.audience.tracking;
        for note in notes {
            match note {
                Note::Read(index, key, sighting) => {
                    if let Some(read) = &batch.transactions[*index].read
                        && status != CommitStatus::Unknown
                    {
                        tracking.add_sighted(db, key, read, *sighting);
                    }
                }
                Note::Written(key) => tracking.invalidate_written(db, key),
                Note::AllWritten => tracking.invalidate_bundle(db).await,
                Note::Event(..) | Note::EventsLost if status != CommitStatus::Decided => {}
                Note::Event(event, key, flags) => self.publish_event(db, *event, key, *flags),
                Note::EventsLost => tracing::warn!(
                    db,
                    "some keyspace notifications are lost, because one step had more than the memory for messages"
                ),
            }
            consume_budget().await;
        }
    }

    fn publish_event(&self, bundle: u8, event: Event, key: &[u8], flags: EventFlags) {
        let db = flags.channel_db(bundle);
        let publish = |kind: &str, subject: &[u8], payload: &[u8]| {
            let name = [format!("__{kind}@{db}__:").as_bytes(), subject].concat().into();
            let topic = Topic { kind: TopicKind::Channel, name };
            (self.audience.publish)(Published { topic, payload: Bytes::copy_from_slice(payload) });
        };
        if flags.has('K') {
            publish("keyspace", key, event.name.as_bytes());
        }
        if flags.has('E') {
            publish("keyevent", event.name.as_bytes(), key);
        }
    }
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
