//! `import --follow`: after the first pass over all keys, it keeps copying what changes.
//!
//! Each later pass copies the keys that the [witness](super::witness) suspects. Any failure of Redis makes suspects of
//! all keys. Ctrl-C asks for a last pass, and for the [proof](super::proof).

use std::sync::Arc;
use std::time::{Duration, Instant};

use dkvs::Bytes;
use futures::future::try_join;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::destination::Destination;
use super::import::{Copied, Import};
use super::lag::Lag;
use super::listener::Names;
use super::sides::Sides;
use super::single_keys::Access;
use super::stock::Stock;
use super::witness::{Suspects, Witness};
use crate::bundle::{self, Difference, OutgoingBundle};
use crate::error::Error;
use crate::terminal::{ctrl_c, grouped, note, stop_signal};

/// The names that are read and patched together.
const BATCH_KEYS: usize = 2_000;

/// The patches in flight. One runs and fetches its pages while the other is committed.
const PATCHES_MAX: usize = 2;

/// Passes begin at most this often.
const PERIOD_MIN: Duration = Duration::from_millis(100);

/// Redis may rest for as long as a pass has read from it, up to this limit. So a large key that keeps changing does
/// not keep Redis busy.
const REST_MAX: Duration = Duration::from_secs(1);

/// How long the import tries again after Redis has failed, and its pause before each attempt.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
const OUTAGE_PAUSE: Duration = Duration::from_millis(500);

struct Follower<'a, 'c> {
    import: &'a mut Import<'c>,
    /// Says whether the user has asked for the end.
    is_ending: watch::Receiver<bool>,
    lag: &'a Lag,
    /// The most keys that Redis has had.
    most: Stock,
    /// How long the present pass has read from Redis.
    read_time: Duration,
    followed: u64,
}

/// Keeps a pass from copying the loss of most keys.
struct Guard<'a> {
    most: &'a Stock,
    /// Set if Redis may lose them, as long as this witness hears the name of each.
    witness: Option<&'a Witness>,
}

/// Returns the result of the first pass, and the number of changed keys since.
pub(super) async fn follow(import: &mut Import<'_>) -> Result<(Copied, u64), Error> {
    let mut stop = std::pin::pin!(stop_signal());
    let begun = Instant::now();
    let first_pass = async {
        import.listen().await?;
        Ok::<_, Error>((Stock::of(&import.sides), import.copy_all().await?))
    };
    let (most, copied) = tokio::select! {
        biased;
        () = &mut stop => return Err(Error::Interrupted { can_resume: false }),
        passed = Box::pin(first_pass) => passed?,
    };
    note(
        "all keys are copied, and changes follow. To move, stop the clients of Redis, and then press Ctrl-C here",
    );
    let lag = Lag::new(begun);
    let (end, is_ending) = watch::channel(false);
    let signals = async {
        stop.await;
        lag.interrupt("\ncopying the last changes; another Ctrl-C gives up");
        end.send_replace(true);
        ctrl_c().await;
    };
    let mut follower =
        Follower { import, is_ending, lag: &lag, most, read_time: Duration::ZERO, followed: 0 };
    tokio::select! {
        biased;
        () = signals => return Err(Error::Interrupted { can_resume: false }),
        ended = Box::pin(follower.run()) => ended?,
        () = lag.show() => {}
    }
    Ok((copied, follower.followed))
}

