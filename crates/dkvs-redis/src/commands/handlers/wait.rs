//! `WAIT`: how many owners hold this connection's writes.
//!
//! A write is acknowledged once W owners hold it. Redis does not count the primary, so `WAIT` reports one less. If the
//! client wants more, the front end reads each key with R set to that many owners. Read repair brings them up to date,
//! and the read completes once they agree. A change of a register is reported as held by a majority.

use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::integer;
use dkvs_driver::routing::snapshot::Chosen;
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;
use tokio::time::{Instant, timeout_at};

use crate::commands::spec::Running;
use crate::commands::tasks::each;
use crate::requests::quorum_of;
use crate::session::{Caller, RecentWrites};

/// Pause before retrying a read that missed its quorum.
const PAUSE: Duration = Duration::from_millis(20);

/// `WAIT replicas timeout`
pub(crate) fn wait(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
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
    let deadline = if caller.is_in_exec { Some(Instant::now()) } else { deadline };
    let caller = caller.clone();
    // The command is not spawned as a task, so it is cancelled when the client leaves.
    Ok(Box::pin(async move {
        let copies = quorum_of(caller.quorum_choice, &caller.front_end.cluster)?.n();
        let wanted = usize::try_from(replicas).unwrap_or(0).min(copies - 1) + 1;
        let RecentWrites { keys: written, fewest_before, has_registers } =
            std::mem::take(&mut *caller.recent_writes());
        let majority = caller.front_end.cluster.ring().copies() / 2 + 1;
        // A change of a register is only known to have reached a majority.
        let register_copies = if has_registers { Some(majority) } else { None };
        let fewest_before = fewest_before.into_iter().chain(register_copies).min();
        let confirmed = each(written, |(key, acked)| {
            let caller = &caller;
            async move {
                let held = if acked < wanted {
                    confirm(caller, &Bytes::copy_from_slice(&key), wanted, deadline).await
                } else {
                    None
                };
                Ok((key, held.unwrap_or(acked)))
            }
        });
        let confirmed: Vec<(_, usize)> = confirmed.await.into_iter().collect::<Result<_, Failure>>()?;
        let fewest = confirmed.iter().map(|(_, acked)| *acked).chain(fewest_before).min().unwrap_or(copies);
        // The writes are put back, because a later `WAIT` may ask for more owners.
        let mut writes = caller.recent_writes();
        writes.keys.extend(confirmed.into_iter().filter(|(_, acked)| *acked < copies));
        writes.fewest_before = fewest_before;
        Ok(Reply::count(fewest.saturating_sub(1)))
    }))
}

/// Reads a key until `wanted` owners agree. `None` if the deadline passes first.
async fn confirm(caller: &Caller, key: &Bytes, wanted: usize, deadline: Option<Instant>) -> Option<usize> {
    let choice = Chosen { r: Some(wanted), ..caller.quorum_choice };
    let read = async {
        while caller.front_end.quorum_client.clone().get(key.clone(), choice).await.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
    };
    match deadline {
        Some(deadline) => timeout_at(deadline, read).await.ok()?,
        None => read.await,
    }
    Some(wanted)
}
