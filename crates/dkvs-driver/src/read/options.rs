//! The options of a direct read, and its outcome for each key.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::coalesce::Coalescer;
use crate::error::Error;
use crate::quorum_keys::got::Got;
use crate::routing::snapshot::Chosen;

/// The settings that all keys of a read share.
#[derive(Clone, Copy)]
pub(crate) struct ReadOptions {
    pub(crate) chosen: Chosen,
    pub(crate) start: Instant,
    pub(crate) deadline: Instant,
    /// Whether an answer that needs TCP ends the read with [`long_answer`](crate::error::long_answer).
    pub(crate) is_short_only: bool,
}

/// How the read of one key has ended.
#[derive(Clone)]
pub(crate) enum ReadOutcome {
    /// R owners hold the same record.
    Agreed(Got),
    /// A server has to coordinate the get: the owners differ, or too few of them answer.
    Coordinate,
    /// The key needs a read of its own. An owner left it out of a batch, because the value is long, or not in that
    /// owner's cache.
    Alone,
    Failed(Error),
}

/// The gets of a client that wait for their batch to be sent. They share a batch if their quorum settings and timeouts
/// are equal.
pub(crate) type WaitingGets = Coalescer<(Chosen, Duration), WaitingGet>;

pub(crate) type WaitingGet = (ReadOptions, oneshot::Sender<ReadOutcome>);
