//! The description of a command: its name, arity, role, keys, help and handler.

use bytes::Bytes;
use dkvs::Operation;
use dkvs_auth::Role;
use dkvs_commands::transaction::WorkingCopy;
use dkvs_commands::{Support, integer, is};
use dkvs_core::keyspace::Keyspace;
use dkvs_proto::message::front_end::TopicKind;
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::commands::plan::Plan;
use crate::monitors::Ended;
use crate::peers::drain::WhileDraining;
use crate::session::{Caller, FlushRight, Session};

pub(crate) type Answer = Result<Reply, Failure>;

/// A command in flight.
pub(crate) type Running = BoxFuture<'static, Answer>;

/// A row of the command table.
#[derive(Clone, Copy)]
pub(crate) struct Spec {
    /// In lower case. A subcommand is named `command|subcommand`.
    pub(crate) name: &'static str,
    pub(crate) usage: &'static str,
    pub(crate) help: &'static str,
    /// The command's group in `COMMAND DOCS`. Empty for a subcommand.
    pub(crate) group: &'static str,
    /// The number of arguments, with the name. A negative number is a minimum.
    pub(crate) arity: i32,
    pub(crate) flags: Flags,
    pub(crate) keys: KeyPositions,
    pub(crate) run: Execution,
    /// The handler that replaces the usual one in a bundle.
    pub(crate) in_bundle: Option<BundleHandler>,
    /// Whether the command's work is bounded by the B-tree pages that it touches. If so, a transaction may run it on
    /// the front end's own thread, and otherwise it needs a worker thread.
    pub(crate) is_quick: bool,
    pub(crate) subcommands: &'static [Spec],
    pub(crate) runs_before_auth: bool,
    /// Whether a RESP2 client may send the command while it has subscriptions.
    pub(crate) runs_while_listening: bool,
    /// Whether `MULTI` queues it.
    pub(crate) is_queued: bool,
    /// Whether the command is a blocking pop. Its handler is then used only in scripts and transactions.
    pub(crate) is_blocking: bool,
    /// Whether the command is `XREAD` or `XREADGROUP`, whose handlers are also only for scripts and transactions.
    pub(crate) reads_streams: bool,
    /// What the command does while the front end *drains*, that is, sends its clients to other servers.
    pub(crate) while_draining: WhileDraining,
    /// Where the command is supported. `None` if that follows from the handler.
    pub(crate) support: Option<Support>,
}

#[derive(Clone, Copy)]
pub(crate) struct Flags {
    /// The flags as `COMMAND` reports them.
    pub(crate) names: &'static [&'static str],
    /// The role that a client needs.
    pub(crate) role: Role,
    /// The operation under which the metrics record the command.
    pub(crate) operation: Option<Operation>,
}

/// The arguments that are keys: from `first` to `last`, every `step`th. A negative `last` counts from the end.
/// There are none if `first` is 0.
#[derive(Clone, Copy)]
pub(crate) struct KeyPositions {
    pub(crate) first: usize,
    pub(crate) last: isize,
    pub(crate) step: usize,
}

