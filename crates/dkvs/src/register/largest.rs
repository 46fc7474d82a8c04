//! Lists the cluster's largest collections.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;
use dkvs_core::numbering;
use dkvs_core::register::Kind;
use dkvs_core::ring::servers::ServerName;
use dkvs_driver::error::{Error, OwnerReport};
use dkvs_driver::failure_reason::FailureReason;
use dkvs_net::join::join_all;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::pages::{CollectionSize, LARGEST_MAX};
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::client::Client;

/// The largest collections of the servers that have answered.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LargestCollections {
    /// At most 100 collections, the largest first. Collections of up to 4 KiB are not listed.
    pub collections: Vec<LargeCollection>,
    /// The servers that have not answered.
    pub unanswered: Vec<ServerName>,
}

/// A hash, list, set, sorted set or stream with its size.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LargeCollection {
    /// The number of the collection's Redis database.
    pub db: u8,
    /// The collection's key. For a bundle, it is the number of its database.
    pub key: Bytes,
    /// The collection's type.
    pub kind: Kind,
    /// The collection's size in bytes, as [`COLLECTION_LEN_MAX`](crate::register::COLLECTION_LEN_MAX) counts it.
    pub len: u64,
}

impl Client {
    /// Asks each server for its largest collections. They keep an index, so this scans nothing.
    ///
    /// # Errors
    /// Fails if no server answers.
    pub fn largest_collections(&self) -> BoxFuture<'_, Result<LargestCollections, Error>> {
        Box::pin(async move {
            let start = Instant::now();
            let snapshot = self.driver.with_registers(start + self.driver.register_timeout()).await?;
            let servers = snapshot.ring.servers();
            let deadline = Instant::now() + self.driver.register_timeout();
            let ask = |server| {
                self.driver.ask_owner(&snapshot, server, ClientRequest::LargestCollections, deadline, true)
            };
            let mut sizes = Vec::new();
            let mut reports = Vec::new();
            let answers = join_all(servers.indices().map(ask)).await;
            for (server, answer) in servers.indices().zip(answers) {
                // The request names no ring. A server refuses it for its ring only while it moves to another view.
                match answer.unwrap_or_else(|error| Err(OwnerReport::Failed(error.reason()))) {
                    Ok(ClientAnswer::LargestCollections(own)) => sizes.extend(own),
                    Ok(_) => reports.push((server, OwnerReport::Failed(FailureReason::UnexpectedAnswer))),
                    Err(report) => reports.push((server, report)),
                }
            }
            if reports.len() == servers.len() {
                return Err(snapshot.unavailable(reports, start));
            }
            let unanswered = reports.into_iter().map(|(server, _)| snapshot.name(server)).collect();
            Ok(LargestCollections { collections: merged(sizes), unanswered })
        })
    }
}

/// Merges the servers' lists. If the owners of a collection differ, the largest size wins.
fn merged(mut sizes: Vec<CollectionSize>) -> Vec<LargeCollection> {
    // A bundle without keys keeps the pages of its writer, so the servers still list it.
    sizes.retain(|size| size.len > 0);
    sizes.sort_by_key(|size| Reverse(size.len));
    let mut seen = BTreeSet::new();
    sizes.retain(|size| seen.insert(size.name.clone()));
    let named = |CollectionSize { name, kind, len }| {
        let (db, key) = numbering::shown(&name);
        let key = if kind == Kind::BUNDLE { db.to_string().into() } else { name.slice_ref(key) };
        LargeCollection { db, key, kind, len }
    };
    sizes.into_iter().map(named).take(LARGEST_MAX).collect()
}
