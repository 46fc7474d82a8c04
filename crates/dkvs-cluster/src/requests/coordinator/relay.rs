//! The relay: an owner that receives records from another datacenter, and passes them on to the other owners in its
//! own.
//!
//! The relay answers when those owners have acknowledged, or after a short wait. From then on it is like a coordinator
//! that has answered its client: each owner gets the records or a hint, unless the relay crashes first.
//!
//! While a record waits here, its key is marked as in use, which drops the key from any cycle of tombstone GC.
//! Otherwise the record could reach an owner after the key's tombstone was collected, and resurrect a value.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::Lease;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::replica::{Cause, Entry, ReplicaAnswer};
use dkvs_replica::{Merged, WriteOptions};
use futures::future::{join_all, maybe_done};
use tokio::time::{Instant, sleep};

use super::hints::UndeliveredWrite;
use super::{CALL_LEN, Coordinator};
use crate::shared::owners::{Relayed, len_of, store_refusal, without_digests};

/// How long the answer waits for other owners after the relay's own commit.
const SPREAD_WAIT_MAX: Duration = Duration::from_millis(50);

impl Coordinator {
    pub(crate) async fn relay(
        self: Rc<Self>,
        from: SocketAddr,
        entries: Vec<Entry>,
        options: WriteOptions,
        lease: Lease,
        reply: impl FnOnce(Result<ReplicaAnswer, Refusal>),
    ) {
        let owners = &self.owners;
        let replica = &self.owners.replica;
        let _in_use: Vec<_> =
            entries.iter().map(|entry| replica.in_use().begin_passing_on(&entry.key)).collect();
        let shares = owners.near_shares(&entries, options.copies);
        let permit = self.background_bytes.try_take(shares.len() * CALL_LEN + len_of(&entries));
        let entries = without_digests(entries);
        if options.cause != Cause::CatchUp {
            owners.fetch_lost_writes(entries.iter().map(|entry| &entry.key)).await;
        }
        // Merge locally before passing anything on, because that validates the lease and the records.
        let Merged { missed, commit } = match owners.merge_received(from, &entries, options, &lease).await {
            Ok(merged) => merged,
            Err(error) => return reply(Err(error.into())),
        };
        let relayed = RefCell::new(Relayed { holders: vec![owners.peers.me], missed });
        let forward_share = |(owner, share)| self.forward_share(owner, share, options, &relayed);
        let mut spread = pin!(maybe_done(join_all(shares.into_iter().map(forward_share))));
        let mut own = pin!(replica.done(commit));
        let own = tokio::select! {
            biased;
            () = &mut spread => own.await,
            own = &mut own => own,
        };
        tokio::select! {
            biased;
            () = &mut spread => {}
            // If the budget is exhausted, the sender waits for all owners, which is backpressure.
            () = sleep(SPREAD_WAIT_MAX), if permit.is_some() => {}
        }
        let Relayed { holders, missed } = relayed.take();
        reply(own.map(|()| ReplicaAnswer::Relayed { holders, missed }).map_err(store_refusal));
        spread.await;
    }

    /// Sends an owner its `share`, the records whose keys it holds. Stores hints if it does not acknowledge them.
    async fn forward_share(
        self: &Rc<Self>,
        owner: ServerIndex,
        share: Vec<Entry>,
        options: WriteOptions,
        relayed: &RefCell<Relayed>,
    ) {
        let since = Instant::now();
        if self.owners.peers.is_up(owner) {
            let merged = self.owners.merge_many(owner, share.clone(), options, since + self.owners.call_max);
            if let Some(Ok(missed)) = self.stopping.run_until_cancelled(merged).await {
                let relayed = &mut *relayed.borrow_mut();
                relayed.holders.push(owner);
                return relayed.missed.extend(missed);
            }
        }
        let keep = |Entry { key, record }| {
            self.clone().store_hint_retrying(UndeliveredWrite { key, record, options, since }, owner)
        };
        join_all(share.into_iter().map(keep)).await;
    }
}
