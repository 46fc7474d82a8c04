//! Sends commands to the owners of a register.
//!
//! A read goes to the cache ([`cached`]) or to a quorum of the owners ([`read`]). A change goes to the proposer
//! ([`propose`]), often in a shared [`message`], with an [`id`] by which it takes effect only once. Large values are
//! trees of [`pages`].

pub mod cached;
mod early;
pub mod holders;
pub mod id;
pub mod message;
pub mod page_memory;
pub mod pages;
pub mod propose;
pub mod read;
pub mod shared;
pub mod snapshot;
mod usual_time;
pub mod watch;
mod writer;

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use dkvs_commands::{Class, Collection, Command, CommandError, Reply};
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::membership::features::CHANGE_ABOVE_PROTOCOL;
use dkvs_core::numbering::NoNamespace;
use dkvs_core::register::bundle::{BUNDLES, is_bundle};
use dkvs_core::register::state::{Condition, NO_TIMEKEEPER, Reading, time_at};
use dkvs_core::register::{DATABASES, Kind, Value, name_of};
use dkvs_proto::message::register::Action;
use futures::future::BoxFuture;
use tokio::time::Instant;

use self::id::OperationId;
pub use self::page_memory::PageMemory;
pub use self::pages::Opened;
pub use self::pages::reader::PageReader;
use self::shared::ProposerHint;
pub use self::snapshot::RegisterSnapshot;
use crate::driver::Driver;
use crate::error::{Error, QuorumKind, unexpected_answer};
use crate::into_bytes::IntoBytes;
use crate::key_rules::check_key;

/// A driver with the name of one register, and the settings of its requests.
#[derive(Clone)]
pub struct RegisterDriver {
    /// The driver that sends the requests.
    pub driver: Driver,
    /// The register's name: one byte for the database, then the key.
    pub name: Bytes,
    /// The timeout of each operation, including all retries.
    pub timeout: Duration,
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
    /// A value as of a version.
    pub fn new(Value { kind, bytes, expires }: Value, version: u64) -> Self {
        Self { value: bytes, kind, version, expires }
    }

    /// Decodes the reply to [`Command::Fetch`].
    fn of(version: u64, reply: Reply) -> Result<Option<Self>, Error> {
        let Reply::Whole(value) = reply else { return Err(unexpected(&reply)) };
        Ok(value.map(|value| Self::new(value, version)))
    }

    /// Like `of`, but an error in the reply is a rejection.
    pub fn of_fetch(read: Changed<Reply>) -> Result<Option<Self>, RegisterError> {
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

/// A change that was done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed<T> {
    /// The register's version afterwards. It is above all earlier ones, unless there was nothing to change.
    pub version: u64,
    /// What the change returns.
    pub result: T,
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
pub struct Decided {
    /// The register's version after the command.
    pub version: u64,
    /// The encoded reply.
    pub reply: Bytes,
    /// The owner that has run the command.
    pub source: ProposerHint,
}

impl Decided {
    /// Whether the condition of a change did not hold. There is no reply then.
    pub fn is_conflict(&self) -> bool {
        self.reply.is_empty()
    }

    /// Decodes the reply.
    pub fn reply(&self) -> Result<Reply, Error> {
        Reply::decode(&self.reply).ok_or_else(nonsense)
    }
}

impl Driver {
    /// The register with this key in a namespace from 0 to 15. Its operations refuse any other.
    pub fn register<K>(&self, db: u8, key: impl IntoBytes<K>) -> RegisterDriver {
        // A caller must not be able to address the register that holds a bundle. So in a bundle's database the key is
        // replaced by the empty one, which operations refuse there.
        let key = if BUNDLES.contains(&db) { Bytes::new() } else { key.into_bytes() };
        self.any_register(db, key)
    }

    /// Like [`Driver::register`], but it also reaches the register that holds a bundle.
    pub fn any_register<K>(&self, db: u8, key: impl IntoBytes<K>) -> RegisterDriver {
        RegisterDriver {
            driver: self.clone(),
            name: name_of(db, &key.into_bytes()),
            timeout: self.register_timeout(),
            waits_if_held: true,
        }
    }

    /// Reads the clock that [`set_wall_clock`](Self::set_wall_clock) has set, or else the system's.
    #[must_use]
    pub fn wall_ms(&self) -> WallMs {
        let system =
            || SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis().try_into().unwrap_or(0));
        self.registers().wall_clock.get().map_or_else(system, |clock| clock())
    }

    /// The time that has surely passed. It is behind the wall clock while servers disagree.
    #[must_use]
    pub fn earliest_ms(&self) -> WallMs {
        self.read_clock().earliest
    }

    /// Reads the time that [`set_cluster_time`](Self::set_cluster_time) has set, or else the wall clock. This client is
    /// its timekeeper, unless its server's own clock is outvoted.
    #[must_use]
    pub fn read_clock(&self) -> Reading {
        let timekeeper = self.id();
        match self.registers().cluster_time.get().map(|read| read()) {
            Some(time) if time.is_own() => Reading { now: time.now, earliest: time.earliest, timekeeper },
            Some(time) => Reading { now: time.now, earliest: time.earliest, timekeeper: NO_TIMEKEEPER },
            None => Reading { timekeeper, ..Reading::anonymous(self.wall_ms()) },
        }
    }
}

impl RegisterDriver {
    /// Replaces the timeout.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Reads the value, but rejects a string above 8 MiB with [`CommandError::ReplyTooLong`].
    pub async fn get_short(&self) -> Result<Option<Versioned>, RegisterError> {
        Versioned::of_fetch(self.run(&Command::Fetch).await?)
    }

