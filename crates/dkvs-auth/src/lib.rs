//! One secret for a whole cluster, and a credential for each client, derived from it.
//!
//! ```text
//!   cluster.key:  1 c2Vj…  ──HKDF(secret 1, "client write shop")──>  dkvs1.write.shop.1.Hk3…
//!                 2 x9Qm…
//! ```
//! All servers hold the same [`Secrets`]. A client holds one [`Credential`] and never sees a secret. When it
//! calls, it names its role, its name and the number of the secret, and a server derives the same key again.
//! So servers store no users, and a new client needs no change on any server.
//!
//! A file may have several secrets while one replaces another: servers use the first and accept all.
//!
//! Invariants:
//! - no `Debug`, no error and no log line shows a key. Only [`Credential::line`] and [`Secrets::text`] do;
//! - keys are wiped from memory when they are dropped, as far as this module holds them.
//!
//! It leaves out credentials that expire or hold for some keys only.

mod file;

mod keys;

#[cfg(test)]
mod tests;

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dkvs_proto::context::CONTEXT_KEY_LEN;
use ring::hkdf::{HKDF_SHA256, Salt};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

pub use self::file::{KeyFileError, LineProblem, Secrets};
pub use self::keys::{Changes, Keys};

/// Bytes of a key.
pub const KEY_LEN: usize = 32;

/// Longest name of a client, in characters.
pub const CLIENT_NAME_LEN_MAX: usize = 32;

/// A key in characters: 32 bytes and 4 of checksum are 48 characters of base64 without padding.
const SHOWN_LEN: usize = 48;
const CHECKSUM_LEN: usize = 4;

/// The beginning of every credential. The number is the version of the derivation.
const PREFIX: &str = "dkvs1";

/// A secret key, or one derived from it.
#[doc(hidden)]
pub type Key = Zeroizing<[u8; KEY_LEN]>;

/// The rights of a caller. Each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Role {
    /// Read keys.
    Read = 1,
    /// Write and delete keys.
    Write = 2,
    /// Ask servers about themselves, and change them.
    Admin = 3,
    /// Be a server of the cluster. Its credential never leaves the servers.
    Server = 4,
}

impl Role {
    const ALL: [Self; 4] = [Self::Read, Self::Write, Self::Admin, Self::Server];

    #[doc(hidden)]
    pub fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|&role| role as u8 == byte)
    }

    fn name(self) -> &'static str {
        match self {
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

    /// Reads the role of a client. `server` is none.
    fn from_str(text: &str) -> Result<Self, CredentialError> {
        let of_clients = [Self::Read, Self::Write, Self::Admin];
        of_clients.into_iter().find(|role| role.name() == text).ok_or(CredentialError::Role)
    }
}

/// A text that is no credential. No message repeats the text, because it may contain a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CredentialError {
    /// It does not look like a credential at all.
    #[error(
        "this is no credential: it must be the whole line that `dkvs-server keygen --client NAME --role \
         ROLE` printed, such as dkvs1.write.shop.1.Hk3..."
    )]
    Shape,
    /// The role is unknown.
    #[error("the role of a client must be read, write or admin")]
    Role,
    /// The name has wrong characters or a wrong length.
    #[error(
        "the name of a client must have 1 to {CLIENT_NAME_LEN_MAX} letters, digits, hyphens or underscores"
    )]
    Name,
    /// The parts do not belong together.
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
    name: String,
    /// The number of the secret that it was derived from. 0 stands for a cluster without secrets.
    secret: u16,
    key: Key,
}

impl Credential {
    /// The credential of everybody in a cluster without secrets. Its key is no secret, so it proves nothing.
    #[must_use]
    pub fn open() -> Self {
        Self { role: Role::Server, name: "open".into(), secret: 0, key: Zeroizing::new([0; KEY_LEN]) }
    }

    /// The role.
    #[must_use]
    pub fn role(&self) -> Role {
        self.role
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

    /// The credential in one line, for its owner.
    #[must_use]
    pub fn line(&self) -> Zeroizing<String> {
        let label = format!("{PREFIX}.{}.{}.{}", self.role, self.name, self.secret);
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
        // Files of variables keep their quotation marks in Docker, and `$(cat FILE)` keeps a byte order mark.
        let line = line.trim_matches(|c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '\u{feff}'));
        let parts: Vec<&str> = line.split('.').collect();
        let [PREFIX, role, name, secret, key] = parts[..] else { return Err(CredentialError::Shape) };
        let (role, name) = (role.parse()?, client_name(name)?);
        let number = secret.parse().ok().filter(|&number: &u16| number > 0 && number.to_string() == secret);
        let secret = number.ok_or(CredentialError::Damaged)?;
        let label = format!("{PREFIX}.{role}.{name}.{secret}");
        let key = read_key(&label, key).ok_or(CredentialError::Damaged)?;
        Ok(Self { role, name, secret, key })
    }
}

/// Two credentials are equal if all parts are. The comparison of the keys takes the same time for all keys.
impl PartialEq for Credential {
    fn eq(&self, other: &Self) -> bool {
        let labels = |it: &Self| (it.role, it.secret);
        labels(self) == labels(other) && self.name == other.name && self.key.ct_eq(&*other.key).into()
    }
}

impl Eq for Credential {}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credential({} {}, secret {})", self.role, self.name, self.secret)
    }
}

/// One secret of a cluster. Number 0 is none: its key is known to everybody.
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

    fn credential(&self, role: Role, name: &str) -> Credential {
        if self.is_open() {
            return Credential::open();
        }
        let info = [b"client ", role.name().as_bytes(), b" ", name.as_bytes()];
        Credential { role, name: name.into(), secret: self.number, key: derive(&self.key, &info) }
    }

    /// The key of contexts: the first half of a derived one.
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
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    let is_name = (1..=CLIENT_NAME_LEN_MAX).contains(&name.len()) && name.bytes().all(is_allowed);
    if is_name { Ok(name.to_owned()) } else { Err(CredentialError::Name) }
}

/// Appends a key in characters. A checksum ties it to its label, so that a typing error in either is noticed
/// where it was made: a server does not answer a caller with a wrong key.
fn show_key(label: &str, key: &Key, into: &mut String) {
    let mut bytes = Zeroizing::new([0; KEY_LEN + CHECKSUM_LEN]);
    bytes[..KEY_LEN].copy_from_slice(&**key);
    bytes[KEY_LEN..].copy_from_slice(&checksum(label, key));
    URL_SAFE_NO_PAD.encode_string(bytes.as_slice(), into);
}

/// Reads a key from its characters; `None` if they or the label were changed.
fn read_key(label: &str, shown: &str) -> Option<Key> {
    let mut bytes = Zeroizing::new([0; KEY_LEN + CHECKSUM_LEN]);
    if shown.len() != SHOWN_LEN || URL_SAFE_NO_PAD.decode_slice(shown, &mut *bytes).is_err() {
        return None;
    }
    let mut key = Zeroizing::new([0; KEY_LEN]);
    key.copy_from_slice(&bytes[..KEY_LEN]);
    (checksum(label, &key) == bytes[KEY_LEN..]).then_some(key)
}

fn checksum(label: &str, key: &Key) -> [u8; CHECKSUM_LEN] {
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(label.as_bytes());
    checksum.update(&**key);
    checksum.finalize().to_be_bytes()
}