/// How a command is executed.
#[derive(Clone, Copy)]
pub(crate) enum Execution {
    /// Reads or writes keys. The [`Access`] orders the command in a pipeline on quorum keys. Other databases derive
    /// their order from it.
    Keys(Access, Handler),
    /// Needs no keys.
    Session(fn(&mut Session, &[Bytes]) -> Answer),
    /// Describes commands.
    Commands(fn(&'static [Spec], &[Bytes]) -> Answer),
    Multi,
    Exec,
    Discard,
    Watch,
    /// Has subcommands only.
    Subcommand,
    /// `EVAL` and its variants.
    Script,
    Subscribe(TopicKind),
    Unsubscribe(TopicKind),
}

/// How a command runs on quorum keys and on registers, which here include bundles. A *plan* is a list of operations on
/// single keys.
#[derive(Clone, Copy)]
pub(crate) enum Handler {
    /// The selected database does not matter.
    Own(Start),
    /// Works on the whole database, of either kind.
    Database(fn(&Caller, Keyspace, &[Bytes]) -> Result<Running, Failure>),
    /// Has a plan that only reads, and so suits both quorum keys and registers.
    Reads(Planner),
    /// Has a plan for registers and for changes of one key that merges, and a function for all other cases.
    Both(Planner, Start),
    /// Has only a plan. Quorum keys run it if both the plan and its keys [merge](super::merging), and else refuse it.
    Atomic(Planner),
}

pub(crate) type Start = fn(&Caller, &[Bytes]) -> Result<Running, Failure>;
pub(crate) type Planner = fn(&[Bytes]) -> Result<Plan, Failure>;
pub(crate) type BundleHandler = fn(&mut WorkingCopy<'_>, &[Bytes], CallContext) -> Answer;

/// What a command in a transaction knows of its caller.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct CallContext {
    /// The database as the client has named it.
    pub(crate) db: u8,
    pub(crate) seed: u64,
    pub(crate) may_write: bool,
    pub(crate) flush_right: FlushRight,
}

/// How a command is ordered against the others in its pipeline.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Reads keys. Runs concurrently with reads of other keys, and with reads that share its result.
    Read,
    /// Overwrites quorum keys blindly, or joins the transactions of a register. Runs concurrently with other `Replace`
    /// commands, because the key's queue keeps their order.
    Replace,
    /// Reads and writes keys. Waits for all commands on the same keys.
    Change,
    /// Like `All`, but runs concurrently with other `Publish` commands, because the queue of messages to each server
    /// keeps their order.
    Publish,
    /// Waits for all earlier commands, and blocks all later ones.
    All,
}

pub(super) const fn row(
    name: &'static str,
    usage: &'static str,
    flags: Flags,
    keys: KeyPositions,
    run: Execution,
    help: &'static str,
) -> Spec {
    Spec {
        name,
        usage,
        help,
        group: "",
        arity: arity(name, usage),
        flags,
        keys,
        run,
        in_bundle: None,
        is_quick: false,
        subcommands: &[],
        runs_before_auth: false,
        runs_while_listening: false,
        is_queued: !matches!(run, Execution::Multi | Execution::Exec | Execution::Discard),
        is_blocking: false,
        reads_streams: false,
        while_draining: WhileDraining::Runs,
        support: None,
    }
}

/// A command's arity: the words of its name, and those of its usage outside brackets. Brackets mark optional arguments,
/// and make the arity negative, which means a minimum.
const fn arity(name: &str, usage: &str) -> i32 {
    let mut words = 1;
    let mut rest = name.as_bytes();
    while let [byte, after @ ..] = rest {
        words += (*byte == b'|') as i32;
        rest = after;
    }
    let mut sign = 1;
    let mut depth = 0;
    let mut begins_word = true;
    rest = usage.as_bytes();
    while let [byte, after @ ..] = rest {
        match *byte {
            b'[' => {
                depth += 1;
                sign = -1;
            }
            b']' => depth -= 1,
            _ => words += (begins_word && depth == 0) as i32,
        }
        begins_word = *byte == b' ';
        rest = after;
    }
    sign * words
}

/// Each command, followed by its subcommands.
pub(crate) fn with_subcommands(all: &'static [Spec]) -> impl Iterator<Item = &'static Spec> {
    all.iter().flat_map(|command| std::iter::once(command).chain(command.subcommands))
}

impl Flags {
    pub(super) const fn reads(names: &'static [&'static str]) -> Self {
        Self { names, role: Role::Read, operation: Some(Operation::Get) }
    }

    pub(super) const fn writes(names: &'static [&'static str]) -> Self {
        Self { names, role: Role::Write, operation: Some(Operation::Put) }
    }

