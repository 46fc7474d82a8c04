//! The cluster key file.
//!
//! ```text
//!   # The secrets of a DKVS cluster. ...
//!   1 c2VjcmV0...
//!   2 x9QmZ7w1...
//! ```
//! Each line holds a secret and its number. The first line is the active secret. The order of the lines is the only
//! state, so a server needs nothing but a copy of the file.
//!
//! The line `0 open` admits unauthenticated callers. A running cluster therefore adopts its first secret by an ordinary
//! key rotation: servers accept it beside `0 open`, make it active, and drop `0 open`.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use dkvs_core::text;
use dkvs_proto::context::ContextKeys;
use zeroize::Zeroizing;

use super::{
    Credential, CredentialError, DatabaseLimit, KEY_LEN, PREFIX, Role, SHOWN_LEN, Secret, read_key, show_key,
};

/// Most secrets in a file. A key rotation needs two.
const SECRETS_MAX: usize = 16;

/// Longest file that is read, in bytes.
const FILE_LEN_MAX: usize = 64 << 10;

const HEADING: &str = "\
# The secrets of a DKVS cluster. Each server needs a copy of this file that only the server can read.
# Servers use the first secret and accept all of them.
";

/// The line that admits unauthenticated callers.
const OPEN_LINE: &str = "0 open";

/// A cluster's secrets, at least one. The first is active.
#[derive(Clone)]
pub struct Secrets(Vec<Secret>);

/// Why a key file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// The file cannot be read.
    #[error("cannot read the secrets in {path}: {error}")]
    Unreadable {
        /// The file.
        path: String,
        /// The I/O error.
        error: io::Error,
    },
    /// Users other than the server's can read or change the file.
    #[error("other users can use the secrets in {path} (its mode is {mode:o}): chmod 600 {path}")]
    Exposed {
        /// The file.
        path: String,
        /// The permissions.
        mode: u32,
    },
    /// A line is invalid.
    #[error("{path}, line {line}: {problem}")]
    Line {
        /// The file.
        path: String,
        /// The number of the line, from 1.
        line: usize,
        /// The problem.
        problem: LineProblem,
    },
    /// The file has no secret.
    #[error("{path} has no secret: dkvs-server keygen > {path}")]
    Empty {
        /// The file.
        path: String,
    },
}

/// Why a line of a key file is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LineProblem {
    /// The line is not a number followed by a secret.
    #[error("a line must have a number from 1 to 65535, a space and a secret")]
    Shape,
    /// The line is the credential of a client.
    #[error("this is the credential of a client: a server needs the file that `dkvs-server keygen` made")]
    Credential,
    /// The line starts a PEM section, as in a TLS certificate or key.
    #[error("this is a PEM file, as for tls_key: a cluster key is the file that `dkvs-server keygen` made")]
    Pem,
    /// The checksum over number and secret does not match.
    #[error("the secret is incomplete or was changed: copy the file again from another server")]
    Damaged,
    /// An earlier line has the same number.
    #[error("an earlier line has the same number")]
    Repeated,
    /// There are more lines than a server accepts.
    #[error("there are more than {SECRETS_MAX} secrets: drop those that are no longer used")]
    TooMany,
}

impl Secrets {
    /// The first secret of a new cluster. `key` must be random.
    #[must_use]
    pub fn new(key: [u8; KEY_LEN]) -> Self {
        Self(vec![Secret { number: 1, key: Zeroizing::new(key) }])
    }

    /// The first secret of a cluster that is running without one. It stands behind `0 open`, so servers still make and
    /// accept unauthenticated calls. `key` must be random.
    #[must_use]
    pub fn beside_open(key: [u8; KEY_LEN]) -> Self {
        Self(vec![Secret::open(), Secret { number: 1, key: Zeroizing::new(key) }])
    }

    /// Reads the secrets from a file that only its owner can read.
    ///
    /// # Errors
    /// [`KeyFileError`] says what to do about it.
    pub fn read(path: &Path) -> Result<Self, KeyFileError> {
        let shown = path.display().to_string();
        let unreadable = |error| KeyFileError::Unreadable { path: shown.clone(), error };
        let file = File::open(path).map_err(unreadable)?;
        if let Some(mode) = exposed(&file).map_err(unreadable)? {
            return Err(KeyFileError::Exposed { path: shown, mode });
        }
        // The buffer is preallocated, because reallocation would leave copies of the secrets in freed memory.
        let mut bytes = Zeroizing::new(Vec::with_capacity(FILE_LEN_MAX));
        file.take(FILE_LEN_MAX as u64).read_to_end(&mut bytes).map_err(unreadable)?;
        let text = text::decode(&bytes)
            .map_err(|error| unreadable(io::Error::new(io::ErrorKind::InvalidData, error)))?;
        Self::parse(text, &shown)
    }

    /// Parses the text of a key file. `path` is only for error messages.
    ///
    /// # Errors
    /// [`KeyFileError`] names the first invalid line.
    pub fn parse(text: &str, path: &str) -> Result<Self, KeyFileError> {
        let mut secrets: Vec<Secret> = Vec::new();
        for (line, text) in (1..).zip(text::lines(text)) {
            let text = text.trim();
            if text.is_empty() || text.starts_with('#') {
                continue;
            }
            let secret = parse_line(text, &secrets);
            secrets.push(secret.map_err(|problem| KeyFileError::Line {
                path: path.into(),
                line,
                problem,
            })?);
        }
        if secrets.iter().all(Secret::is_open) {
            Err(KeyFileError::Empty { path: path.into() })
        } else {
            Ok(Self(secrets))
        }
    }

