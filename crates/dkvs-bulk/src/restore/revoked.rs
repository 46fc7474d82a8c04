//! Each restore, also one of a single key, first revokes the names that the file's cluster had revoked.

use std::collections::BTreeSet;

use dkvs::Role;

use super::Restore;
use crate::cluster::names_in_words;
use crate::error::Error;

impl Restore {
    /// The names that the restore will revoke, as `blog, shop`. `None` if the cluster has revoked all of the file's.
    pub fn new_revoked(&self) -> Option<String> {
        (!self.new_revoked.is_empty()).then(|| names_in_words(&self.new_revoked))
    }

    /// Finds the names to revoke, and fails if the restore's credential could not do that. One that only reads makes
    /// a dry run for somebody else's.
    pub(super) async fn choose_revoked(&self) -> Result<BTreeSet<String>, Error> {
        let names = self.cluster.unrevoked(&self.summary.header.revoked).await?;
        let own = self.cluster.client.driver().endpoint().keys().own();
        if names.is_empty() || own.role() < Role::Write {
            return Ok(names);
        }
        if names.contains(&own.name().to_ascii_lowercase()) {
            return Err(Error::NotChanged(format!(
                "the restore would revoke its own credential, because the file's cluster has revoked {}: make \
                 another with 'dkvs-server keygen --client NAME --role admin'",
                own.name()
            )));
        }
        if own.role() < Role::Admin {
            return Err(Error::NotChanged(format!(
                "the restore must first revoke {}, as the file's cluster has. Use a credential with the role admin, \
                 or add the names to the setting revoked of one server, and reload it",
                names_in_words(&names)
            )));
        }
        Ok(names)
    }
}