    pub(super) const fn keyless(names: &'static [&'static str]) -> Self {
        Self { names, role: Role::Read, operation: None }
    }

    /// Whether the positions of some keys depend on the other arguments.
    pub(crate) fn has_movable_keys(self) -> bool {
        self.names.contains(&"movablekeys")
    }
}

/// Builder methods with which a row overrides the defaults.
impl Spec {
    pub(super) const fn arity(self, arity: i32) -> Self {
        Self { arity, ..self }
    }

    pub(super) const fn role(self, role: Role) -> Self {
        Self { flags: Flags { role, ..self.flags }, ..self }
    }

    pub(super) const fn counts_as(self, operation: Operation) -> Self {
        Self { flags: Flags { operation: Some(operation), ..self.flags }, ..self }
    }

    pub(super) const fn before_auth(self) -> Self {
        Self { runs_before_auth: true, ..self }
    }

    pub(super) const fn while_listening(self) -> Self {
        Self { runs_while_listening: true, ..self }
    }

    pub(super) const fn in_bundle(self, handler: BundleHandler) -> Self {
        Self { in_bundle: Some(handler), ..self }
    }

    pub(super) const fn quick(self) -> Self {
        Self { is_quick: true, ..self }
    }

    pub(super) const fn never_queued(self) -> Self {
        Self { is_queued: false, ..self }
    }

    pub(super) const fn draining(self, while_draining: WhileDraining) -> Self {
        Self { while_draining, ..self }
    }

    pub(super) const fn one_key(self) -> Self {
        Self { support: Some(Support::OneKey), ..self }
    }

    pub(super) const fn refused(self, reason: &'static str) -> Self {
        Self { support: Some(Support::Refused(reason)), ..self }
    }
}

impl Spec {
    pub(crate) fn is_read(&self) -> bool {
        matches!(self.run, Execution::Keys(Access::Read, _))
    }

    /// Whether it may change anything. Unlike [`is_read`](Self::is_read), this says nothing about its order in a
    /// pipeline.
    pub(crate) fn may_write(&self, arguments: &[Bytes]) -> bool {
        let stores = self.name == "sort" && self.movable_keys(arguments).is_some_and(|keys| !keys.is_empty());
        self.flags.role >= Role::Write || matches!(self.run, Execution::Script) || stores
    }

    /// Whether the command accepts this number of arguments.
    pub(crate) fn takes(&self, arguments: usize) -> bool {
        let arity = usize::try_from(self.arity.unsigned_abs()).unwrap_or(usize::MAX);
        if self.arity < 0 { arguments >= arity } else { arguments == arity }
    }

    /// Whether plain quorum keys refuse it. Keys that [merge](super::merging) run some of these commands.
    pub(crate) fn needs_register(&self) -> bool {
        matches!(self.run, Execution::Watch | Execution::Keys(_, Handler::Atomic(_)))
    }

    /// Whether it works on the keys of the selected database.
    pub(crate) fn uses_database(&self) -> bool {
        matches!(self.run, Execution::Keys(_, handler) if !matches!(handler, Handler::Own(_)))
    }

    /// The planner, if the command is a plan on registers.
    pub(crate) fn planner(&self) -> Option<Planner> {
        let Execution::Keys(_, Handler::Both(plan, _) | Handler::Reads(plan) | Handler::Atomic(plan)) =
            self.run
        else {
            return None;
        };
        Some(plan)
    }

    /// Checks that a client may run it.
    pub(crate) fn check(&self, session: &Session) -> Result<(), Failure> {
        match session.caller.role {
            None if session.must_authenticate() && !self.runs_before_auth => Err(Failure::NO_CREDENTIAL),
            Some(role) if role < self.flags.role => Err(Failure::forbidden(self.name)),
            _ if session.is_listening() && !self.runs_while_listening => Err(Failure::other(format_args!(
                "Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
                 context",
                self.name
            ))),
            None | Some(_) => Ok(()),
        }
    }

