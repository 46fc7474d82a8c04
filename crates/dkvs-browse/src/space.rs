//! The spaces of keys, and the names and numbers by which users choose one.

use dkvs::Client;
use dkvs_core::keyspace::Keyspace;
use dkvs_core::numbering::{self, NoDatabase};
use dkvs_driver::error::Error;
use tokio::time::Instant;

/// A set of keys with names of their own. The same name may be in several spaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Space {
    /// Quorum keys.
    Keys,
    /// The partition keys of items.
    Items,
    /// The registers or the bundle that the cluster stores under this number, which users never see.
    Database(u8),
}

impl Space {
    /// The space with this name: `keys`, `items`, or the number of a database.
    pub async fn named(client: &Client, name: &str) -> Result<Self, Error> {
        match (name, numbering::parse(name)) {
            ("keys", _) => Ok(Self::Keys),
            ("items", _) => Ok(Self::Items),
            (_, Ok(number)) if number.to_string() == name => Self::numbered(client, number).await,
            _ => Err(Error::Usage(format!(
                "there is no such space: browse keys, items, or a database, where {NoDatabase}"
            ))),
        }
    }

    /// The space of the database with this number, if the cluster serves it.
    pub async fn numbered(client: &Client, number: u8) -> Result<Self, Error> {
        client.driver().keyspace(number, Instant::now() + client.timeout()).await.map(Self::from)
    }

    /// Undoes [`named`](Self::named).
    #[must_use]
    pub fn name(self) -> String {
        match self {
            Self::Keys => "keys".into(),
            Self::Items => "items".into(),
            Self::Database(db) => numbering::number_of_stored(db).to_string(),
        }
    }
}

impl From<Keyspace> for Space {
    fn from(keyspace: Keyspace) -> Self {
        match keyspace {
            Keyspace::Quorum => Self::Keys,
            Keyspace::Registers(db) | Keyspace::Bundle(db) => Self::Database(db),
        }
    }
}
