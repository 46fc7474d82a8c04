//! The description of a command: its name, arity, key positions and handler.

use bytes::Bytes;
use dkvs::Operation;
use dkvs_auth::Role;
use dkvs_proto::message::front_end::TopicKind;
use futures::future::BoxFuture;

use crate::commands::plan::Plan;
use crate::failure::Failure;
use crate::front_end::FrontEnd;
use crate::keyspace::databases::Keyspace;
use crate::session::{Caller, Session};
use dkvs_resp::Reply;

pub(crate) type Answer = Result<Reply, Failure>;

/// A command in flight.
pub(crate) type Running = BoxFuture<'static, Answer>;

#[derive(Clone, Copy)]
pub(crate) struct Spec {
    /// In lower case. A subcommand is named `command|subcommand`.
    pub(crate) name: &'static str,
    /// The number of arguments, with the name. A negative number is a minimum.
    pub(crate) arity: i32,
    /// The flags that `COMMAND` reports.
    pub(crate) flags: &'static [&'static str],
    pub(crate) places: Places,
    pub(crate) run: Run,
    pub(crate) subcommands: &'static [Spec],
}

/// The arguments that are keys: from `first` to `last`, every `step`th. A negative `last` counts from the end.
/// There are none if `first` is 0.
#[derive(Clone, Copy)]
pub(crate) struct Places {
    pub(crate) first: usize,
    pub(crate) last: isize,
    pub(crate) step: usize,
}

/// The function that runs a command.
#[derive(Clone, Copy)]
pub(crate) enum Run {
    /// Reads or writes keys. The access is that to quorum keys.
    Keys(Access, Handler),
    /// Needs no keys.
    Session(fn(&mut Session, &FrontEnd, &[Bytes]) -> Answer),
    /// Describes commands.
    Commands(fn(&'static [Spec], &[Bytes]) -> Answer),
    Multi,
    Exec,
    Discard,
    Watch,
    /// Has subcommands only.
    Subcommand,
    /// `EVAL` and its kin.
    Script,
    Subscribe(TopicKind),
    Unsubscribe(TopicKind),
}

/// How a command reaches the two kinds of keys.
#[derive(Clone, Copy)]
pub(crate) enum Handler {
    /// The selected database does not matter.
    Own(Start),
    /// Works on the whole database, of either kind.
    Database(fn(&Caller, Keyspace, &[Bytes]) -> Result<Running, Failure>),
    /// Its plan only reads, so it suits both kinds.
    Reads(Planner),
    /// Has a plan for registers, and a function for quorum keys.
    Both(Planner, Start),
    /// Has a plan for registers. Quorum keys refuse it.
    Atomic(Planner),
    /// Changes registers of the given database one after the other. Quorum keys refuse it.
    Sequence(fn(&Caller, u8, &[Bytes]) -> Result<Running, Failure>),
}

pub(crate) type Start = fn(&Caller, &[Bytes]) -> Result<Running, Failure>;
pub(crate) type Planner = fn(&[Bytes]) -> Result<Plan, Failure>;

/// How a command is ordered against the others in its pipeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Reads keys. Runs concurrently with reads of other keys, and with reads that share its result.
    Read,
    /// Overwrites quorum keys blindly, or joins the transactions of a register. Runs concurrently with others of its
    /// kind, because coalescing keeps their order.
    Replace,
    /// Reads and writes keys. Waits for all commands on the same keys.
    Change,
    /// Like `All`, but runs concurrently with others of its kind, because outboxes keep their order.
    Publish,
    /// Waits for all earlier commands, and blocks all later ones.
    All,
}

impl Spec {
    /// Whether it can have this number of arguments.
    pub(crate) fn takes(&self, arguments: usize) -> bool {
        let arity = usize::try_from(self.arity.unsigned_abs()).unwrap_or(usize::MAX);
        if self.arity < 0 { arguments >= arity } else { arguments == arity }
    }

