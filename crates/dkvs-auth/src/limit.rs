//! The databases to which a credential is limited.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use dkvs_core::keyspace::Keyspace;
use dkvs_core::numbering::{self, NUMBER_MAX, NoDatabase, QUORUM_KEYS, REDIS_DATABASES};
use serde::{Deserialize, Serialize};

/// One or more databases. The bits 0 to 31 stand for these numbers, and the bits from 32 on for 100 and above.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseLimit(NonZeroU64);

impl DatabaseLimit {
    /// The length of an encoded limit, in bytes.
    pub const LEN: usize = size_of::<u64>();

    /// Whether it has the database of these keys.
    #[must_use]
    pub fn allows(self, keyspace: Keyspace) -> bool {
        self.allows_number(numbering::number(keyspace))
    }

    /// Whether it has this database.
    #[must_use]
    pub fn allows_number(self, number: u8) -> bool {
        bit_of(number).is_some_and(|bit| self.0.get() & bit != 0)
    }

    /// The text that refuses `what`, which lies outside the limit.
    #[must_use]
    pub fn refusal(self, what: impl fmt::Display) -> String {
        format!(
            "this credential is limited to --db {self}, which does not cover {what}: use another one, from \
             dkvs-server keygen"
        )
    }

    /// Like [`refusal`](Self::refusal), for the keys of a database.
    #[must_use]
    pub fn refusal_of(self, keyspace: Keyspace) -> String {
        match numbering::number(keyspace) {
            QUORUM_KEYS => self.refusal(format_args!("quorum keys (database {QUORUM_KEYS})")),
            number => self.refusal(format_args!("database {number}")),
        }
    }

    /// Encodes it for a handshake.
    #[must_use]
    pub fn to_bytes(self) -> [u8; Self::LEN] {
        self.0.get().to_be_bytes()
    }

    /// Undoes [`to_bytes`](Self::to_bytes). `None` without a database, or with a bit that stands for none.
    #[must_use]
    pub fn from_bytes(bytes: [u8; Self::LEN]) -> Option<Self> {
        let bits = NonZeroU64::new(u64::from_be_bytes(bytes))?;
        (bits.ilog2() <= bit_of(NUMBER_MAX)?.ilog2()).then_some(Self(bits))
    }

    /// Its numbers in ascending order, with a separator between them.
    pub(super) fn joined(self, separator: &str) -> String {
        Vec::from_iter(self.numbers().map(|number| number.to_string())).join(separator)
    }

    /// Reads numbers with a separator between them.
    pub(super) fn split(text: &str, separator: &str) -> Result<Self, NoDatabase> {
        let mut bits = 0;
        for number in text.split(separator) {
            bits |= bit_of(numbering::parse(number.trim())?).ok_or(NoDatabase)?;
        }
        NonZeroU64::new(bits).map(Self).ok_or(NoDatabase)
    }

    fn numbers(self) -> impl Iterator<Item = u8> {
        let all = REDIS_DATABASES.chain(QUORUM_KEYS..=NUMBER_MAX);
        all.enumerate().filter(move |(bit, _)| self.0.get() & (1 << bit) != 0).map(|(_, number)| number)
    }
}

fn bit_of(number: u8) -> Option<u64> {
    if REDIS_DATABASES.contains(&number) {
        Some(1 << number)
    } else if (QUORUM_KEYS..=NUMBER_MAX).contains(&number) {
        Some(1 << (number - QUORUM_KEYS + REDIS_DATABASES.end))
    } else {
        None
    }
}

/// Reads numbers with commas between them, such as `1,2`.
impl FromStr for DatabaseLimit {
    type Err = NoDatabase;

    fn from_str(text: &str) -> Result<Self, NoDatabase> {
        Self::split(text, ",")
    }
}

impl fmt::Display for DatabaseLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.joined(","))
    }
}

impl fmt::Debug for DatabaseLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DatabaseLimit({self})")
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::{Credential, CredentialError, KEY_LEN, Keys, Role, Secrets};

    fn limit(text: &str) -> DatabaseLimit {
        text.parse().unwrap()
    }

    fn secrets() -> Secrets {
        Secrets::new([7; KEY_LEN])
    }

    fn shop() -> Credential {
        secrets().limited_credential(Role::Write, "shop", limit("2,1")).unwrap()
    }

    #[test]
    fn a_limit_has_only_databases() {
        let edges = limit("116, 0,31,100,0");
        assert_eq!(edges.to_string(), "0,31,100,116");
        assert_eq!(edges.to_bytes(), [0, 1, 0, 1, 0x80, 0, 0, 1]);
        assert_eq!(DatabaseLimit::from_bytes(edges.to_bytes()), Some(edges));
        for wrong in ["", "1,", "32", "99", "117", "1-3"] {
            assert_eq!(wrong.parse::<DatabaseLimit>(), Err(NoDatabase), "{wrong}");
        }
        for wrong in [0, 1 << 49, u64::MAX] {
            assert_eq!(DatabaseLimit::from_bytes(wrong.to_be_bytes()), None);
        }
    }

    #[test]
    fn a_limit_allows_only_the_keys_of_its_numbers() {
        let allowed = (0..=u8::MAX).filter(|number| {
            numbering::keyspace(*number).is_some_and(|keyspace| limit("0,1,16,116").allows(keyspace))
        });
        assert_eq!(Vec::from_iter(allowed), [0, 1, 16, 116]);
    }

    #[test]
    fn a_holder_cannot_change_its_limit() {
        let keys = Keys::server(secrets(), [].into());
        let line = shop().line();
        assert!(line.starts_with("dkvs1.write-db1_2.shop.1."));
        assert!(keys.accepts(&line.parse().unwrap()));
        for other in [None, Some(limit("1,2,3")), Some(limit("1"))] {
            // The checksum is no secret, so the changed credential has a valid line.
            let changed: Credential = Credential { limit: other, ..shop() }.line().parse().unwrap();
            assert!(!keys.accepts(&changed), "{changed:?}");
        }
    }

    #[test]
    fn only_readers_and_writers_have_a_limit() {
        let keys = Keys::server(Secrets::beside_open([7; KEY_LEN]), [].into());
        for role in [Role::Monitor, Role::Admin, Role::Server] {
            assert_eq!(secrets().limited_credential(role, "shop", limit("1")), Err(CredentialError::Limit));
            assert_eq!(keys.accepted(role, Some(limit("1")), "shop", 1), None);
        }
        assert_eq!(keys.accepted(Role::Server, Some(limit("1")), "open", 0), None);
    }

    #[test]
    fn a_revoked_name_ends_its_limited_credentials() {
        let keys = Keys::server(secrets(), [].into());
        assert!(keys.allow(&shop()));
        keys.revoke(&["shop".into()]).unwrap();
        assert!(!keys.allow(&shop()) && !keys.accepts(&shop()));
    }
}
