//! One call on a register, as its client sees it. [`crate::checkers::registers`] takes a list of these.

/// A time on one clock for all clients, in any unit. Events at the same time have no order.
pub type Time = u64;

/// A value of a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    /// An integer.
    Number(i64),
    /// Any other bytes, named by a number. Nothing can be added to them.
    Text(u64),
}

/// One call of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The time of the call.
    pub called: Time,
    /// The time of the return. It does not matter if the outcome is unknown.
    pub returned: Time,
    /// Calls with the same id repeat one change. Together they count once.
    pub id: Option<u64>,
    /// The request.
    pub request: Request,
    /// The answer.
    pub outcome: Outcome,
}

/// The request of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Request {
    /// Reads the value.
    Get,
    /// Replaces the value.
    Set {
        /// The new value.
        value: Value,
        /// The condition.
        when: Condition,
        /// From this time on the value may expire; `None` for never. Increments keep the expiry.
        expires_from: Option<Time>,
    },
    /// Adds to the value. No value counts as 0.
    Add(i64),
    /// Removes the value.
    Delete(Condition),
}

/// The states in which a change takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// All.
    Always,
    /// Those without a value.
    Absent,
    /// The value with this version, which some answer in the history has told.
    Version(u64),
    /// This value, as the last attempt of an `update` saw it. The new value may keep its expiry.
    Holds(Value),
}

/// The answer as the client sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A get found this value with this version.
    Found(Value, u64),
    /// There was no value, and nothing changed: the answer to a get, to a delete, or to a condition.
    Absent,
    /// A set or a delete has made this version. The delete has removed a value.
    Changed(u64),
    /// An increment has made this sum with this version.
    Added(i64, u64),
    /// The condition does not hold for the present value, which has this version.
    Conflict(u64),
    /// The call has no effect, now or later. Also for a get without an answer.
    NothingDone,
    /// The change may take effect once, at any time after its call, or never.
    Unknown,
}
