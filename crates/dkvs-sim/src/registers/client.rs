//! Calls of the real library on registers. Each goes into the history.

use std::time::Duration;

use bytes::Bytes;
use dkvs::register::{Change, OperationId, Register, RegisterError};
use dkvs_proto::message::run::RunOutcome;

use crate::checkers::registers::{Condition, Operation, Outcome, Request, Value};
use crate::client::{RUN_TIMEOUTS, Recorded, value, value_id};
use crate::history::registers::{Call, Name};
use crate::shared::Shared;
use crate::trace::{micros, now};

/// The distance between the numbers that sets write. All increments of a run add up to less.
const SPACING: i64 = 1_000_000;

/// The length of a text. It needs more than a datagram.
const TEXT_LEN: usize = 3_000;

/// A call to be made.
#[derive(Clone, Debug)]
pub(super) struct Order {
    pub(super) name: Name,
    pub(super) request: Request,
    pub(super) timeout: Duration,
    /// Whether a transaction makes the set or delete.
    pub(super) is_update: bool,
    pub(super) ttl: Option<Duration>,
    /// The id of a change that may be repeated, for the history and for the library.
    pub(super) id: Option<(u64, OperationId)>,
}

impl Order {
    pub(super) fn new(name: &Name, request: Request, timeout: Duration) -> Self {
        Self { name: name.clone(), request, timeout, is_update: false, ttl: None, id: None }
    }

    /// Gives the change an id.
    pub(super) fn repeatable(self, client: &Recorded) -> Self {
        Self {
            id: Some((client.shared().recorder.new_register_write(), client.client().operation_id())),
            ..self
        }
    }

    fn prepare<T>(&self, mut change: Change<T>, when: Condition) -> Change<T> {
        change = match when {
            Condition::Always | Condition::Holds(_) => change,
            Condition::Absent => change.if_absent(),
            Condition::Version(version) => change.if_version(version),
        };
        if let Some(ttl) = self.ttl {
            change = change.ttl(ttl);
        }
        match self.id {
            Some((_, id)) => change.id(id),
            None => change,
        }
    }
}

/// Returns a value that no other set of the run writes.
pub(super) fn new_value(shared: &Shared, is_long: bool) -> Value {
    let write = shared.recorder.new_register_write();
    if is_long { Value::Text(write) } else { Value::Number(write.cast_signed() * SPACING) }
}

/// Makes a call and returns its outcome.
pub(super) async fn call(client: &Recorded, order: &Order) -> Outcome {
    let Shared { recorder, trace, .. } = client.shared();
    let (called, name) = (now(), &order.name);
    let id = order.id.map(|(id, _)| id);
    let number = recorder.register_called(Call {
        name: name.clone(),
        operation: Operation {
            called,
            returned: called,
            id,
            request: order.request,
            outcome: Outcome::Unknown,
        },
        has_returned: false,
        deadline: called + micros(order.timeout),
        ttl_ms: order.ttl.map(|ttl| micros(ttl) / 1_000),
        expires: None,
        error: None,
    });
    trace.note(called, format_args!("host {} calls r{number} at {called}: {order:?}", client.host()));
    let note =
        |change: &dyn Fn(&mut Call)| recorder.with(|history| change(&mut history.registers.calls[number]));
    let register = client.client().register(name.db, name.key.clone()).timeout(order.timeout);
    let is_plain = order.id.is_none() && order.ttl.is_none() && !order.is_update;
    let in_run = match order.request {
        _ if !is_plain || !client.wants_run(number as u64) => None,
        Request::Set { value, when: Condition::Absent, .. } => Some(Some(encode(value))),
        Request::Delete(Condition::Always) => Some(None),
        Request::Get | Request::Set { .. } | Request::Add(_) | Request::Delete(_) => None,
    };
    let answer = match order.request {
        _ if let Some(bytes) = in_run => {
            note(&|call| call.deadline = called + micros(client.client().timeout() * RUN_TIMEOUTS));
            Ok(match client.write_in_run(Some(name.db), name.key.clone().into(), bytes, 0).await {
                RunOutcome::Untouched => Outcome::NothingDone,
                RunOutcome::Written | RunOutcome::Unknown => Outcome::Unknown,
            })
        }
        request if order.is_update => {
            update(&register, request, |attempt| note(&|call| call.operation.request = attempt)).await
        }
        Request::Get => register.get().await.map(|found| {
            note(&|call| call.expires = found.as_ref().and_then(|found| found.expires));
            found.map_or(Outcome::Absent, |found| Outcome::Found(decode(&found.value), found.version))
        }),
        Request::Set { value, when, .. } => {
            order.prepare(register.set(encode(value)), when).await.map(|set| Outcome::Changed(set.version))
        }
        Request::Add(by) => {
            let added = order.prepare(register.add(by), Condition::Always).await;
            added.map(|added| Outcome::Added(added.result, added.version))
        }
        Request::Delete(when) => {
            let deleted = order.prepare(register.delete(), when).await;
            deleted.map(
                |deleted| if deleted.result { Outcome::Changed(deleted.version) } else { Outcome::Absent },
            )
        }
    };
    let (outcome, error) = answer.map_or_else(|error| failure(order, &error), |outcome| (outcome, None));
    trace.note(
        now(),
        format_args!("host {} hears r{number} of {name:?}: {outcome:?} {error:?}", client.host()),
    );
    note(&|call| {
        (call.operation.returned, call.operation.outcome) = (now(), outcome);
        (call.has_returned, call.error) = (true, error.clone());
    });
    outcome
}

/// Makes a set or a delete in a transaction. Each attempt is told as a request whose condition is what it saw.
async fn update(
    register: &Register,
    request: Request,
    attempts: impl Fn(Request) + Send + Sync,
) -> Result<Outcome, RegisterError> {
    // Until the first attempt it changes nothing.
    let mut last = Request::Get;
    attempts(last);
    let updated = register.update(|found| {
        let when = found.map_or(Condition::Absent, |found| Condition::Holds(decode(found)));
        let (attempt, bytes) = match request {
            Request::Set { value, .. } => {
                (Request::Set { value, when, expires_from: None }, Some(encode(value)))
            }
            Request::Get | Request::Add(_) | Request::Delete(_) => (Request::Delete(when), None),
        };
        last = attempt;
        attempts(attempt);
        bytes
    });
    let version = updated.await?.version;
    Ok(if last == Request::Delete(Condition::Absent) { Outcome::Absent } else { Outcome::Changed(version) })
}

/// Returns the outcome that an error stands for, and its text unless the register's state is the cause.
fn failure(order: &Order, error: &RegisterError) -> (Outcome, Option<String>) {
    let is_add = matches!(order.request, Request::Add(_));
    if let RegisterError::Conflict { version } = error
        && !order.is_update
    {
        (version.map_or(Outcome::Absent, Outcome::Conflict), None)
    } else if is_add && matches!(error, RegisterError::Rejected(_)) {
        (Outcome::NothingDone, None)
    } else if matches!(error, RegisterError::Failed(cause) if !cause.nothing_was_written()) {
        (Outcome::Unknown, Some(error.to_string()))
    } else {
        (Outcome::NothingDone, Some(error.to_string()))
    }
}

fn encode(of: Value) -> Bytes {
    match of {
        Value::Number(number) => number.to_string().into(),
        Value::Text(write) => value(write, TEXT_LEN),
    }
}

fn decode(bytes: &Bytes) -> Value {
    let number = str::from_utf8(bytes).ok().and_then(|text| text.parse().ok());
    number.map_or_else(|| Value::Text(value_id(bytes)), Value::Number)
}