impl Follower<'_, '_> {
    /// Makes passes until the proof has succeeded.
    async fn run(&mut self) -> Result<(), Error> {
        let mut failing_since = None;
        loop {
            let is_last = *self.is_ending.borrow();
            let begun = Instant::now();
            let mut ended = Box::pin(self.copy_changes(failing_since.is_some())).await;
            if ended.is_ok() && is_last {
                ended = Box::pin(self.import.prove()).await;
            }
            match ended {
                Ok(()) if is_last => return Ok(()),
                Ok(()) => {
                    failing_since = None;
                    let period = (self.read_time + self.read_time.min(REST_MAX)).max(PERIOD_MIN);
                    let pause = period.saturating_sub(begun.elapsed());
                    let _may_be_cut_short =
                        timeout(pause, self.is_ending.wait_for(|is_ending| *is_ending)).await;
                }
                Err(Error::Redis(reason)) if failing_since.is_none() => {
                    self.lag.interrupt(&format!("reading all keys again, because of {reason}"));
                    failing_since = Some(Instant::now());
                }
                Err(Error::Redis(_)) if failing_since.is_some_and(|since| since.elapsed() < OUTAGE_MAX) => {
                    sleep(OUTAGE_PAUSE).await;
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Copies at least the changes so far.
    async fn copy_changes(&mut self, has_failed: bool) -> Result<(), Error> {
        let begun = Instant::now();
        let earlier = Stock::of(&self.import.sides);
        self.most.raise(earlier.clone());
        let suspects = if has_failed {
            self.reconnect().await.map(|()| Suspects::ALL)?
        } else {
            self.import.suspects().await?
        };
        if suspects.names().is_some() && self.may_shrink() {
            self.most = earlier;
        }
        self.read_time = begun.elapsed();
        self.check_seals().await?;
        if let Some(names) = suspects.names() {
            self.followed += suspects.count;
            Box::pin(self.copy_named(names)).await?;
        } else {
            if suspects.heard.is_some() {
                self.lag
                    .interrupt("reading all keys again, because Redis has flushed or swapped some database");
            }
            if self.may_shrink() {
                Box::pin(self.excuse_named(suspects.heard.as_ref())).await?;
            }
            self.most.check(&Stock::of(&self.import.sides))?;
            Box::pin(self.copy_all()).await?;
        }
        self.lag.note_pass(begun, self.import.sides.findings.unsettled.first());
        Ok(())
    }

    /// Whether Redis may lose most of its keys, as long as it names each.
    fn may_shrink(&self) -> bool {
        self.most.is_few() || self.import.options.may_lose
    }

    /// Leaves the keys that single commands have deleted out of the stock: those that the copy has lost already, and
    /// those that Redis has just named, if the flush may have been a neighbor's.
    async fn excuse_named(&mut self, heard: Option<&Names>) -> Result<(), Error> {
        let mut in_copy = 0;
        for db in &self.import.sealed {
            in_copy += self.import.sides.cluster.bundle_key_count(*db).await.map_err(Error::of_registers)?;
        }
        self.most.limit_to(in_copy);
        let Some(heard) = heard.filter(|_| !self.import.moves_all()) else { return Ok(()) };
        for batch in heard.batches(BATCH_KEYS)? {
            let batch = batch?;
            for db in &self.import.sealed {
                let values = bundle::look_up(self.import.sides.cluster, *db, &batch).await?;
                self.most.excuse(values.iter().flatten().count() as u64);
            }
        }
        Ok(())
    }

    async fn reconnect(&mut self) -> Result<(), Error> {
        if !self.import.sides.sources.reopen().await? {
            note("Redis has restarted or failed over. If it has lost some writes, DKVS will lose them too");
        }
        self.import.listen().await
    }

    /// Fails if a client has written to a database of the cluster. Seals those that have got their first keys in Redis.
    async fn check_seals(&mut self) -> Result<(), Error> {
        let Import { sides, patcher, sealed, .. } = &mut *self.import;
        for route in &sides.routes {
            let db = route.bundle().expect("only bundles are followed");
            if !sealed.insert(db) {
                patcher.check_seal(db).await?;
                continue;
            }
            patcher.seal(db, None).await?;
            if sides.cluster.is_in_use(route.section).await? {
                return Err(Error::written_by_client(route.number));
            }
        }
        Ok(())
    }

    /// Copies or deletes these keys in each database. It reads the next batch while earlier ones are committed.
    async fn copy_named(&mut self, names: &Names) -> Result<(), Error> {
        let may_shrink = self.may_shrink();
        let Import { sides, patcher, witness, .. } = &mut *self.import;
        let guard = Guard { most: &self.most, witness: witness.as_ref().filter(|_| may_shrink) };
        let read_time = &mut self.read_time;
        let (sender, mut patches) = mpsc::channel(1);
        let read = async move {
            for batch in names.batches(BATCH_KEYS)? {
                let batch = batch?;
                for route in sides.routes.clone() {
                    let mut into = Destination::new(sides.cluster, route, Access::Replace, 0);
                    let begun = Instant::now();
                    let gone = sides.read_named(&batch, &mut into).await?;
                    *read_time += begun.elapsed();
                    let collected = into.collected().await?.expect("only bundles are followed");
                    if guard.allows_patch(sides).await? {
                        let _patch_may_have_failed = sender.send((collected, gone)).await;
                    } else {
                        sides.findings.unsettled.extend(gone);
                    }
                }
            }
            Ok::<_, Error>(())
        };
        let patches = stream::poll_fn(|cx| patches.poll_recv(cx));
        let applied =
            patches.map(|(collected, gone)| patcher.apply(collected, gone)).buffer_unordered(PATCHES_MAX);
        // A patch that was dropped could still be committed after a later one. So a failed read lets them all end.
        let (read, ()) = try_join(read.map(Ok), applied.try_collect()).await?;
        read
    }

    /// Reads all keys, and patches those that differ.
    async fn copy_all(&mut self) -> Result<(), Error> {
        let may_shrink = self.may_shrink();
        let Import { sides, patcher, witness, .. } = &mut *self.import;
        let guard = Guard { most: &self.most, witness: witness.as_ref().filter(|_| may_shrink) };
        let mut copied = Copied::default();
        for route in sides.routes.clone() {
            let mut into = Destination::new(sides.cluster, route, Access::Replace, 0);
            sides.read_all(&mut into).await?;
            let wanted = Arc::new(into.collected().await?.expect("only bundles are followed"));
            if !guard.allows_patch(sides).await? {
                return Ok(());
            }
            let mut found =
                OutgoingBundle::open(sides.cluster, wanted.db).await.map_err(Error::of_registers)?;
            let mut patch = patcher.begin(wanted.clone());
            let visit = async |key: Bytes, difference, value| {
                if sides.findings.unsettled.contains(&key) {
                    return Ok(());
                }
                into.effects.count(key.clone(), difference);
                if difference == Difference::Same { Ok(()) } else { patch.push(key, value).await }
            };
            bundle::compare(&wanted, &mut found, visit).await.map_err(Error::of_registers)?;
            patch.flush().await?;
            copied.add(&into.effects);
        }
        let Copied { written, deleted, .. } = copied;
        note(&format!(
            "all keys are copied again: {} written, {} deleted",
            grouped(written),
            grouped(deleted)
        ));
        self.followed += written + deleted;
        Ok(())
    }
}

impl Guard<'_> {
    /// This must come between a read and its patch, because Redis may lose its keys at any time. Returns `false` if it
    /// has just flushed or swapped some database. The next pass then reads all keys, and decides.
    async fn allows_patch(&self, sides: &mut Sides<'_>) -> Result<bool, Error> {
        sides.sources.refresh().await?;
        match (self.most.check(&Stock::of(sides)), self.witness) {
            (Err(_), Some(witness)) => witness.has_heard_all(sides).await,
            (checked, _) => checked.map(|()| true),
        }
    }
}