    /// Whether quorum keys refuse it.
    pub(crate) fn needs_register(&self) -> bool {
        matches!(self.run, Run::Watch | Run::Keys(_, Handler::Atomic(_) | Handler::Sequence(_)))
    }

    /// The planner, if the command is a plan on registers.
    pub(crate) fn planner(&self) -> Option<Planner> {
        let Run::Keys(_, Handler::Both(plan, _) | Handler::Reads(plan) | Handler::Atomic(plan)) = self.run
        else {
            return None;
        };
        Some(plan)
    }

    /// Checks that a client may run it.
    pub(crate) fn check(&self, session: &Session) -> Result<(), Failure> {
        match session.role {
            None if session.must_authenticate() && !self.is_for_strangers() => Err(Failure::NO_CREDENTIAL),
            Some(role) if role < self.role() => Err(Failure::forbidden(self.name)),
            _ if session.is_listening() && !self.is_for_listeners() => Err(Failure::other(format_args!(
                "Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
                 context",
                self.name
            ))),
            None | Some(_) => Ok(()),
        }
    }

    /// Whether an unauthenticated client may run it.
    pub(crate) fn is_for_strangers(&self) -> bool {
        matches!(self.name, "auth" | "hello" | "quit" | "reset")
    }

    fn is_for_listeners(&self) -> bool {
        matches!(self.run, Run::Subscribe(_) | Run::Unsubscribe(_))
            || matches!(self.name, "ping" | "quit" | "reset")
    }

    /// The role that a client needs.
    pub(crate) fn role(&self) -> Role {
        match self.name {
            // The flushes delete all keys, and `DKVS.EXPLAIN` shows servers' internal state.
            "flushall" | "flushdb" | "dkvs.explain" => Role::Admin,
            "publish" | "spublish" | "script|flush" => Role::Write,
            _ if self.flags.contains(&"admin") => Role::Admin,
            _ if self.flags.contains(&"write") => Role::Write,
            _ => Role::Read,
        }
    }

    /// The operation that it counts as in the metrics. `None` if it neither reads nor writes keys.
    pub(crate) fn operation(&self) -> Option<Operation> {
        if matches!(self.run, Run::Script) {
            return Some(if self.name.ends_with("_ro") { Operation::Get } else { Operation::Put });
        }
        let Run::Keys(access, _) = self.run else { return None };
        match (access, self.name) {
            (Access::Publish, _) => None,
            (Access::All, _) if self.flags.contains(&"loading") => None,
            (_, "del" | "unlink" | "dkvs.del" | "flushall" | "flushdb") => Some(Operation::Delete),
            (Access::Read, _) => Some(Operation::Get),
            (Access::Replace | Access::Change, _) => Some(Operation::Put),
            (Access::All, _) => Some(Operation::List),
        }
    }
}

impl Places {
    pub(crate) const NONE: Self = Self { first: 0, last: 0, step: 0 };
    pub(crate) const FIRST: Self = Self { first: 1, last: 1, step: 1 };
    pub(crate) const SECOND: Self = Self { first: 2, last: 2, step: 1 };
    pub(crate) const TWO: Self = Self { first: 1, last: 2, step: 1 };
    pub(crate) const ALL: Self = Self { first: 1, last: -1, step: 1 };
    pub(crate) const PAIRS: Self = Self { first: 1, last: -1, step: 2 };

    /// The keys in the arguments of a command.
    pub(crate) fn keys(self, arguments: &[Bytes]) -> impl Iterator<Item = &Bytes> + Clone {
        let end = match usize::try_from(self.last) {
            Ok(last) => last + 1,
            Err(_) => (arguments.len() + 1).saturating_sub(self.last.unsigned_abs()),
        };
        let range = arguments.get(self.first..end.min(arguments.len())).filter(|_| self.first > 0);
        range.unwrap_or_default().iter().step_by(self.step.max(1))
    }
}
