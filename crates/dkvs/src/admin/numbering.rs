//! Reads and changes the [numbering](dkvs_core::numbering) of the Redis databases.

use std::time::Duration;

use dkvs_core::numbering::Numbering;
use dkvs_core::ring::servers::ServerName;
use dkvs_driver::admin::request::{ServerRef, nonsense};
use dkvs_driver::error::Error;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest, OldNumbers};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use crate::client::Client;

/// How long the front ends get to follow a new numbering. They look once a second.
const SPREADING_MAX: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Client {
    /// What the Redis databases 0 to 15 hold, as far as the client knows. [`Client::refresh`] updates the answer.
    #[must_use]
    pub fn numbering(&self) -> Numbering {
        self.driver.numbering()
    }

    /// What still depends on the old numbering at a server. Needs the role admin, and all servers to be upgraded.
    ///
    /// # Errors
    /// [`Error::Connect`] if the server does not answer.
    pub async fn old_numbers(&self, server: impl Into<ServerRef>) -> Result<OldNumbers, Error> {
        let (known, server) = self.driver.find(server.into()).await?;
        let answer = self.driver.ask_admin(&known, server, AdminRequest::OldNumbers).await?;
        let AdminAnswer::OldNumbers(report) = answer else { return Err(nonsense(&known, server)) };
        Ok(report)
    }

    /// Gives the databases 0 to 15 another meaning at once, even if programs use them. No key moves. Returns the new
    /// epoch. Needs the role admin, and all servers to be upgraded.
    ///
    /// # Errors
    /// The same as for [`Client::change`].
    pub async fn renumber(&self, epoch: u64, numbering: Numbering) -> Result<u64, Error> {
        let request = AdminRequest::Renumber { epoch, numbering };
        self.command(request, epoch, |view| view.features().numbering() == numbering).await
    }

    /// Waits until all Redis front ends follow this numbering, so that a program that starts next finds it. Returns the
    /// servers that have not confirmed it within ten seconds.
    pub async fn await_numbering(&self, numbering: Numbering) -> Vec<ServerName> {
        let follows = |report: OldNumbers| [numbering, Numbering::Undecided].contains(&report.followed);
        let if_late = async |name: &ServerName| {
            let following = async {
                while !self.old_numbers(name).await.is_ok_and(follows) {
                    sleep(POLL_INTERVAL).await;
                }
            };
            timeout(SPREADING_MAX, following).await.is_err().then(|| name.clone())
        };
        let ring = self.ring();
        join_all(ring.servers().iter().map(|entry| if_late(&entry.name)))
            .await
            .into_iter()
            .flatten()
            .collect()
    }
}
