//! A cluster with a key, and credentials for its clients.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use dkvs_auth::{Role, Secrets};

/// The secrets of the cluster.
#[must_use]
pub fn secrets() -> Secrets {
    Secrets::new([7; 32])
}

/// The line of a client's credential. The client has the name of its role.
#[must_use]
pub fn credential(role: Role) -> String {
    secrets().credential(role, &role.to_string()).line().to_string()
}

/// The line of a writer's credential that is limited to some databases, such as `1,2`.
///
/// # Panics
/// When these are no databases.
#[must_use]
pub fn limited(databases: &str) -> String {
    let credential = secrets().limited_credential(Role::Write, "team", databases.parse().expect("databases"));
    credential.expect("a writer can be limited").line().to_string()
}

/// Writes `cluster.key`, which only its owner may read.
///
/// # Panics
/// When the file cannot be written.
pub fn write_key(directory: &Path, secrets: &Secrets) {
    let path = directory.join("cluster.key");
    fs::write(&path, &*secrets.text()).expect("the key can be written");
    fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("its mode can be changed");
}
