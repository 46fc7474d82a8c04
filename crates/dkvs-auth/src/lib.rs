//! Authentication and roles: one secret for the cluster, and a credential derived from it for each client.
//!
//! A table of users would have to be replicated, and be available before any request could be served. DKVS derives each
//! client's key with HKDF (RFC 5869) instead.
//!
//! ```text
//!   cluster.key:  1 c2Vj…  ──HKDF(secret 1, "client write shop")──>  dkvs1.write.shop.1.Hk3…
//!                 2 x9Qm…
//! ```
//! All servers hold the same [`Secrets`]. A client holds one [`Credential`] and never sees a secret. It presents its
//! [`Role`], its name and the number of the secret, from which any server derives the same key. Adding a client
//! therefore changes nothing on the servers.
//!
//! A credential may have a [`DatabaseLimit`]. That is written as a part of the role, `write-db1_2`, so the key depends
//! on it, and a release without limits finds no role that it knows.
//!
//! During a key rotation the file holds several secrets: servers use the first and accept all. [`Keys`] holds the
//! current secrets and revoked names of a running process.
//!
//! Invariants:
//! - only [`Credential::line`] and [`Secrets::text`] print a key; `Debug`, errors and logs never do;
//! - keys that this crate holds are zeroed when dropped.
//!
//! This crate knows no sockets: the handshake that proves a credential is in `dkvs-net`, and TLS is in `dkvs-tls`.
//! Credentials do not expire.

mod file;

mod keys;

mod limit;

#[cfg(test)]
mod tests;

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dkvs_proto::context::CONTEXT_KEY_LEN;
use ring::hkdf::{HKDF_SHA256, Salt};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

pub use self::file::{KeyFileError, LineProblem, Secrets};
pub use self::keys::{Changes, ClientHold, Keys, REVOKED_NAMES_MAX, TooManyRevoked};
pub use self::limit::DatabaseLimit;

/// Length of a key, in bytes.
pub const KEY_LEN: usize = 32;

/// Longest name of a client, in characters.
pub const CLIENT_NAME_LEN_MAX: usize = 32;

/// Length of an encoded key: 32 bytes and a 4-byte checksum make 48 characters of unpadded base64.
const SHOWN_LEN: usize = 48;
const CHECKSUM_LEN: usize = 4;

/// Starts every credential. The digit is the version of the derivation.
const PREFIX: &str = "dkvs1";

/// In a credential, these precede and separate the databases of its limit. URLs and connection strings need no escapes
/// for them.
const LIMIT_PREFIX: &str = "-db";
const LIMIT_SEPARATOR: &str = "_";

/// A secret key, or one derived from it.
pub type Key = Zeroizing<[u8; KEY_LEN]>;

/// The rights of a caller. Each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(u8)]
pub enum Role {
    /// Fetch the metrics, which hold neither a key's value nor its name.
    Monitor = 0,
    /// Read keys.
    Read = 1,
    /// Write and delete keys.
    Write = 2,
    /// Inspect and administer servers.
    Admin = 3,
    /// Act as a server of the cluster. This credential never leaves the servers.
    Server = 4,
}

impl Role {
    const ALL: [Self; 5] = [Self::Monitor, Self::Read, Self::Write, Self::Admin, Self::Server];

