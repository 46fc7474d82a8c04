//! Opens and closes the Redis databases 0 to 15: see [`dkvs_core::numbering`].

use dkvs_core::membership::view::View;
use dkvs_core::numbering::Numbering;
use dkvs_driver::error::Error;
use dkvs_proto::message::admin::{AdminRequest, StatedNumbering};

use crate::client::Client;

impl Client {
    /// Whether the cluster serves the Redis databases 0 to 15, as far as the client knows. [`Client::refresh`] updates
    /// the answer.
    #[must_use]
    pub fn numbering(&self) -> Numbering {
        self.driver.numbering()
    }

    /// Opens or closes the databases 0 to 15 at once, even if programs use them. No key moves. Returns the new epoch.
    /// Needs the role admin, and all servers to be upgraded.
    ///
    /// # Errors
    /// The same as for [`Client::change`].
    pub async fn renumber(&self, epoch: u64, numbering: Numbering) -> Result<u64, Error> {
        let stated = match numbering {
            Numbering::Bundles => StatedNumbering::Bundles,
            Numbering::Closed => StatedNumbering::Closed,
            Numbering::Undecided => return Err(Error::Usage("a numbering cannot become undecided".into())),
        };
        let is_done = |view: &View| view.features().numbering() == numbering;
        self.command(AdminRequest::Renumber { epoch, numbering: stated }, epoch, is_done).await
    }
}