    /// The text of the file.
    #[must_use]
    pub fn text(&self) -> Zeroizing<String> {
        let line_len = "65535 \n".len() + SHOWN_LEN;
        let mut text = Zeroizing::new(String::with_capacity(HEADING.len() + self.0.len() * line_len));
        text.push_str(HEADING);
        for secret @ Secret { number, key } in &self.0 {
            if secret.is_open() {
                text.push_str(OPEN_LINE);
                text.push('\n');
                continue;
            }
            let label = number.to_string();
            text.push_str(&label);
            text.push(' ');
            show_key(&label, key, &mut text);
            text.push('\n');
        }
        text
    }

    /// The numbers of the secrets, the active one first.
    pub fn numbers(&self) -> impl Iterator<Item = u16> {
        self.0.iter().map(|secret| secret.number)
    }

    /// Appends a secret and returns its number, or `None` if there are too many. `key` must be random.
    pub fn add(&mut self, key: [u8; KEY_LEN]) -> Option<u16> {
        if self.0.len() >= SECRETS_MAX {
            return None;
        }
        // Numbers only grow, so that a new secret is not mistaken for a dropped one.
        let number = self.numbers().max().unwrap_or_default().checked_add(1)?;
        self.0.push(Secret { number, key: Zeroizing::new(key) });
        Some(number)
    }

    /// Makes this secret the active one. Returns false if the number is unknown.
    pub fn use_first(&mut self, number: u16) -> bool {
        let Some(at) = self.numbers().position(|other| other == number) else { return false };
        self.0[..=at].rotate_right(1);
        true
    }

    /// Drops an inactive secret. Returns false if it is active, unknown, or the last secret other than `0 open`.
    pub fn drop_unused(&mut self, number: u16) -> bool {
        if self.numbers().all(|other| other == 0 || other == number) {
            return false;
        }
        let found = self.numbers().skip(1).position(|other| other == number);
        found.map(|at| self.0.remove(at + 1)).is_some()
    }

    /// Derives a client's credential from the first secret other than `0 open`.
    #[must_use]
    pub fn credential(&self, role: Role, name: &str) -> Credential {
        self.for_clients().credential(role, None, name)
    }

    /// Like [`Secrets::credential`], for a client that may use only some databases.
    ///
    /// # Errors
    /// [`CredentialError::Limit`] unless the role is `read` or `write`.
    pub fn limited_credential(
        &self,
        role: Role,
        name: &str,
        limit: DatabaseLimit,
    ) -> Result<Credential, CredentialError> {
        if !role.takes_limit() {
            return Err(CredentialError::Limit);
        }
        Ok(self.for_clients().credential(role, Some(limit), name))
    }

    fn for_clients(&self) -> &Secret {
        self.0.iter().find(|secret| !secret.is_open()).expect("there is a secret")
    }

    /// The credential with which a server calls others.
    pub(super) fn own_credential(&self, role: Role, name: &str) -> Credential {
        self.0[0].credential(role, None, name)
    }

    /// Whether unauthenticated callers are accepted.
    pub(super) fn has_open(&self) -> bool {
        self.0.iter().any(Secret::is_open)
    }

    /// Derives a client's credential from the secret with this number, if there is one.
    #[must_use]
    pub fn credential_of(
        &self,
        role: Role,
        limit: Option<DatabaseLimit>,
        name: &str,
        secret: u16,
    ) -> Option<Credential> {
        if limit.is_some() && !role.takes_limit() {
            return None;
        }
        let secret = self.0.iter().find(|known| known.number == secret)?;
        let credential = secret.credential(role, limit, name);
        Some(credential).filter(|credential| credential.role == role && credential.name == name)
    }

    /// Derives the keys that authenticate *contexts*, the version vectors that clients send back with a put.
    pub(super) fn contexts(&self) -> ContextKeys {
        let first = &self.0[0];
        let others = &self.0[1..];
        ContextKeys::new(&first.context_key(), others.iter().map(|secret| *secret.context_key()))
    }
}

fn parse_line(text: &str, before: &[Secret]) -> Result<Secret, LineProblem> {
    let Secret { number, key } =
        if text.split_whitespace().eq(OPEN_LINE.split(' ')) { Secret::open() } else { parse_secret(text)? };
    if before.iter().any(|other| other.number == number) {
        return Err(LineProblem::Repeated);
    }
    if before.len() >= SECRETS_MAX {
        return Err(LineProblem::TooMany);
    }
    Ok(Secret { number, key })
}

fn parse_secret(text: &str) -> Result<Secret, LineProblem> {
    if text.starts_with(PREFIX) {
        return Err(LineProblem::Credential);
    }
    if text.starts_with("-----BEGIN") {
        return Err(LineProblem::Pem);
    }
    let (number, key) = text.split_once(char::is_whitespace).ok_or(LineProblem::Shape)?;
    let number: u16 = number.parse().ok().filter(|&number| number > 0).ok_or(LineProblem::Shape)?;
    let key = read_key(&number.to_string(), key.trim_start()).ok_or(LineProblem::Damaged)?;
    Ok(Secret { number, key })
}

/// Returns the file's mode if users other than its owner have access. A file owned by root may be group-readable,
/// because systemd passes credentials to a service that way.
fn exposed(file: &File) -> io::Result<Option<u32>> {
    let metadata = file.metadata()?;
    let mode = metadata.mode() & 0o777;
    let forbidden = if metadata.uid() == 0 { 0o037 } else { 0o077 };
    if metadata.is_file() && mode & forbidden != 0 { Ok(Some(mode)) } else { Ok(None) }
}
