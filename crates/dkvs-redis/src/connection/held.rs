//! *Held* commands wait for an earlier command of the pipeline on their key. Later commands on other keys start
//! meanwhile, so a pipeline runs in *waves*. In a bundle none is held, because its queue keeps the order.
//!
//! ```text
//!   SET a, GET a, SET b, GET b      first wave: SET a, SET b      second wave: GET a, GET b
//! ```
//! The next wave starts when the oldest command of the pipeline is a held one. The commands of a wave share their
//! requests to the cluster.

use dkvs_transaction::reply_budget::COPY_LEN_MAX;
use tokio::time::Instant;

use super::Connection;
use super::pipeline::VALUES_LEN;
use super::under_way::Stage;

impl Connection {
    /// Whether commands may be held. They may not if replies are long or memory is short, because later replies could
    /// then take the memory that an earlier command waits for.
    pub(super) fn may_hold(&self) -> bool {
        let budget = &self.session.front_end().budget;
        self.value_len <= COPY_LEN_MAX && budget.taken() < budget.limit() / 2
    }

    /// Waits for the current wave to end, and starts the held commands that no longer conflict.
    pub(super) async fn next_wave(&mut self) {
        self.confirm_hits().await;
        self.end_wave().await;
        let commands = self.under_way.make_contiguous();
        let session = &self.session;
        for index in 0..commands.len() {
            let (earlier, [command, later @ ..]) = commands.split_at_mut(index) else { continue };
            let Stage::Held(held) = &mut command.stage else { continue };
            let footprint = &mut command.footprint;
            if held.may_join(command.spec) {
                // A transaction costs one more round trip than a direct command, but each further change of the key
                // that joins it saves a disk sync.
                let should_transact = !command.spec.is_read()
                    && later.iter().any(|other| other.footprint.has_keys_of(footprint));
                if should_transact || earlier.iter().any(|other| other.invites(footprint)) {
                    footprint.join();
                }
            }
            footprint.begin_in(session.front_end().reads.generation());
            if !earlier.iter().any(|other| other.excludes(footprint)) {
                let running = held.start(session, command.spec, footprint);
                command.trace.arguments = std::mem::take(&mut held.arguments);
                command.stage = Stage::Running(running);
            }
        }
    }

    /// Waits for the commands that have started before the last held one, and keeps their replies.
    async fn end_wave(&mut self) {
        let last = self.under_way.iter().rposition(|command| matches!(command.stage, Stage::Held(_)));
        let mut kept_len = 0;
        for index in 0..last.unwrap_or(0) {
            if let Some(len) = self.end_early(index).await {
                let command = &mut self.under_way[index];
                command.trace.waited = self.stopwatch.lap(command.begun, Instant::now());
                kept_len += len;
            }
            if kept_len >= VALUES_LEN {
                return;
            }
        }
    }
}
