//! The routes from an origin to a writer: the direct one, and a *detour* through the front end of each owner. With
//! detours, a single cut link does not make two front ends take the bundle from each other.

use std::sync::Arc;
use std::time::Duration;

use dkvs_commands::transaction::WriterHeader;
use dkvs_core::ring::servers::ServerName;
use dkvs_driver::Driver;
use dkvs_proto::message::relay::{LinkCall, RelayAnswer, RelayCall};
use futures::future::{BoxFuture, ready};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::sleep;

use crate::Transactions;
use crate::hooks::NewDecoder;

/// The direct route has this head start, so that a healthy writer gets only one probe.
const HEAD_START: Duration = Duration::from_millis(20);

/// After this long without an answer, a caller checks whether the server's port is closed. That tells much sooner than
/// a silence that its process has ended.
pub(super) const DOUBT: Duration = Duration::from_millis(10);

/// A way to the writer of one term.
#[derive(Clone)]
pub(crate) struct Route {
    db: u8,
    pub(crate) term: u64,
    /// The version in which the term was found.
    pub(super) version: u64,
    /// A session that began before this version may be forgotten.
    pub(super) forgotten_before: u64,
    writer: ServerName,
    /// The server of a detour.
    pub(super) via: Option<ServerName>,
}

impl Transactions {
    /// The server of a bundle's writer, if that is another front end, and answers directly.
    pub async fn other_writer(&self, db: u8) -> Option<ServerName> {
        let mut opened = self.cluster.bundle(db).open().await.ok()?;
        let route = Route::direct(db, &opened.writer().await.ok()??, opened.version)?;
        let is_other = !self.cluster.own_servers().contains(&route.writer);
        (is_other && self.probe(&route).await).then_some(route.writer)
    }

    /// Whether this front end is the writer of a bundle, as far as it knows.
    pub fn is_writer(&self, db: u8) -> bool {
        self.mailbox(db).sessions.lock().as_ref().is_some_and(|sessions| !sessions.has_ended())
    }

    /// Answers a call of an origin, or passes it on to the writer. Calls take effect in the order in which this
    /// function gets them.
    pub fn answer_relay(
        self: &Arc<Self>,
        mut call: RelayCall,
        decoder: NewDecoder<'_>,
    ) -> BoxFuture<'static, RelayAnswer> {
        if let Ok(writer) = std::mem::take(&mut call.onward).parse() {
            let cluster = self.cluster.clone();
            return async move { send(&cluster, &writer, call).await }.boxed();
        }
        let mailbox = self.bundles.mailboxes.get(usize::from(call.db));
        match (mailbox.and_then(|mailbox| mailbox.sessions_of(call.term)), call.link) {
            (Some(sessions), Some(call)) => sessions.answer(call, self, decoder),
            (Some(sessions), None) => sessions.answer_probe().boxed(),
            (None, _) => ready(RelayAnswer::Ended).boxed(),
        }
    }

    /// The first route on which the writer that `header` names answers. `None` if all are silent, or its term is over.
    pub(crate) async fn find_route(&self, db: u8, header: &WriterHeader, version: u64) -> Option<Route> {
        let direct = Route::direct(db, header, version)?;
        let ring = self.cluster.ring();
        let own = self.cluster.own_servers();
        let owners = self
            .cluster
            .bundle_owners(db)
            .into_iter()
            .filter_map(|owner| Some(ring.servers().get(owner)?.name.clone()));
        let detours = owners.filter(|owner| *owner != direct.writer && !own.contains(owner));
        let probe = |via: Option<ServerName>| {
            let route = Route { via, ..direct.clone() };
            async move {
                if route.via.is_some() {
                    sleep(HEAD_START).await;
                }
                (self.call(&route, None).await, route)
            }
        };
        let mut probes: FuturesUnordered<_> =
            [None].into_iter().chain(detours.map(Some)).map(probe).collect();
        loop {
            match probes.next().await? {
                (RelayAnswer::Open(_), route) => return Some(route),
                (RelayAnswer::Ended | RelayAnswer::Forgotten, _) => return None,
                (RelayAnswer::Silent, _) => {}
            }
        }
    }

    /// Whether the route's term lasts, and its writer answers on it.
    pub(super) async fn probe(&self, route: &Route) -> bool {
        matches!(self.call(route, None).await, RelayAnswer::Open(_))
    }

    pub(super) fn call(
        &self,
        route: &Route,
        link: Option<LinkCall>,
    ) -> impl Future<Output = RelayAnswer> + use<'_> {
        let onward = route.via.as_ref().map(|_| route.writer.to_string()).unwrap_or_default();
        let call = RelayCall { db: route.db, term: route.term, onward, link };
        let server = route.first_server().clone();
        async move { send(&self.cluster, &server, call).await }
    }
}

impl Route {
    pub(super) fn first_server(&self) -> &ServerName {
        self.via.as_ref().unwrap_or(&self.writer)
    }
    /// `None` if no server leads to the writer.
    fn direct(db: u8, header: &WriterHeader, version: u64) -> Option<Self> {
        Some(Self {
            db,
            term: header.term,
            version,
            forgotten_before: header.forgotten_before,
            writer: header.server.parse().ok()?,
            via: None,
        })
    }
}

/// The calls of a link are often held, so only its origin knows when to have doubts.
async fn send(cluster: &Driver, server: &ServerName, call: RelayCall) -> RelayAnswer {
    if call.link.is_some() {
        return cluster.relay(server, call).await;
    }
    let has_stopped = async {
        sleep(DOUBT).await;
        cluster.avoid_if_stopped(server).await
    };
    tokio::select! {
        biased;
        answer = cluster.relay(server, call) => answer,
        true = has_stopped => RelayAnswer::Silent,
    }
}
