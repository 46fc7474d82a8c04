//! Watches: streams of a key's states, without polling.
//!
//! ```text
//!   watcher ─┐                      ┌─> session ── parked ──> owner A
//!   watcher ─┼─> feed of the key ───┼─> session ── parked ──> owner B      a session has all keys of its owner
//!   watcher ─┘                      └─> session ── parked ──> owner C
//! ```
//! Each owner sends a notice when its copy changes. A [`feed`] takes a state once a read quorum has told the same. If
//! the owners differ for long, or too few of them can be heard, it reads the key instead. So notices only make it quick
//! and quiet: a lost owner, a new ring or an older release costs reads, and no state.
//!
//! Invariants:
//! - A feed moves only to a state that [`order`] proves to be later.
//! - A feed rests only while a read quorum of the owners tells its state, and none tells a later one.

pub(crate) mod key;

mod cursor;

pub(crate) mod subscription;

mod feed;

mod order;

mod session;

pub(crate) mod shared;

pub(crate) mod state;

mod reads;

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use tokio::time::sleep;

pub use self::cursor::{Cursor, CursorParseError};
use crate::error::Error;

/// The pause before a watch that could not begin tries again.
const BEGIN_PAUSE: Duration = Duration::from_millis(500);

/// The states of a key, as a [`Stream`]. It may skip states, but never misses the last one, and never goes back.
///
/// An error says that the watch cannot begin, or has had no quorum for ten seconds. It goes on trying, and tells each
/// outage once. The stream ends only after an error that [is final](Error::ends_watch).
#[must_use = "a watch begins when it is polled"]
pub struct Watch<T>(BoxStream<'static, Result<T, Error>>);

/// One kind of watcher.
pub(crate) trait Watcher: Send + 'static {
    type Item: Send + 'static;

    /// The next state, or `None` if it is none for this watcher. It must be safe to call again after an error.
    fn step(&mut self) -> impl Future<Output = Result<Option<Self::Item>, Error>> + Send;
}

impl<T: Send + 'static> Watch<T> {
    pub(crate) fn of<W: Watcher<Item = T>>(watcher: W) -> Self {
        let next = |state: Option<(W, bool)>| async {
            let (mut watcher, mut has_failed) = state?;
            loop {
                if has_failed {
                    sleep(BEGIN_PAUSE).await;
                }
                match watcher.step().await {
                    Ok(Some(item)) => return Some((Ok(item), Some((watcher, false)))),
                    Ok(None) => has_failed = false,
                    Err(error) if error.ends_watch() => return Some((Err(error), None)),
                    Err(_) if has_failed => {}
                    Err(error) => return Some((Err(error), Some((watcher, true)))),
                }
            }
        };
        Self(stream::unfold(Some((watcher, false)), next).fuse().boxed())
    }

    /// The next state. It is cancel safe.
    pub async fn next(&mut self) -> Option<Result<T, Error>> {
        self.0.next().await
    }
}

impl<T> Stream for Watch<T> {
    type Item = Result<T, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(cx)
    }
}

impl<T> std::fmt::Debug for Watch<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Watch")
    }
}
