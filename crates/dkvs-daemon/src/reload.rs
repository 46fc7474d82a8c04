//! SIGHUP: reloads the cluster key, the revoked clients and the certificate without a restart.
//!
//! All other settings need a restart. If a file is invalid, the old keys stay in force and the log says why.

use std::collections::BTreeSet;
use std::path::PathBuf;

use dkvs_core::utc;

use crate::settings::{Settings, accepted};
use crate::{environment, load_credential};

pub(crate) struct Reload {
    /// The configuration file, which names the revoked clients.
    pub(crate) config: Option<PathBuf>,
    pub(crate) settings: Settings,
}

impl Reload {
    /// Reloads, and logs what is now in force. It logs at `warn`, so that the default level shows it.
    pub(crate) fn run(&self) {
        load_credential::warn_of_copies(&self.settings.config);
        match self.replace_keys() {
            Ok(true) => self.warn_if_open(),
            Ok(false) if self.settings.tls.is_some() => {}
            Ok(false) => tracing::warn!(
                "nothing was read again: there is no cluster_key and no tls_cert, and other settings need a restart"
            ),
            Err(error) => tracing::error!(
                error = format_args!("{error:#}"),
                "the keys before stay in force: solve the problem, and send SIGHUP again"
            ),
        }
        let Some(tls) = &self.settings.tls else { return };
        let Some(path) = &self.settings.config.tls_cert else { return };
        match tls.read_again() {
            Ok(()) => tracing::warn!(
                path = %path.display(),
                expires = tls.expires().map(utc::format),
                "the certificate of the front ends was read again"
            ),
            Err(error) => tracing::error!(
                %error,
                "the certificate before stays in force: solve the problem, and send SIGHUP again"
            ),
        }
    }

    /// Warns that the move to a cluster key is unfinished: callers without a credential are still accepted.
    pub(crate) fn warn_if_open(&self) {
        let keys = self.settings.keys();
        if keys.has_secrets() && keys.is_open() {
            tracing::warn!(
                "callers without a credential are accepted, too. When dkvs-client status no longer shows secret 0: \
                 dkvs-server keygen --drop 0"
            );
        }
    }

    /// Reloads the cluster key and the revoked clients. Returns `false` if no cluster key is configured.
    fn replace_keys(&self) -> anyhow::Result<bool> {
        let mut config = self.settings.config.clone();
        if let Some(path) = &self.config {
            config.revoked = environment::load_config(Some(path))?.revoked;
        }
        let keys = self.settings.keys();
        // A leaked credential must end even if the key file, or another entry of the list, is wrong.
        keys.revoke(&config.revoked)?;
        let (Some((secrets, _)), Some(path)) = (accepted(&config)?, &config.cluster_key) else {
            return Ok(false);
        };
        let numbers = secrets.numbers().collect::<Vec<_>>();
        keys.replace(secrets, BTreeSet::new());
        tracing::warn!(
            path = %path.display(),
            secrets = ?numbers,
            in_use = keys.own().secret(),
            revoked = ?keys.revoked(),
            "the keys were read again"
        );
        Ok(true)
    }
}
