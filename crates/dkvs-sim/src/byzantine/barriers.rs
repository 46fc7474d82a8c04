//! Read barriers with cursors that no owner has handed out.

use std::net::SocketAddr;

use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::barrier::{Barrier, CachedGets, ChangeCursor, ChangesSince};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::{Answer, Request};

use super::Byzantine;
use crate::seed::pick;

impl Byzantine {
    /// Learns a server's cursor and distorts it. If the server still lists changes, their number must be right.
    pub(super) async fn bogus_barriers(&mut self, to: SocketAddr) {
        let Some(ChangesSince { cursor, .. }) = self.changes(to, None).await else { return };
        let counts = [0, cursor.count.wrapping_sub(2), cursor.count + 1, u64::MAX];
        let since = ChangeCursor {
            log: *pick(&[cursor.log, cursor.log, !cursor.log], &mut self.random),
            count: *pick(&counts, &mut self.random),
        };
        if let Some(ChangesSince { cursor, changed: Some(changed), .. }) = self.changes(to, Some(since)).await
        {
            assert_eq!(cursor, ChangeCursor { count: since.count + changed.len() as u64, ..since });
        }
        self.send_damaged(to, &self.barrier(to, Some(since))).await;
    }

    async fn changes(&mut self, to: SocketAddr, since: Option<ChangeCursor>) -> Option<ChangesSince> {
        let answer = self.ask(to, self.barrier(to, since)).await?;
        let Answer::Client(ClientAnswer::Changes(changes)) = answer else { return None };
        Some(changes)
    }

    fn barrier(&self, to: SocketAddr, since: Option<ChangeCursor>) -> Request {
        let position = self.shared.addresses.iter().position(|address| *address == to).unwrap_or(0);
        let owner = ServerIndex::new(u16::try_from(position).unwrap_or(0));
        Request::Client(ClientRequest::Barrier(Barrier {
            ring: self.ring,
            owner,
            since,
            stands_for: CachedGets::default(),
        }))
    }
}
