//! Which database of Redis corresponds to which of the cluster.

use dkvs_core::numbering::{NoDatabase, is_database};
use tokio::time::Instant;

use super::limits::Keyspace;
use super::url::RedisUrl;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::format::Section;

/// A database of Redis, and one of the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) in_redis: i64,
    pub(super) number: u8,
    pub(super) section: Section,
}

impl Route {
    /// The only route, if the URL or `--db` names a database. Otherwise each database keeps its number.
    pub(super) async fn named(
        cluster: &Cluster,
        url: &RedisUrl,
        number: Option<u8>,
    ) -> Result<Option<Self>, Error> {
        cluster.refresh().await?;
        if !url.names_database && number.is_none() {
            return Ok(None);
        }
        Self::new(cluster, url.database, number.map_or(url.database, i64::from)).await.map(Some)
    }

    pub(super) async fn new(cluster: &Cluster, in_redis: i64, number: i64) -> Result<Self, Error> {
        let unknown = || {
            Error::Usage(format!("DKVS has no database {number}, so name another with --db: {NoDatabase}"))
        };
        let number = u8::try_from(number).ok().filter(|number| is_database(*number)).ok_or_else(unknown)?;
        let deadline = Instant::now() + cluster.client.timeout();
        let section = Section::of(cluster.client.driver().keyspace(number, deadline).await?);
        if section.is_bundle() {
            cluster.require_bundles().await.map_err(Error::of_registers)?;
        }
        Ok(Self { in_redis, number, section })
    }

    /// The routes of those among the first `count` numbers whose databases have keys in the cluster.
    pub(super) async fn in_use(cluster: &Cluster, count: i64) -> Result<Vec<Self>, Error> {
        let served = cluster.decided_numbering().await?.databases().map(|(number, _)| i64::from(number));
        let mut routes = Vec::new();
        for number in served.take_while(|number| *number < count) {
            let route = Self::new(cluster, number, number).await?;
            if cluster.is_in_use(route.section).await? {
                routes.push(route);
            }
        }
        Ok(routes)
    }

    /// The stored number of its bundle, if it has one.
    pub(super) fn bundle(self) -> Option<u8> {
        self.section.db().filter(|_| self.section.is_bundle())
    }

    pub(super) fn keyspace(self) -> Keyspace {
        if self.section.db().is_some() { Keyspace::Registers } else { Keyspace::Quorum }
    }
}

/// The end of a summary, which lists the databases if there are several.
pub(super) fn in_words(routes: &[Route]) -> String {
    let numbers = Vec::from_iter(routes.iter().map(|route| route.number.to_string()));
    if numbers.len() > 1 { format!("; databases {}", numbers.join(", ")) } else { String::new() }
}
