//! Registers: linearizable keys, for counters, locks and compare-and-set.
//!
//! ```no_run
//! # use dkvs::register::RegisterError;
//! # async fn example(client: dkvs::Client) -> Result<(), RegisterError> {
//! let visits = client.register(1, "visits").add(1).await?.result;
//! let guard = client.register(1, "report").lock().await?;
//! println!("visit {visits} has the fencing token {}", guard.token());
//! guard.release().await?;
//! # Ok(())
//! # }
//! ```
//! Registers live in 16 databases, apart from the quorum keys. Redis clients reach them with `SELECT`. There is no N, R
//! or W to choose: each operation needs a majority of the key's owners, and each change is synced.
//!
//! A change has three outcomes: done (`Ok`), nothing done, or [unknown](RegisterError::is_unknown). The client retries
//! it at other owners until its timeout, and it takes effect at most once. To retry it safely after an unknown outcome
//! too, give it an [id](Change::id).

// What programs call.
mod admin;
mod change;
mod lease;
mod lock;
mod update;
mod watch;

// How a command is sent. A read goes to the cache or the owners, and a change goes to the proposer in a `message`.
mod cached;
mod early;
mod id;
mod message;
mod propose;
pub(crate) mod read;
mod renamed;
pub(crate) mod shared;
mod usual_time;

// Transactions, which run in the client on a copy of the value, and the pages of large collections.
mod page_memory;
pub(crate) mod pages;
mod transaction;

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::future::BoxFuture;
// For the front ends; not part of the public API.
#[doc(hidden)]
pub use dkvs_commands::{Class, Command, Reply, Slot};
pub use dkvs_commands::{Collection, CommandError};
use dkvs_core::causal::hlc::WallMs;
pub use dkvs_core::membership::view::{Db0, Features};
#[doc(hidden)]
pub use dkvs_core::register::bundle::bundle_key;
use dkvs_core::register::bundle::is_bundle;
pub use dkvs_core::register::bundle::{BUNDLE_LEN_MAX, BUNDLES};
use dkvs_core::register::name_of;
use dkvs_core::register::state::Condition;
pub use dkvs_core::register::{
    Ballot, COLLECTION_LEN_MAX, DATABASES, Kind, Round, STRING_LEN_MAX, VALUE_LEN_MAX, Value,
};
#[doc(hidden)]
pub use dkvs_core::register::{ELEMENT_LEN_MAX, SHORT_STRING_LEN_MAX};
pub use dkvs_proto::message::refused::RefusalReason;
pub use dkvs_proto::message::register::{RegisterReport, StateReport, Voting};

pub use self::admin::{RedisRefusal, RegisterStatus};
pub use self::change::{Change, Changed};
pub use self::id::OperationId;
pub use self::lease::LockGuard;
pub use self::lock::Lock;
#[doc(hidden)]
pub use self::page_memory::PageMemory;
#[doc(hidden)]
pub use self::pages::key_sizes::{KeySize, KeySizes};
pub use self::pages::largest::{LargeCollection, LargestCollections};
#[doc(hidden)]
pub use self::pages::{
    Opened, bundle_upload::BundleUpload, download::Download, reader::PageReader, upload::Upload,
};
#[doc(hidden)]
pub use self::renamed::Renamed;
use self::shared::ProposerHint;
#[doc(hidden)]
pub use self::transaction::{Transaction, forecast::Forecast, snapshot::RegisterSnapshot};
use crate::client::Client;
use crate::error::{Error, unexpected_answer};
use crate::into_bytes::IntoBytes;
use crate::key_rules::check_key;

/// A linearizable key. [`Client::register`] makes one, without a request.
#[derive(Clone)]
pub struct Register {
    pub(crate) client: Client,
    /// The register's name: one byte for the database, then the key.
    pub(crate) name: Bytes,
    pub(crate) timeout: Duration,
    /// Whether a change waits, until its timeout, while another client's long script or transaction has reserved the
    /// register.
    pub(crate) waits_if_held: bool,
}