    #[doc(hidden)]
    pub fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|&role| role as u8 == byte)
    }

    /// Whether a credential of this role can have a [`DatabaseLimit`]. The other roles concern the whole cluster.
    fn takes_limit(self) -> bool {
        matches!(self, Self::Read | Self::Write)
    }

    /// The role as a credential has it: with its limit.
    fn with_limit(self, limit: Option<DatabaseLimit>) -> String {
        match limit {
            Some(limit) => format!("{self}{LIMIT_PREFIX}{}", limit.joined(LIMIT_SEPARATOR)),
            None => self.name().into(),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Monitor => "monitor",
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
            Self::Server => "server",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Role {
    type Err = CredentialError;

    /// Parses a client's role, so `server` is refused.
    fn from_str(text: &str) -> Result<Self, CredentialError> {
        let of_clients = [Self::Monitor, Self::Read, Self::Write, Self::Admin];
        of_clients.into_iter().find(|role| role.name() == text).ok_or(CredentialError::Role)
    }
}

/// Why a credential cannot be parsed. Messages never quote the input, which may contain a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CredentialError {
    /// The text does not look like a credential at all.
    #[error(
        "this is no credential: it must be the whole line that `dkvs-server keygen --client NAME --role \
         ROLE` printed, such as dkvs1.write.shop.1.Hk3..."
    )]
    Shape,
    /// The role is unknown.
    #[error("the role of a client must be monitor, read, write or admin")]
    Role,
    /// The role cannot be limited to some databases.
    #[error(
        "only the roles read and write can be limited to some databases, because monitor and admin see the whole \
         cluster: choose one of those, or leave out --db"
    )]
    Limit,
    /// The name is empty, too long, or has invalid characters.
    #[error(
        "the name of a client must have 1 to {CLIENT_NAME_LEN_MAX} letters, digits, hyphens or underscores"
    )]
    Name,
    /// The secret's number or the key is malformed, or the checksum does not match.
    #[error(
        "the credential is incomplete or was changed: copy the whole line again, or print a new one with \
         `dkvs-server keygen`"
    )]
    Damaged,
}

/// The key of one client, with everything that a server needs to derive it again.
#[derive(Clone)]
pub struct Credential {
    role: Role,
    limit: Option<DatabaseLimit>,
    name: String,
    /// The number of the secret that it was derived from. 0 stands for a cluster without secrets.
    secret: u16,
    key: Key,
}

impl Credential {
    /// The credential that everyone uses in a cluster without secrets. Its key is public, so it proves nothing.
    #[must_use]
    pub fn open() -> Self {
        Self {
            role: Role::Server,
            limit: None,
            name: "open".into(),
            secret: 0,
            key: Zeroizing::new([0; KEY_LEN]),
        }
    }

    /// The role.
    #[must_use]
    pub fn role(&self) -> Role {
        self.role
    }

    /// The databases that the client may use. `None` for all.
    #[must_use]
    pub fn limit(&self) -> Option<DatabaseLimit> {
        self.limit
    }

    /// The name of the client.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The number of the secret that the credential was derived from.
    #[must_use]
    pub fn secret(&self) -> u16 {
        self.secret
    }

    #[doc(hidden)]
    pub fn key(&self) -> &[u8; KEY_LEN] {
        &self.key
    }

    /// Encodes the credential, key included, as the line that its holder is given.
    #[must_use]
    pub fn line(&self) -> Zeroizing<String> {
        let label = format!("{PREFIX}.{}.{}.{}", self.role.with_limit(self.limit), self.name, self.secret);
        let mut line = Zeroizing::new(String::with_capacity(label.len() + 1 + SHOWN_LEN));
        line.push_str(&label);
        line.push('.');
        show_key(&label, &self.key, &mut line);
        line
    }
}

impl FromStr for Credential {
    type Err = CredentialError;

    fn from_str(line: &str) -> Result<Self, CredentialError> {
        // Docker's env files keep quotation marks, and `$(cat FILE)` keeps a byte order mark.
        let line = line.trim_matches(|c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '\u{feff}'));
        let parts: Vec<&str> = line.split('.').collect();
        let [PREFIX, role, name, secret, key] = parts[..] else { return Err(CredentialError::Shape) };
        let (role, limit) =
            role.split_once(LIMIT_PREFIX).map_or((role, None), |(role, limit)| (role, Some(limit)));
        let role: Role = role.parse()?;
        let limit = limit.map(|numbers| DatabaseLimit::split(numbers, LIMIT_SEPARATOR));
        let limit = limit.transpose().map_err(|_| CredentialError::Damaged)?;
        let name = client_name(name)?;
        let number = secret.parse().ok().filter(|&number: &u16| number > 0 && number.to_string() == secret);
        let secret = number.ok_or(CredentialError::Damaged)?;
        let label = format!("{PREFIX}.{}.{name}.{secret}", role.with_limit(limit));
        let key = read_key(&label, key).ok_or(CredentialError::Damaged)?;
        Ok(Self { role, limit, name, secret, key })
    }
}

