//! Reads and changes the [numbering](dkvs_core::numbering) of the Redis databases.

use dkvs_core::numbering::Numbering;
use dkvs_driver::admin::request::{ServerRef, nonsense};
use dkvs_driver::error::Error;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest, OldNumbers};

use crate::client::Client;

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
}
