//! `WAIT`: how many owners hold this connection's writes.
//!
//! A write is acknowledged once W owners hold it. Redis does not count the primary, so `WAIT` reports one less. If the
//! client wants more, the front end reads each key with R set to that many owners. Read repair brings them up to date,
//! and the read completes once they agree. A change of a register counts as held by a majority.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use crate::commands::spec::Running;
use crate::commands::tasks::each;
use crate::failure::Failure;
use crate::session::{Keys, Writes};
use crate::store::Numbers;
use dkvs_commands::integer;
use dkvs_resp::Reply;

/// Pause before retrying a read that missed its quorum.
const PAUSE: Duration = Duration::from_millis(20);

/// `WAIT replicas timeout`
pub(crate) fn wait(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    let replicas = integer(&arguments[1]).ok_or(Failure::NO_INTEGER)?;
    let wrong = Failure::fixed("ERR timeout is not an integer or out of range");
    let deadline = match u64::try_from(integer(&arguments[2]).ok_or(wrong)?) {
        Ok(0) => None,
        Ok(timeout) => {
            let deadline = Instant::now().checked_add(Duration::from_millis(timeout));
            Some(deadline.ok_or(Failure::fixed("ERR timeout is out of range"))?)
        }
        Err(_) => return Err(Failure::fixed("ERR timeout is negative")),
    };
    // As in Redis, `WAIT` inside `MULTI` does not block.
    let deadline = if keys.is_batch { Some(Instant::now()) } else { deadline };
    let keys = keys.clone();
    // The command has no task of its own, so it ends when the client leaves.
    Ok(Box::pin(async move {
        let copies = keys.front_end.store.quorum(keys.numbers)?.n();
        let wanted = usize::try_from(replicas).unwrap_or(0).min(copies - 1) + 1;
        let Writes { keys: written, fewest_before, has_registers } =
            std::mem::take(&mut *keys.unsettled.lock());
        let majority = keys.front_end.store.quorum(Numbers::default())?.n() / 2 + 1;
        let fewest_before = fewest_before.into_iter().chain(has_registers.then_some(majority)).min();
        let confirmed = each(written, |(key, acked)| {
            let keys = &keys;
            async move {
                let held = if acked < wanted { confirm(keys, &key, wanted, deadline).await } else { None };
                Ok((key, held.unwrap_or(acked)))
            }
        });
        let confirmed: Vec<(Bytes, usize)> = confirmed.await.into_iter().collect::<Result<_, Failure>>()?;
        let fewest = confirmed.iter().map(|(_, acked)| *acked).chain(fewest_before).min().unwrap_or(copies);
        // A later `WAIT` may ask for more.
        let mut writes = keys.unsettled.lock();
        writes.keys.extend(confirmed.into_iter().filter(|(_, acked)| *acked < copies));
        writes.fewest_before = fewest_before;
        Ok(Reply::count(fewest.saturating_sub(1)))
    }))
}

/// Reads a key until `wanted` owners agree. `None` if the deadline passes first.
async fn confirm(keys: &Keys, key: &Bytes, wanted: usize, deadline: Option<Instant>) -> Option<usize> {
    let numbers = Numbers { r: Some(wanted), ..keys.numbers };
    let read = async {
        while keys.front_end.store.get(key.clone(), numbers).await.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
    };
    match deadline {
        Some(deadline) => timeout_at(deadline, read).await.ok()?,
        None => read.await,
    }
    Some(wanted)
}
