//! The [events](crate::events) of the commands that change collections.

use super::command::{CollectionCommand, Operation};
use super::hashes::HashCommand;
use super::lists::{End, ListCommand};
use super::ranges::By;
use super::sets::SetCommand;
use super::sorted_sets::SortedSetCommand;
use super::streams::{GroupChange, StreamCommand};
use crate::events::{Event, Events};

impl CollectionCommand {
    /// Like [`Command::events`](crate::Command::events), but without the deletion of a collection that is now empty.
    pub(crate) fn events(&self, stream_event: Option<Event>) -> Events {
        let event = match &*self.operation {
            Operation::List(ListCommand::Move { from, to }) => return [Some(push(*to)), Some(pop(*from))],
            Operation::Stream(command) => return [command.event(), stream_event],
            Operation::Hash(command) => of_hash(command),
            Operation::List(command) => of_list(command),
            Operation::Set(command) => of_set(command),
            Operation::SortedSet(command) => of_sorted_set(command),
            Operation::Store(combination, _) => Some(combination.event()),
            Operation::Sort(_) => None,
        };
        [event, None]
    }

    /// Whether Redis has an event for it even if it leaves an existing collection as it was.
    pub(crate) fn always_has_event(&self) -> bool {
        use {HashCommand as Hash, ListCommand as List, StreamCommand as Stream};
        matches!(
            &*self.operation,
            Operation::Hash(Hash::Set { .. } | Hash::Add(..) | Hash::AddFloat(..))
                | Operation::List(List::Set(..) | List::Trim(..) | List::Move { .. })
                | Operation::Stream(Stream::SetId(_) | Stream::Group(_, GroupChange::SetId(_)))
        )
    }
}

fn of_hash(command: &HashCommand) -> Option<Event> {
    use HashCommand::*;
    let name = match command {
        Set { .. } | SetNx(..) => "hset",
        Delete(_) => "hdel",
        Add(..) => "hincrby",
        AddFloat(..) => "hincrbyfloat",
        Get(_) | GetMany(_) | Exists(_) | ValueLen(_) | Len | All | Fields | Values | Random(_) | Scan(_) => {
            return None;
        }
    };
    Some(Event::of('h', name))
}

fn of_list(command: &ListCommand) -> Option<Event> {
    use ListCommand::*;
    let name = match command {
        Push { end, .. } => return Some(push(*end)),
        Pop(end, _) => return Some(pop(*end)),
        Insert { .. } => "linsert",
        Set(..) => "lset",
        Remove(..) => "lrem",
        Trim(..) => "ltrim",
        Move { .. } | Len | Get(_) | Range(..) | Find(..) => return None,
    };
    Some(Event::of('l', name))
}

fn push(end: End) -> Event {
    Event::of('l', if end == End::First { "lpush" } else { "rpush" })
}

fn pop(end: End) -> Event {
    Event::of('l', if end == End::First { "lpop" } else { "rpop" })
}

fn of_set(command: &SetCommand) -> Option<Event> {
    use SetCommand::*;
    let name = match command {
        Add(_) => "sadd",
        Remove(_) => "srem",
        Pop(_) => "spop",
        Has(_) | HasMany(_) | Len | All | Random(_) | Scan(_) => return None,
    };
    Some(Event::of('s', name))
}

fn of_sorted_set(command: &SortedSetCommand) -> Option<Event> {
    use SortedSetCommand::*;
    let name = match command {
        Add(_, flags) if flags.is_increment() => "zincr",
        Add(..) => "zadd",
        Remove(_) => "zrem",
        RemoveRange(selection) => match selection.by() {
            By::Rank => "zremrangebyrank",
            By::Score => "zremrangebyscore",
            By::Lex => "zremrangebylex",
        },
        KeepRange(_) => "zrangestore",
        Pop(End::First, _) => "zpopmin",
        Pop(End::Last, _) => "zpopmax",
        Score(_) | Scores(_) | Rank { .. } | Len | Count(_) | Range(_) | Random(_) | Scan(_) => return None,
    };
    Some(Event::of('z', name))
}
