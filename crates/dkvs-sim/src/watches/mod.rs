//! Clients that wait for keys, in runs with `--watches`. Each machine has a watcher of every key and register, a reader
//! of other machines' puts, and two contenders for a lock.
//!
//! Now and then they move to a new client, perhaps in another datacenter, and go on from what they have seen.

mod keys;
mod locks;
mod registers;
mod station;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::{join, join_all, join3};

use self::station::Station;
use crate::host::Host;
use crate::shared::Shared;

/// Runs those of one machine, until the watchers have ended on their keys' final states.
pub(crate) async fn run(shared: Arc<Shared>, host: Host) -> turmoil::Result {
    if !shared.plan.watches {
        return Ok(());
    }
    let station = Station::start(shared.clone(), host).await?;
    let finish = || shared.watch_audits_done.fetch_add(1, Ordering::Relaxed);
    let on_keys = async {
        let watchers = join_all(shared.plan.keys.iter().map(|key| keys::watch(&station, key)));
        let contenders = join_all((0..2).map(|number| locks::contend(&station, number)));
        join3(watchers, keys::read_after_puts(&station), contenders).await;
        finish();
    };
    let on_registers = async {
        join_all(shared.plan.registers.names().map(|name| registers::watch(&station, name))).await;
        finish();
    };
    tokio::select! {
        biased;
        _ = join(on_keys, on_registers) => Ok(()),
        failed = station.tend() => Ok(failed?),
    }
}
