//! Finds this client's credential.
//!
//! It comes from the first of these that is set: `--credential-file`, `DKVS_CREDENTIAL`, `DKVS_CREDENTIAL_FILE`. No
//! option takes the credential itself, because other users can see a process's arguments.

use std::ffi::OsString;
use std::path::Path;

use dkvs::{Credential, Role};
use dkvs_auth::Secrets;
use dkvs_bulk::terminal::read_file;

use crate::args::Common;
use crate::failure::Failure;

const VARIABLE: &str = "DKVS_CREDENTIAL";
const FILE_VARIABLE: &str = "DKVS_CREDENTIAL_FILE";

/// The longest credential file: far more than a cluster key with all its secrets.
const FILE_LEN_MAX: usize = 64 << 10;

/// The client's name if its file has the cluster's key.
const KEY_HOLDER: &str = "cluster-key";

pub(crate) fn find(common: &Common) -> Result<Option<Credential>, Failure> {
    let variable = |name| std::env::var_os(name).filter(|value: &OsString| !value.is_empty());
    let (source, found) = match (&common.credential_file, variable(VARIABLE), variable(FILE_VARIABLE)) {
        (Some(path), ..) => ("--credential-file", read(path)),
        (None, Some(line), _) => (VARIABLE, parse(&line.to_string_lossy())),
        (None, None, Some(path)) => (FILE_VARIABLE, read(path.as_ref())),
        (None, None, None) => return Ok(None),
    };
    found.map(Some).map_err(|reason| Failure::Usage(format!("{source}: {reason}")))
}

/// A hint for when no server has answered. A server with a cluster key ignores a caller whose credential it does not
/// accept.
pub(crate) fn doubt(common: &Common) -> String {
    match find(common) {
        Ok(Some(credential)) => format!(
            "if the servers run, they do not accept this credential, which is of secret {}. After a rotation of the \
             key, make a new one with 'dkvs-server keygen --client NAME --role ROLE'. A revoked client \
             needs a new NAME",
            credential.secret()
        ),
        Ok(None) | Err(_) => format!("if the servers run and have a key, set {VARIABLE} or {FILE_VARIABLE}"),
    }
}

/// Reads a credential, or derives an admin's from the cluster key. Anyone who can read that key could make any
/// credential anyway.
fn read(path: &Path) -> Result<Credential, String> {
    let shown = path.display();
    // The file is read more than once, so it cannot be a pipe.
    if path.exists() && !path.is_file() {
        return Err(format!("{shown} must be a regular file"));
    }
    if parse(&path.to_string_lossy()).is_ok() {
        return Err("it must be the name of a file, and not its content".into());
    }
    let bytes = read_file(path, FILE_LEN_MAX)?;
    let text = dkvs_core::text::decode(&bytes).map_err(|error| format!("cannot read {shown}: {error}"))?;
    match Secrets::parse(text, "") {
        Ok(secrets) => Ok(secrets.credential(Role::Admin, KEY_HOLDER)),
        Err(_) => parse(text.trim()).map_err(|reason| format!("{shown}: {reason}")),
    }
}

fn parse(line: &str) -> Result<Credential, String> {
    line.parse::<Credential>().map_err(|error| error.to_string())
}
