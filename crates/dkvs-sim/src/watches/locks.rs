//! Contenders for a lock. Some hold it for longer than a lease, and some give up waiting.

use std::time::Duration;

use rand::RngExt;
use tokio::time::{sleep, timeout};

use super::station::Station;
use crate::history::watches::Hold;
use crate::plan::lock_name;
use crate::seed::{self, pick};
use crate::trace::now;

const TTL: Duration = Duration::from_secs(2);

pub(super) async fn contend(station: &Station, number: u64) {
    let (shared, name) = (&station.shared, lock_name());
    let mut random = seed::random(shared.plan.seed, "contender", 2 * station.host as u64 + number);
    while !shared.is_stopping() {
        sleep(TTL.mul_f64(random.random())).await;
        let lock = station.client().0.register(name.db, name.key.clone()).lock().ttl(TTL);
        let Ok(Ok(guard)) = timeout(TTL.mul_f64(random.random_range(0.0..5.0)), lock).await else { continue };
        if guard.is_lost() {
            continue;
        }
        let from = now();
        let _ = timeout(*pick(&[TTL / 100, TTL / 10, TTL / 2, TTL * 2], &mut random), guard.lost()).await;
        let hold = Hold { name: name.clone(), token: guard.token(), from, until: now() };
        shared.trace.note(now(), format_args!("host {} ends {hold:?}", station.host));
        shared.recorder.with(|history| history.watches.holds.push(hold));
    }
}