    /// Reads the version, and none of the value.
    pub fn version(&self) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move { Ok(self.read(&Command::FetchShort(0)).await?.version) })
    }

    /// Runs a read, or a change whose reply is short, at the owners. The command's own errors are replies.
    ///
    /// # Errors
    /// [`Error::Unknown`] if a change may still take effect. After other errors nothing was done.
    pub fn run<'a>(&'a self, command: &'a Command) -> BoxFuture<'a, Result<Changed<Reply>, Error>> {
        Box::pin(async move {
            let decided = match command.class() {
                Class::Read => return self.read_with_cache(command).await,
                Class::Short => self.change(command, Condition::Always, None, 0).await?,
                Class::Long => return Err(Error::Usage("this command needs a transaction".into())),
            };
            Ok(Changed { version: decided.version, result: decided.reply()? })
        })
    }

    /// Sends a command whose reply is short to the proposer, which runs it. The new version will be greater than
    /// `above`.
    pub async fn change(
        &self,
        command: &Command,
        condition: Condition,
        id: Option<OperationId>,
        above: u64,
    ) -> Result<Decided, Error> {
        let driver = &self.driver;
        let start = Instant::now();
        self.check()?;
        let mut permit = driver.window(QuorumKind::Write).enter(start, self.timeout).await?;
        let (stamp, _waiting) = driver.stamp(&self.name, id);
        let command = command.encode();
        let is_ahead = above > time_at(stamp.sent_ms);
        let action = if is_ahead && driver.snapshot().ring.features().speaks(CHANGE_ABOVE_PROTOCOL) {
            Action::ChangeAbove { command, condition, stamp, above }
        } else {
            Action::Change { command, condition, stamp: stamp.above(above) }
        };
        let executed = self.submit(action, permit.start, !permit.is_only(), None).await;
        executed.inspect_err(|error| permit.failed(error))?.decided()
    }

    /// Checks the database and the length of the key.
    pub fn check(&self) -> Result<(), Error> {
        if is_bundle(&self.name) {
            return Ok(());
        }
        check_db(self.name[0])?;
        let key = &self.name[1..];
        // Unlike a quorum key, a register's key may be empty.
        if key.is_empty() { Ok(()) } else { check_key(key) }
    }
}

impl std::fmt::Debug for RegisterDriver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Register({}, {:?})", self.name[0], self.name.slice(1..))
    }
}

pub(crate) fn check_db(db: u8) -> Result<(), Error> {
    if db < DATABASES { Ok(()) } else { Err(Error::Usage(NoNamespace(Some(db)).to_string())) }
}

fn found(version: Option<u64>) -> String {
    version.map_or("there is no value".into(), |version| format!("the value has version {version}"))
}

/// The error for a reply whose type does not fit its command.
pub(crate) fn unexpected(reply: &Reply) -> Error {
    if let Reply::Error(error) = reply { Error::Rejected(*error) } else { nonsense() }
}

/// The error for an answer that does not fit its request.
pub fn nonsense() -> Error {
    unexpected_answer("the register's owners".into())
}