/// Compares the keys in constant time.
impl PartialEq for Credential {
    fn eq(&self, other: &Self) -> bool {
        let labels = |it: &Self| (it.role, it.limit, it.secret);
        labels(self) == labels(other) && self.name == other.name && self.key.ct_eq(&*other.key).into()
    }
}

impl Eq for Credential {}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credential({} {}, secret {})", self.role.with_limit(self.limit), self.name, self.secret)
    }
}

/// One secret of a cluster. Number 0 stands for no secret: its key is public.
#[derive(Clone)]
struct Secret {
    number: u16,
    key: Key,
}

impl Secret {
    fn open() -> Self {
        Self { number: 0, key: Zeroizing::new([0; KEY_LEN]) }
    }

    fn is_open(&self) -> bool {
        self.number == 0
    }

    fn credential(&self, role: Role, limit: Option<DatabaseLimit>, name: &str) -> Credential {
        if self.is_open() {
            return Credential::open();
        }
        let rights = role.with_limit(limit);
        let info = [b"client ", rights.as_bytes(), b" ", name.as_bytes()];
        Credential { role, limit, name: name.into(), secret: self.number, key: derive(&self.key, &info) }
    }

    /// The key that authenticates *contexts*, the version vectors that clients get with a value and send back with a
    /// put. It is the first half of a derived key.
    fn context_key(&self) -> Zeroizing<[u8; CONTEXT_KEY_LEN]> {
        let mut key = Zeroizing::new([0; CONTEXT_KEY_LEN]);
        if self.is_open() {
            return key;
        }
        key.copy_from_slice(&derive(&self.key, &[b"context"])[..CONTEXT_KEY_LEN]);
        key
    }
}

/// HKDF-SHA-256 (RFC 5869) without a salt.
fn derive(secret: &Key, info: &[&[u8]]) -> Key {
    let mut key = Zeroizing::new([0; KEY_LEN]);
    let pseudorandom = Salt::new(HKDF_SHA256, &[]).extract(&**secret);
    let expanded = pseudorandom.expand(info, HKDF_SHA256).expect("HKDF gives as many bytes as its hash");
    expanded.fill(&mut *key).expect("the hash is as long as a key");
    key
}

/// Checks the name of a client.
///
/// # Errors
/// [`CredentialError::Name`] if it is too long, empty, or has characters that a credential cannot have.
pub fn client_name(name: &str) -> Result<String, CredentialError> {
    if is_client_name(name) { Ok(name.to_owned()) } else { Err(CredentialError::Name) }
}

fn is_client_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    (1..=CLIENT_NAME_LEN_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// Appends an encoded key. A checksum covers key and label, so that the client can report a typo in either: a server
/// would just ignore the wrong key.
fn show_key(label: &str, key: &Key, into: &mut String) {
    let mut bytes = Zeroizing::new([0; KEY_LEN + CHECKSUM_LEN]);
    bytes[..KEY_LEN].copy_from_slice(&**key);
    bytes[KEY_LEN..].copy_from_slice(&checksum(label, key));
    URL_SAFE_NO_PAD.encode_string(bytes.as_slice(), into);
}

/// Decodes a key. `None` if the key or its label was altered.
fn read_key(label: &str, shown: &str) -> Option<Key> {
    let mut bytes = Zeroizing::new([0; KEY_LEN + CHECKSUM_LEN]);
    if shown.len() != SHOWN_LEN || URL_SAFE_NO_PAD.decode_slice(shown, &mut *bytes).is_err() {
        return None;
    }
    let mut key = Zeroizing::new([0; KEY_LEN]);
    key.copy_from_slice(&bytes[..KEY_LEN]);
    if checksum(label, &key) != bytes[KEY_LEN..] {
        return None;
    }
    Some(key)
}

fn checksum(label: &str, key: &Key) -> [u8; CHECKSUM_LEN] {
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(label.as_bytes());
    checksum.update(&**key);
    checksum.finalize().to_be_bytes()
}
