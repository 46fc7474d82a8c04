//! The names of revoked clients, which a file carries in its first line. Its keys must not be readable for them in the
//! cluster that gets the file, so the names go first. They are only ever added: an old file undoes no revocation.

use std::collections::BTreeSet;
use std::time::Duration;

use dkvs::ServerName;
use dkvs_core::membership::features::REVOKED_NAMES_PROTOCOL;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;

use super::Cluster;
use crate::error::Error;
use crate::terminal::{grouped, note, one_line};

/// Once a majority has told its names, each further server gets this long. It may know one that has not spread yet.
const STRAGGLER_TIME_MAX: Duration = Duration::from_millis(200);

/// A message lists this many names, and counts the others.
const SHOWN_MAX: usize = 20;

impl Cluster {
    /// The names that any server has revoked. Servers before 0.7.0 tell none.
    pub(crate) async fn revoked(&self) -> Result<BTreeSet<String>, Error> {
        if !self.tells_revoked() {
            return Ok(BTreeSet::new());
        }
        Ok(self.retry(|| self.revoked_by_server()).await?.into_iter().flatten().collect())
    }

    /// Those of a file's revoked names that some server still accepts.
    pub(crate) async fn unrevoked(&self, saved: &BTreeSet<String>) -> Result<BTreeSet<String>, Error> {
        if saved.is_empty() {
            return Ok(BTreeSet::new());
        }
        // Until its servers have met, the cluster's protocol is unknown.
        self.require_bundles().await.map_err(Error::of_registers)?;
        if !self.tells_revoked() {
            return Err(Error::NotChanged(
                "the file has revoked names, which servers before 0.7.0 cannot take from it: upgrade all servers"
                    .into(),
            ));
        }
        let by_server = self.retry(|| self.revoked_by_server()).await?;
        if by_server.is_empty() {
            note("this cluster has no cluster key, so it keeps none of the file's revoked names");
        }
        let is_accepted = |name: &String| by_server.iter().any(|revoked| !revoked.contains(name));
        Ok(saved.iter().map(|name| name.to_ascii_lowercase()).filter(is_accepted).collect())
    }

    /// Revokes names at each server that answers, and fails unless that is a majority. A server that is down asks the
    /// others before it admits clients again.
    pub(crate) async fn revoke(&self, names: &BTreeSet<String>) -> Result<(), Error> {
        let revoke_everywhere = async || {
            let servers = self.server_names();
            let revoke = |server| self.client.driver().revoke_at(server, names);
            let answers = join_all(servers.iter().map(revoke)).await;
            let stored = answers.iter().flatten().count();
            if 2 * stored > servers.len() { Ok(()) } else { answers.into_iter().collect() }
        };
        self.retry(revoke_everywhere).await
    }

    fn tells_revoked(&self) -> bool {
        self.client.ring().features().speaks(REVOKED_NAMES_PROTOCOL)
    }

    /// The names of each server that answers and has a cluster key. Fails if none answers.
    async fn revoked_by_server(&self) -> Result<Vec<BTreeSet<String>>, dkvs::Error> {
        let servers = self.server_names();
        let ask = |server| self.client.driver().revoked_at(server);
        let mut asked: FuturesUnordered<_> = servers.iter().map(ask).collect();
        let mut answers = Vec::new();
        let mut failure = None;
        loop {
            let time_max = if 2 * answers.len() > servers.len() { STRAGGLER_TIME_MAX } else { Duration::MAX };
            match timeout(time_max, asked.next()).await {
                Ok(Some(Ok(names))) => answers.push(names),
                Ok(Some(Err(error))) => failure = Some(error),
                Ok(None) | Err(_) => break,
            }
        }
        match failure {
            Some(error) if answers.is_empty() => Err(error),
            Some(_) | None => Ok(answers.into_iter().flatten().collect()),
        }
    }

    fn server_names(&self) -> Vec<ServerName> {
        self.client.ring().servers().iter().map(|entry| entry.name.clone()).collect()
    }
}

/// Lists names on one line, such as `blog, shop`.
pub(crate) fn names_in_words(names: &BTreeSet<String>) -> String {
    let shown: Vec<_> = names.iter().take(SHOWN_MAX).map(|name| one_line(name)).collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        others => format!("{} and {} more", shown.join(", "), grouped(others as u64)),
    }
}