/// The value of a register.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Versioned {
    /// The value, if it is a string. [`Versioned::collection`] decodes the other types, except streams.
    pub value: Bytes,
    /// The type of the value.
    pub kind: Kind,
    /// The register's version, which rises with each change, also across deletions.
    pub version: u64,
    /// When it expires, in milliseconds since 1970.
    pub expires: Option<WallMs>,
}

impl Versioned {
    fn new(Value { kind, bytes, expires }: Value, version: u64) -> Self {
        Self { value: bytes, kind, version, expires }
    }

    /// Decodes the reply to [`Command::Fetch`].
    fn of(version: u64, reply: Reply) -> Result<Option<Self>, Error> {
        let Reply::Whole(value) = reply else { return Err(unexpected(&reply)) };
        Ok(value.map(|value| Self::new(value, version)))
    }

    /// Like [`of`](Self::of), but an error in the reply is a rejection.
    fn of_fetch(read: Changed<Reply>) -> Result<Option<Self>, RegisterError> {
        if let Reply::Error(error) = read.result {
            return Err(RegisterError::Rejected(error));
        }
        Ok(Self::of(read.version, read.result)?)
    }

    /// The elements of a hash, list, set or sorted set. `None` for any other type. Read a stream with a Redis client.
    #[must_use]
    pub fn collection(&self) -> Option<Collection> {
        Collection::decode(self.kind, &self.value)
    }
}

/// Why an operation on a register did not succeed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RegisterError {
    /// The condition of a change does not hold. Nothing was done.
    #[error("the condition does not hold: {}", found(*.version))]
    Conflict {
        /// The version of the value, if there is one.
        version: Option<u64>,
    },
    /// The command does not fit the value. Nothing was done.
    #[error(transparent)]
    Rejected(CommandError),
    /// The cluster has not decided the command. After [`Error::Unknown`] a change may still take effect.
    #[error(transparent)]
    Failed(#[from] Error),
}

impl RegisterError {
    /// Whether the change may take effect now, later or never. After any other error nothing was done.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::Failed(Error::Unknown(_)))
    }
}

/// The encoded result of a command that was decided.
pub(crate) struct Decided {
    pub(crate) version: u64,
    reply: Bytes,
    /// The owner that has run the command.
    source: ProposerHint,
}

impl Decided {
    /// Whether the condition of a change did not hold. There is no reply then.
    pub(crate) fn is_conflict(&self) -> bool {
        self.reply.is_empty()
    }

    pub(crate) fn reply(&self) -> Result<Reply, Error> {
        Reply::decode(&self.reply).ok_or_else(nonsense)
    }
}

impl Client {
    /// The register with this key in database `db`, from 0 to 15. Database 1 is the first that Redis clients reach by
    /// default. The key may be empty.
    pub fn register<K>(&self, db: u8, key: impl IntoBytes<K>) -> Register {
        // A caller must not be able to address the register that holds a bundle. So in a bundle's database the key is
        // replaced by the empty one, which operations refuse there.
        let key = if BUNDLES.contains(&db) { Bytes::new() } else { key.into_bytes() };
        self.any_register(db, key)
    }

    /// Like [`Client::register`], but it also reaches the register that holds a bundle.
    pub(crate) fn any_register<K>(&self, db: u8, key: impl IntoBytes<K>) -> Register {
        Register {
            client: self.clone(),
            name: name_of(db, &key.into_bytes()),
            timeout: self.register_timeout(),
            waits_if_held: true,
        }
    }

