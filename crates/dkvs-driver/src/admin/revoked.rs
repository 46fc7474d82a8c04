//! Lists and adds the names of revoked clients at one server. Both need
//! [`REVOKED_NAMES_PROTOCOL`](dkvs_core::membership::features::REVOKED_NAMES_PROTOCOL).

use std::collections::BTreeSet;

use dkvs_core::ring::servers::ServerName;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
use dkvs_proto::message::replica::RevokedName;

use super::request::nonsense;
use crate::driver::Driver;
use crate::error::Error;

impl Driver {
    /// The names that a server has revoked, in lower case. `None` if it has no cluster key.
    pub async fn revoked_at(&self, server: &ServerName) -> Result<Option<BTreeSet<String>>, Error> {
        self.ask_for_revoked(server, AdminRequest::Revoked).await
    }

    /// Has a server revoke these names for good, and store them. Needs the role admin.
    pub async fn revoke_at(&self, server: &ServerName, names: &BTreeSet<String>) -> Result<(), Error> {
        let names = names.iter().cloned().map(RevokedName).collect();
        self.ask_for_revoked(server, AdminRequest::Revoke(names)).await.map(drop)
    }

    async fn ask_for_revoked(
        &self,
        server: &ServerName,
        request: AdminRequest,
    ) -> Result<Option<BTreeSet<String>>, Error> {
        let (known, server) = self.find(server.into()).await?;
        let AdminAnswer::Revoked(report) = self.ask_admin(&known, server, request).await? else {
            return Err(nonsense(&known, server));
        };
        let names = report.names.into_iter().map(|RevokedName(name)| name);
        Ok(report.has_key.then(|| names.collect()))
    }
}
