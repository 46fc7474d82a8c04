//! Takes transactions out of their queue once their connection has ended.
//!
//! A connection whose writes must go on outlives its client. So one that has ended was killed, had only reads left,
//! found no memory for its writes, or carried a resend. A commit that has begun is never taken back.

use std::collections::{BTreeSet, VecDeque};

use tokio::time::sleep;

use super::Registers;
use super::jobs::QueuedTransaction;
use super::long_steps::TICK;
use crate::keyspace::RegisterName;

pub(super) fn drop_withdrawn(queue: &mut VecDeque<QueuedTransaction>) {
    let mut ended_pipelines = BTreeSet::new();
    queue.retain(|queued| {
        // Another thread may be halfway through ending a connection, whose later commands must not run alone.
        let has_ended =
            queued.is_withdrawn() || queued.pipeline.is_some_and(|id| ended_pipelines.contains(&id));
        if has_ended {
            ended_pipelines.extend(queued.pipeline);
        }
        !has_ended
    });
}

impl Registers {
    /// Returns once the first transaction is withdrawn. Meanwhile it keeps withdrawn ones from piling up behind that.
    pub(super) async fn until_first_withdrawn(
        &self,
        name: &RegisterName,
        queue: &mut VecDeque<QueuedTransaction>,
    ) {
        while !queue[0].is_withdrawn() {
            sleep(TICK).await;
            self.take_arrivals(name, queue);
            let mut behind = queue.split_off(1);
            drop_withdrawn(&mut behind);
            queue.append(&mut behind);
        }
    }
}