    /// What monitors see of a call.
    pub(crate) fn ended<'a>(&self, words: &'a [Bytes], failure: Option<&'a Failure>) -> Ended<'a> {
        Ended { name: self.name, flags: self.flags.names, words, failure, transcript: None }
    }

    /// The operation under which the metrics record the command. `None` if it neither reads nor writes keys.
    pub(crate) fn operation(&self) -> Option<Operation> {
        if matches!(self.run, Execution::Keys(..) | Execution::Script) { self.flags.operation } else { None }
    }

    /// The keys that have no fixed position: they follow `numkeys`, `STREAMS` or `STORE`. `None` if the command needs
    /// such keys, and its arguments name none.
    pub(crate) fn movable_keys<'a>(&self, arguments: &'a [Bytes]) -> Option<&'a [Bytes]> {
        if !self.flags.has_movable_keys() || self.name == "sort_ro" {
            return Some(&[]);
        }
        if self.name == "sort" {
            return Some(sort_destination(arguments.get(2..)?));
        }
        if self.name.starts_with("georadius") {
            let options_start = if self.name.contains("bymember") { 5 } else { 6 };
            return Some(radius_destination(arguments.get(options_start..).unwrap_or_default()));
        }
        let keys = if self.reads_streams {
            // A group or a consumer may be called `streams` too.
            let options = arguments.get(if self.name == "xreadgroup" { 4 } else { 1 }..)?;
            let keys_and_ids = &options[options.iter().position(|word| is(word, "STREAMS"))? + 1..];
            &keys_and_ids[..keys_and_ids.len() / 2]
        } else {
            let at = self.usage.split(' ').position(|word| word == "numkeys")? + 1;
            let (count, rest) = arguments.get(at..)?.split_first()?;
            rest.get(..usize::try_from(integer(count)?).ok()?)?
        };
        if keys.is_empty() { None } else { Some(keys) }
    }

    /// All keys in the arguments, at fixed or movable positions.
    pub(crate) fn all_keys<'a>(&self, arguments: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        self.keys.of(arguments).chain(self.movable_keys(arguments).unwrap_or_default())
    }

    #[cfg(test)]
    pub(crate) fn support(&self) -> Support {
        self.support.unwrap_or(if self.needs_register() { Support::Atomic } else { Support::Everywhere })
    }
}

/// The key after the last `STORE` among the options of `SORT`, if there is one. A pattern may be called `store` too.
fn sort_destination(mut options: &[Bytes]) -> &[Bytes] {
    let mut destination: &[Bytes] = &[];
    while let [option, rest @ ..] = options {
        let values = match () {
            () if is(option, "LIMIT") => 2,
            () if is(option, "BY") || is(option, "GET") || is(option, "STORE") => 1,
            () => 0,
        };
        let Some((values, after)) = rest.split_at_checked(values) else { break };
        if is(option, "STORE") {
            destination = values;
        }
        options = after;
    }
    destination
}

/// The key after the last `STORE` or `STOREDIST` among the options of `GEORADIUS`, if there is one.
fn radius_destination(mut options: &[Bytes]) -> &[Bytes] {
    let mut destination: &[Bytes] = &[];
    while let [option, rest @ ..] = options {
        options = rest;
        if (is(option, "STORE") || is(option, "STOREDIST")) && !rest.is_empty() {
            (destination, options) = rest.split_at(1);
        }
    }
    destination
}

impl KeyPositions {
    /// The keys in the arguments of a command.
    pub(crate) fn of(self, arguments: &[Bytes]) -> impl Iterator<Item = &Bytes> + Clone {
        let end = match usize::try_from(self.last) {
            Ok(last) => last + 1,
            Err(_) => (arguments.len() + 1).saturating_sub(self.last.unsigned_abs()),
        };
        let has_keys = self.first > 0;
        let range = if has_keys { arguments.get(self.first..end.min(arguments.len())) } else { None };
        range.unwrap_or_default().iter().step_by(self.step.max(1))
    }
}
