//! `WAIT`: how many owners hold this connection's writes.
//!
//! A write is acknowledged once W owners hold it. Redis does not count the primary, so `WAIT` reports one less. If the
//! client wants more, the front end reads each key with R set to that many owners. Read repair brings them up to date,
//! and the read completes once they agree. For a register or a bundle, it [asks the
//! owners](dkvs_driver::register::holders) for their ballots.

use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::{integer, integer_argument};
use dkvs_core::keyspace::RegisterName;
use dkvs_driver::routing::snapshot::Chosen;
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;
use futures::future::join;
use tokio::time::{Instant, timeout_at};

use crate::commands::spec::Running;
use crate::commands::tasks::each;
use crate::requests::quorum_of;
use crate::session::Caller;

/// Pause before retrying a read that missed its quorum.
const PAUSE: Duration = Duration::from_millis(20);

/// `WAIT replicas timeout`
pub(crate) fn wait(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    let replicas = integer_argument(&arguments[1])?;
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
        let wanted = usize::try_from(replicas).unwrap_or(0).saturating_add(1);
        let of_keys = holders_of_quorum_keys(&caller, wanted.min(copies), copies, deadline);
        let (of_keys, of_registers) = join(of_keys, holders_of_registers(&caller, wanted, deadline)).await;
        let fewest = of_keys.into_iter().chain(of_registers).min().unwrap_or(copies);
        Ok(Reply::count(fewest.saturating_sub(1)))
    }))
}

/// The fewest owners that hold one of the connection's writes of quorum keys. `None` if there is no such write.
async fn holders_of_quorum_keys(
    caller: &Caller,
    wanted: usize,
    copies: usize,
    deadline: Option<Instant>,
) -> Option<usize> {
    let written = std::mem::take(&mut caller.recent_writes.lock().keys);
    let confirmed = each(written, |(key, acked)| async move {
        let held = if acked < wanted {
            confirm(caller, &Bytes::copy_from_slice(&key), wanted, deadline).await
        } else {
            None
        };
        (key, held.unwrap_or(acked))
    });
    let confirmed = confirmed.await;
    let mut writes = caller.recent_writes.lock();
    let fewest = confirmed.iter().map(|(_, acked)| *acked).chain(writes.fewest_before).min();
    // The writes are put back, because a later `WAIT` may ask for more owners.
    writes.keys.extend(confirmed.into_iter().filter(|(_, acked)| *acked < copies));
    fewest
}

/// Like [`holders_of_quorum_keys`], for registers and bundles.
async fn holders_of_registers(caller: &Caller, wanted: usize, deadline: Option<Instant>) -> Option<usize> {
    let cluster = &caller.front_end.cluster;
    let copies = cluster.ring().copies();
    let majority = copies / 2 + 1;
    let wanted = wanted.min(copies);
    let Some(names) = caller.recent_writes.lock().registers.names() else { return Some(majority) };
    let count = |name: RegisterName| async move {
        let mut holders = majority;
        if holders < wanted {
            let register = cluster.driver().register_named(&name, None);
            until(deadline, register.await_holders(wanted, |count| holders = holders.max(count))).await;
        }
        if holders >= copies {
            caller.recent_writes.lock().registers.remove(&name);
        }
        holders.min(copies)
    };
    each(names, count).await.into_iter().min()
}

/// Reads a key until `wanted` owners agree. `None` if the deadline passes first.
async fn confirm(caller: &Caller, key: &Bytes, wanted: usize, deadline: Option<Instant>) -> Option<usize> {
    let choice = Chosen { r: Some(wanted), ..caller.quorum_choice };
    let read = async {
        while caller.front_end.quorum_client.clone().get(key.clone(), choice).await.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
    };
    until(deadline, read).await.map(|()| wanted)
}

/// `None` if the deadline passes first.
async fn until(deadline: Option<Instant>, work: impl Future<Output = ()>) -> Option<()> {
    match deadline {
        Some(deadline) => timeout_at(deadline, work).await.ok()?,
        None => work.await,
    }
    Some(())
}
