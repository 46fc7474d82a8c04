//! Finds the secrets that systemd passes with `LoadCredential=`.
//!
//! systemd copies such a file into `$CREDENTIALS_DIRECTORY` when the unit starts, so the original can belong to root
//! alone. The copy never changes, which leaves SIGHUP nothing to reload. So the server prefers the original, and uses
//! the copy of the same name only if it cannot open the original.

use std::fs::{self, File};
use std::path::PathBuf;

use crate::config::Config;

/// Points the settings for secrets at systemd's copies, where the originals cannot be opened.
pub(crate) fn substitute(config: &mut Config) {
    let Some(directory) = directory() else { return };
    for path in [&mut config.cluster_key, &mut config.tls_cert, &mut config.tls_key].into_iter().flatten() {
        let Some(copy) = path.file_name().map(|name| directory.join(name)) else { continue };
        // A unit makes a credential optional by giving it a blank default.
        let is_given = || fs::read(&copy).is_ok_and(|bytes| !bytes.trim_ascii().is_empty());
        if File::open(&*path).is_err() && is_given() {
            *path = copy;
        }
    }
}

/// Warns of each secret that a reload cannot renew.
pub(crate) fn warn_of_copies(config: &Config) {
    let Some(directory) = directory() else { return };
    let paths = [&config.cluster_key, &config.tls_cert, &config.tls_key].into_iter().flatten();
    for path in paths.filter(|path| path.starts_with(&directory)) {
        tracing::warn!(
            path = %path.display(),
            "this is the copy that systemd made at the start: a change to the original needs a restart"
        );
    }
}

fn directory() -> Option<PathBuf> {
    std::env::var_os("CREDENTIALS_DIRECTORY").map(PathBuf::from).filter(|path| path.is_absolute())
}
