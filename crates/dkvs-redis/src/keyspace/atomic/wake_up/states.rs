//! The sequence of states of a register that blocked clients wait on. It may skip some states, but never the last.
//!
//! The states come from a watch. But each change costs a watch a message to and from each owner, which is about half
//! the work of a lone write. So while a bundle changes often, and only in keys that nobody here awaits, it is polled
//! instead. The first change of an awaited key is then seen up to [`POLL_PAUSE`] later, and brings the watch back.

use std::time::Duration;

use dkvs::register::Value;
use dkvs_commands::{Command, Reply};
use dkvs_driver::{Error, RegisterDriver};
use dkvs_transaction::failure::Failure;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tokio::time::{Instant, sleep};

use super::READ_PAUSE;

const POLL_PAUSE: Duration = Duration::from_millis(50);

/// Polling begins after a period with `WATCHED_CHANGES_MAX` changes of other keys: two for each poll that the period
/// would have had. It ends after a period in which less than half of the polls found a change.
const PERIOD: Duration = Duration::from_millis(500);
const WATCHED_CHANGES_MAX: usize = 20;
const POLLED_CHANGES_MIN: usize = 5;

/// Blocked clients get an error after an outage of this length, as the readers of a watch do.
const OUTAGE_MAX: Duration = Duration::from_secs(10);

/// A stream of states, each a short value, a descriptor or nothing.
type Values = BoxStream<'static, Result<Option<Value>, Failure>>;

pub(super) struct States {
    register: RegisterDriver,
    values: Values,
    is_polled: bool,
    period_start: Instant,
    /// The changes of other keys in this period.
    changes: usize,
}

impl States {
    pub(super) fn new(register: RegisterDriver) -> Self {
        let values = watched(register.clone());
        Self { register, values, is_polled: false, period_start: Instant::now(), changes: 0 }
    }

    /// Waits for the next state, beginning with the current one. It is cancel safe.
    pub(super) async fn next(&mut self) -> Result<Option<Value>, Failure> {
        self.values.next().await.unwrap_or(Err(Failure::STOPPING))
    }

    /// Records that an awaited key may have changed in the last state.
    pub(super) fn note_awaited_change(&mut self) {
        self.begin_period(false);
    }

    /// Records a state in which no awaited key has changed. `is_change` is false if a poll found no change at all.
    pub(super) fn note_other_state(&mut self, is_change: bool) {
        self.changes += usize::from(is_change);
        if self.period_start.elapsed() >= PERIOD {
            let changes_min = if self.is_polled { POLLED_CHANGES_MIN } else { WATCHED_CHANGES_MAX };
            self.begin_period(self.changes >= changes_min);
        }
    }

    fn begin_period(&mut self, is_polled: bool) {
        if is_polled != self.is_polled {
            let register = self.register.clone();
            self.values = if is_polled { polled(register) } else { watched(register) };
        }
        self.is_polled = is_polled;
        self.period_start = Instant::now();
        self.changes = 0;
    }
}

fn watched(register: RegisterDriver) -> Values {
    // The reply to `FetchStored` includes the time, so the watch reports every version, even consecutive ones without a
    // value.
    let begin = move || {
        let mut watch = register.watch_reply(&Command::FetchStored);
        async move {
            let first = watch.next().await.transpose()?;
            Ok(stream::iter(first.map(Ok)).chain(watch).map_err(Failure::from))
        }
    };
    let replies = stream::once(outlast_outage(begin)).try_flatten();
    replies.map(|reply| value_in(reply?)).boxed()
}

fn polled(register: RegisterDriver) -> Values {
    let values = stream::unfold(register, |register| async {
        sleep(POLL_PAUSE).await;
        let opened = outlast_outage(|| register.open()).await;
        Some((opened.map(|opened| opened.slot.value), register))
    });
    values.boxed()
}

fn value_in(reply: Reply) -> Result<Option<Value>, Failure> {
    let Reply::Timed(value, _) = reply else {
        return Err(Failure::fixed("ERR the owners of the key have not told its value"));
    };
    Ok(value)
}

/// Repeats a read while the cluster is unavailable, up to [`OUTAGE_MAX`].
pub(super) async fn outlast_outage<A, F>(read: impl Fn() -> F) -> Result<A, Failure>
where
    F: Future<Output = Result<A, Error>>,
{
    let began = Instant::now();
    loop {
        match read().await {
            Err(error) if !error.ends_watch() && began.elapsed() < OUTAGE_MAX => {}
            read => return Ok(read?),
        }
        sleep(READ_PAUSE).await;
    }
}
