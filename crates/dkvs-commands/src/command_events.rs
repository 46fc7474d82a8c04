//! The [events](crate::events) of each command.

use dkvs_core::register::Value;

use crate::command::Command;
use crate::events::{Event, Events};
use crate::expiry::Lifetime;
use crate::keys::KeyCommand;
use crate::strings::StringCommand;

impl Command {
    /// The events of a command that has changed its key to the value `after`. `stream_event` is a stream's side effect,
    /// such as a trim by `XADD`, which is known only once the command has run.
    pub(crate) fn events(&self, after: Option<&Value>, stream_event: Option<Event>) -> Events {
        let deleted = if after.is_none() { Some(Event::DELETED) } else { None };
        let event = match self {
            Self::Collection(command) => {
                let [first, second] = command.events(stream_event);
                return [first, second.or(deleted)];
            }
            _ if after.is_none() => Event::DELETED,
            Self::String(StringCommand::Set { lifetime: Lifetime::Until(_), .. }) => {
                return [Some(Event::SET), Some(Event::TTL_SET)];
            }
            Self::Key(KeyCommand::Expire(..))
            | Self::String(StringCommand::GetEx(Ok(Lifetime::Until(_)))) => Event::TTL_SET,
            Self::Key(_) | Self::String(StringCommand::GetEx(_)) => Event::TTL_REMOVED,
            Self::Add { .. } => Event::of('$', "incrby"),
            Self::String(StringCommand::AddFloat(_)) => Event::of('$', "incrbyfloat"),
            Self::String(StringCommand::Append(_)) => Event::of('$', "append"),
            Self::String(StringCommand::SetRange(..)) => Event::of('$', "setrange"),
            Self::Bits(command) if command.is_for_hyperloglog() => Event::of('$', "pfadd"),
            Self::Bits(_) => Event::of('$', "setbit"),
            Self::String(_) | Self::Store { .. } | Self::Create(_) => Event::SET,
            // Redis clients cannot send these, or they only read.
            Self::Lock(_)
            | Self::Replay { .. }
            | Self::Graft(_)
            | Self::Fetch
            | Self::FetchShort(_)
            | Self::FetchTimed
            | Self::FetchStored
            | Self::FetchState(_)
            | Self::FetchClocked => return [None; 2],
        };
        [Some(event), None]
    }
}