    /// Reads the clock that [`set_wall_clock`](Self::set_wall_clock) has set, or else the system's.
    #[doc(hidden)]
    #[must_use]
    pub fn wall_ms(&self) -> WallMs {
        let system =
            || SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis().try_into().unwrap_or(0));
        self.registers().wall_clock.get().map_or_else(system, |clock| clock())
    }

    /// Reads the clock that [`set_earliest_clock`](Self::set_earliest_clock) has set, or else the wall clock.
    #[doc(hidden)]
    #[must_use]
    pub fn earliest_ms(&self) -> WallMs {
        self.registers().earliest_clock.get().map_or_else(|| self.wall_ms(), |clock| clock())
    }
}

impl Register {
    /// Sets the timeout of each operation, including all retries.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Reads the value. A string above 8 MiB is fetched in chunks, and the timeout applies to each.
    ///
    /// # Errors
    /// [`RegisterError::Failed`] without a majority of the owners. A collection above 1 MiB is
    /// [rejected](RegisterError::Rejected): [`get_large`](Self::get_large) reads it.
    pub fn get(&self) -> BoxFuture<'_, Result<Option<Versioned>, RegisterError>> {
        Box::pin(async move {
            let read = self.read_with_cache(&Command::Fetch).await?;
            let is_long = matches!(read.result, Reply::Error(CommandError::ReplyTooLong));
            Versioned::of_fetch(if is_long { self.fetch_long().await? } else { read })
        })
    }

    /// Like [`get`](Self::get), but it rejects a string above 8 MiB with [`CommandError::ReplyTooLong`].
    #[doc(hidden)]
    pub async fn get_short(&self) -> Result<Option<Versioned>, RegisterError> {
        Versioned::of_fetch(self.run(&Command::Fetch).await?)
    }

    /// The version of the value or of its deletion. It is 0 if there was none, or its tombstone was collected.
    ///
    /// # Errors
    /// Fails without a majority of the owners.
    pub fn version(&self) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move { Ok(self.read(&Command::FetchShort(0)).await?.version) })
    }

    /// Runs any command, as a Redis client would. The command's own errors are replies.
    ///
    /// # Errors
    /// [`Error::Unknown`] if a change may still take effect. After other errors nothing was done.
    #[doc(hidden)]
    pub fn run<'a>(&'a self, command: &'a Command) -> BoxFuture<'a, Result<Changed<Reply>, Error>> {
        Box::pin(async move {
            let decided = match command.class() {
                Class::Read => return self.read_with_cache(command).await,
                Class::Short => self.change(command, Condition::Always, None, 0).await?,
                Class::Long => {
                    // The future is boxed, so that this rare path does not enlarge every operation's future.
                    return Box::pin(self.run_in_transaction(command)).await;
                }
            };
            Ok(Changed { version: decided.version, result: decided.reply()? })
        })
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        if is_bundle(&self.name) {
            return Ok(());
        }
        check_db(self.name[0])?;
        let key = &self.name[1..];
        // Unlike a quorum key, a register's key may be empty.
        if key.is_empty() { Ok(()) } else { check_key(key) }
    }
}

impl std::fmt::Debug for Register {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Register({}, {:?})", self.name[0], self.name.slice(1..))
    }
}

pub(crate) fn check_db(db: u8) -> Result<(), Error> {
    if BUNDLES.contains(&db) {
        return Err(Error::Usage(format!(
            "registers are in databases 0 to {}. Database {db} is a bundle, whose keys only Redis clients reach: try \
             redis-cli -n {db}",
            DATABASES - 1
        )));
    }
    let usage = || Error::Usage(format!("registers are in databases 0 to {}, not {db}", DATABASES - 1));
    if db < DATABASES { Ok(()) } else { Err(usage()) }
}

fn found(version: Option<u64>) -> String {
    version.map_or("there is no value".into(), |version| format!("the value has version {version}"))
}

/// The error for a reply whose type does not fit its command.
pub(crate) fn unexpected(reply: &Reply) -> Error {
    if let Reply::Error(error) = reply { Error::Rejected(*error) } else { nonsense() }
}

pub(crate) fn nonsense() -> Error {
    unexpected_answer("the register's owners".into())
}
