//! Changes that the proposer runs: set, add and delete, with their conditions.

use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::{Collection, Command, CommandError, Reply};
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::limits::{EXPIRES_MAX, TTL_MS_MAX};
use dkvs_core::register::state::Condition;
use dkvs_core::register::{Kind, STRING_LEN_MAX, Value};
use dkvs_driver::RegisterDriver;
use dkvs_driver::error::Error;
use dkvs_driver::into_bytes::IntoBytes;
use dkvs_driver::register::nonsense;
use futures::future::BoxFuture;

use super::{Changed, OperationId, Register, RegisterError};

/// A change of a register. It begins when it is awaited, and gives a [`Changed`].
#[must_use = "a change begins when it is awaited"]
pub struct Change<T> {
    register: RegisterDriver,
    edit: RegisterEdit,
    condition: Condition,
    ttl: Option<Duration>,
    expires: Option<WallMs>,
    above: u64,
    id: Option<OperationId>,
    /// Converts the number in the reply.
    result: fn(i64) -> T,
}

#[derive(Clone, Debug)]
enum RegisterEdit {
    Set(Value),
    /// A value that no register can hold.
    Rejected(CommandError),
    Add(i64),
    Delete,
}

impl Register {
    /// Replaces the value and its expiry. A string above 8 MiB is uploaded first in chunks, and the timeout applies to
    /// each.
    pub fn set<V>(&self, value: impl IntoBytes<V>) -> Change<()> {
        self.set_encoded(Kind::STRING, value.into_bytes())
    }

    /// Replaces the value and its expiry by a hash, list, set or sorted set. A collection that is empty, too long or
    /// has a score of NaN is [rejected](RegisterError::Rejected). A collection above 1 MiB is uploaded first in chunks,
    /// with the timeout for each, and still replaces the value atomically.
    pub fn set_collection(&self, collection: &Collection) -> Change<()> {
        match collection.encode_large() {
            Ok(bytes) => self.set_encoded(collection.kind(), bytes),
            Err(error) => self.edit(RegisterEdit::Rejected(error), drop),
        }
    }

    /// Replaces the value and its expiry. The bytes must be a valid encoding of that type.
    #[doc(hidden)]
    pub fn set_encoded(&self, kind: Kind, bytes: Bytes) -> Change<()> {
        self.edit(RegisterEdit::Set(Value { kind, bytes, expires: None }), drop)
    }

    /// Adds to a counter, and returns the sum. The value is a decimal number of 64 bits, and starts at 0.
    pub fn add(&self, by: i64) -> Change<i64> {
        self.edit(RegisterEdit::Add(by), |sum| sum)
    }

    /// Deletes the value, and returns whether there was one.
    pub fn delete(&self) -> Change<bool> {
        self.edit(RegisterEdit::Delete, |values| values > 0)
    }

    fn edit<T>(&self, edit: RegisterEdit, result: fn(i64) -> T) -> Change<T> {
        Change {
            register: self.driver.clone(),
            edit,
            condition: Condition::Always,
            ttl: None,
            expires: None,
            above: 0,
            id: None,
            result,
        }
    }
}

impl<T> Change<T> {
    /// Applies the change only if there is no value. If several conditions are set, the last one wins.
    pub fn if_absent(mut self) -> Self {
        self.condition = Condition::Absent;
        self
    }

    /// Applies the change only if there is a value.
    pub fn if_present(mut self) -> Self {
        self.condition = Condition::Present;
        self
    }

    /// Applies the change only if the value has this version: compare-and-set.
    pub fn if_version(mut self, version: u64) -> Self {
        self.condition = Condition::Version(version);
        self
    }

    /// The value expires after this time, from 1 ms to 100 years. A counter that has an expiry keeps it.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self.expires = None;
        self
    }

    /// The value that is set expires at this time, in milliseconds since 1970.
    pub fn expires_at(mut self, time: WallMs) -> Self {
        self.ttl = None;
        self.expires = Some(time);
        self
    }

    /// Gives the value a version above this one, which comes from another cluster or a backup.
    pub fn above(mut self, version: u64) -> Self {
        self.above = version;
        self
    }

    /// Names the change. After an unknown outcome, the same change with the same id takes effect at most once, and
    /// gives the first result. Once 64 later changes or a minute have passed, its outcome may stay unknown.
    pub fn id(mut self, id: OperationId) -> Self {
        self.id = Some(id);
        self
    }

    fn command(&self) -> Result<Command, RegisterError> {
        let usage = |text: &str| Err(Error::Usage(text.into()).into());
        let ttl_ms = match self.ttl.map(|ttl| u64::try_from(ttl.as_millis())) {
            Some(Ok(ttl_ms @ 1..=TTL_MS_MAX)) => Some(ttl_ms),
            Some(_) => return usage("a value expires after 1 ms to 100 years"),
            None => None,
        };
        match (self.edit.clone(), self.expires) {
            (_, Some(time)) if time > EXPIRES_MAX => usage("the time of the expiry is too far in the future"),
            (RegisterEdit::Set(value), expires) => {
                Ok(Command::Store { value: Some(Value { expires, ..value }), ttl_ms })
            }
            (RegisterEdit::Rejected(error), _) => Err(RegisterError::Rejected(error)),
            (RegisterEdit::Add(by), None) => Ok(Command::Add { by, ttl_ms }),
            (RegisterEdit::Add(_), Some(_)) => usage("a counter takes a TTL, not a time of expiry"),
            (RegisterEdit::Delete, None) if ttl_ms.is_none() => Ok(Command::Store { value: None, ttl_ms }),
            (RegisterEdit::Delete, _) => usage("a deletion does not expire"),
        }
    }

    /// Turns a failed upload into an unknown outcome if the change's id was used before, because that earlier change
    /// may have taken effect.
    fn unless_sent(&self, error: RegisterError) -> RegisterError {
        if self.id.is_some_and(|id| self.register.driver.is_used(id))
            && let RegisterError::Failed(Error::Unavailable(report)) = error
        {
            return Error::Unknown(report).into();
        }
        error
    }

    /// Uploads a value that is too long for a message, and replaces it by the descriptor of its pages.
    async fn upload(&self, value: &mut Value) -> Result<(), RegisterError> {
        if value.kind == Kind::STRING && value.bytes.len() > STRING_LEN_MAX {
            return Err(RegisterError::Rejected(CommandError::TooLong));
        }
        self.register.upload_value(value).await
    }
}

impl<T: 'static> IntoFuture for Change<T> {
    type Output = Result<Changed<T>, RegisterError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut command = self.command()?;
            if (command.is_too_long() || command.carries_long_string())
                && let Command::Store { value: Some(value), .. } = &mut command
            {
                Box::pin(self.upload(value)).await.map_err(|error| self.unless_sent(error))?;
            }
            let decided = self.register.change(&command, self.condition, self.id, self.above).await?;
            if decided.is_conflict() {
                return Err(RegisterError::Conflict {
                    version: Some(decided.version).filter(|version| *version > 0),
                });
            }
            let reply = decided.reply()?;
            if let Reply::Error(error) = reply {
                return Err(RegisterError::Rejected(error));
            }
            let Reply::Integer(number) = reply else { return Err(nonsense().into()) };
            Ok(Changed { version: decided.version, result: (self.result)(number) })
        })
    }
}

// A derived `Clone` would require `T: Clone`.
impl<T> Clone for Change<T> {
    fn clone(&self) -> Self {
        Self { register: self.register.clone(), edit: self.edit.clone(), ..*self }
    }
}

impl<T> std::fmt::Debug for Change<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Change of {:?}", self.register)
    }
}
