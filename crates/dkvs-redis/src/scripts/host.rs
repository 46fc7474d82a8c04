//! `redis.call`: runs a script's commands on the working copy, with the caller's role.
//!
//! A call ends in one of three ways:
//!
//! | result | the script |
//! |---|---|
//! | `Ok(Ok(reply))` | continues |
//! | `Ok(Err(failure))` | may catch the error. Its earlier writes stay, as in Redis |
//! | `Err(abort)` | ends at once, without any effect. The [`Abort`] decides what follows |

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::transaction::WorkingCopy;
use dkvs_lua::DATA_LEN_PER_ALLOWANCE;
use dkvs_proto::message::front_end::Published;
use dkvs_proto::message::refused::RefusalReason;
use dkvs_resp::Reply;
use dkvs_transaction::failure::{Failure, FailureKind};
use dkvs_transaction::jobs::calls::ScriptCalls;
use dkvs_transaction::jobs::{Procedure, Returned};

use super::admission::not_in_scripts;
use super::counts::COUNTS_MISSED;
use super::reach::{Abort, Reach};
use super::{Invocation, ScriptCall};
use crate::commands::call::{call, run_plan};
use crate::commands::handlers::{pubsub, server};
use crate::commands::hits::key_lookups;
use crate::commands::spec::{Answer, CallContext, Execution, Spec};
use crate::keyspace::databases;
use crate::pubsub::message_len;

/// The estimated overhead of a reply or an argument, beside its values.
const REPLY_LEN: usize = 16;

/// Serves one attempt at a script.
pub(super) struct Host<'a, 'p> {
    invocation: &'a Invocation,
    reach: Reach<'a>,
    copy: &'a mut WorkingCopy<'p>,

    /// How many commands on keys the script has run.
    key_commands: u64,
    /// The bytes of those commands' replies, and of the script's arguments.
    data_len: usize,
    may_have_written: bool,
    /// The messages to publish after the commit.
    messages: Vec<Published>,
    messages_len: usize,
    /// Whether a `PUBLISH` has replied without its count.
    has_missed_count: bool,
    counted: Box<ScriptCalls>,

    /// The kind of the last command's failure, which the script may return as its own error.
    last_failure: Option<FailureKind>,
    /// Why this host has ended the script. It is kept here because the sandbox cannot carry it.
    abort: Option<Abort>,
}

impl<'a, 'p> Host<'a, 'p> {
    pub(super) fn new(invocation: &'a Invocation, reach: Reach<'a>, copy: &'a mut WorkingCopy<'p>) -> Self {
        let arguments = invocation.call.keys.iter().chain(&invocation.call.arguments);
        Self {
            invocation,
            reach,
            copy,
            key_commands: 0,
            data_len: arguments.map(|argument| REPLY_LEN + argument.len()).sum(),
            may_have_written: false,
            messages: Vec::new(),
            messages_len: 0,
            has_missed_count: false,
            counted: Box::default(),
            last_failure: None,
            abort: None,
        }
    }

    /// Converts what the sandbox has returned into the result of the attempt.
    pub(super) fn conclude(mut self, ran: Result<Reply, String>) -> Result<Returned, Abort> {
        match self.abort {
            // The wrong count may have led the script to a limit.
            None | Some(Abort::Refused(_)) if self.has_missed_count => {
                return Err(Abort::Refused(COUNTS_MISSED));
            }
            Some(abort) => return Err(abort),
            None => {}
        }
        let answer = match ran {
            Err(text) => return Err(Abort::Refused(self.sandbox_limit(text))),
            Ok(Reply::Error(text)) => {
                Err(Failure::new(self.last_failure.unwrap_or(FailureKind::Invalid), text.into_owned()))
            }
            Ok(reply) => Ok(reply),
        };
        // A refusal that the script returns is counted with its reply, so it must not also count as caught.
        if answer.as_ref().is_err_and(|failure| failure.refusal().is_some()) {
            self.counted.caught_refusal = None;
        }
        Ok(Returned {
            answer,
            messages: self.messages,
            may_have_written: self.may_have_written,
            calls: Some(self.counted),
        })
    }

    /// The failure of a script that the sandbox has ended at one of its own limits.
    fn sandbox_limit(&self, text: String) -> Failure {
        // `Oversized` makes the script run again as a long step, with higher limits. Those rise only with the work on
        // data, so a script without data would gain nothing. Nor would one that has missed a page, because the dummy
        // replies after a miss may have kept it in a loop.
        let has_data = self.key_commands > 0 || self.data_len >= DATA_LEN_PER_ALLOWANCE;
        let is_oversized = has_data && !self.copy.has_missed();
        let kind =
            if is_oversized { FailureKind::Oversized } else { FailureKind::Refused(RefusalReason::Limit) };
        Failure::new(kind, text)
    }

    /// Runs one command of the script, and counts it.
    fn run(&mut self, words: &[Bytes]) -> Result<Answer, Abort> {
        let answer = match self.invocation.admit(words) {
            Ok(spec) => {
                let answer = self.dispatch(spec, words)?;
                self.counted.add(spec.name, key_lookups(spec, words, &answer));
                if let Some(transcript) = &self.invocation.transcript {
                    transcript.add(spec.ended(words, answer.as_ref().err()));
                }
                answer
            }
            Err(failure) => Err(failure),
        };
        match answer {
            Err(failure) if failure.is_limit() => Err(Abort::Refused(failure)),
            answer => Ok(answer),
        }
    }

    fn dispatch(&mut self, spec: &Spec, words: &[Bytes]) -> Result<Answer, Abort> {
        let is_in_bundle = matches!(self.reach, Reach::Bundle);
        if spec.planner().is_some() || is_in_bundle && spec.uses_database() {
            self.run_on_keys(spec, words)
        } else {
            self.run_without_keys(spec, words)
        }
    }

    fn run_on_keys(&mut self, spec: &Spec, words: &[Bytes]) -> Result<Answer, Abort> {
        self.key_commands += 1;
        self.may_have_written |= spec.may_write(words);
        let context = self.call_context();
        let answer = match (self.reach, spec.planner()) {
            (Reach::Bundle, _) | (_, None) => call(spec, words, context, self.copy),
            (Reach::Key(_) | Reach::OneOf(_), Some(planner)) => match planner(words) {
                Ok(plan) => {
                    plan.operations.iter().try_for_each(|operation| self.reach.touch(&operation.key))?;
                    run_plan(plan, context.seed, self.copy)
                }
                Err(failure) => Err(failure),
            },
        };
        self.data_len += REPLY_LEN + answer.as_ref().map_or(0, Reply::payload_len);
        if self.copy.is_over_budget_after_miss() { Err(Abort::NeedsPages) } else { Ok(answer) }
    }

    fn call_context(&self) -> CallContext {
        let ScriptCall { db, seed, flush_right, .. } = self.invocation.call;
        let may_write = !self.invocation.is_read_only();
        // Each command gets another seed, so that two random draws of one script differ.
        CallContext { db, seed: seed.wrapping_add(self.key_commands), may_write, flush_right }
    }

    fn run_without_keys(&mut self, spec: &Spec, words: &[Bytes]) -> Result<Answer, Abort> {
        Ok(match (spec.name, words) {
            ("time", _) => Ok(server::time_reply(Duration::from_millis(self.copy.now()))),
            // Nothing is written before the script ends.
            ("wait", _) => Ok(Reply::Integer(0)),
            ("ping", [_]) => Ok(Reply::Status("PONG".into())),
            ("ping" | "echo", [_, text]) => Ok(Reply::Bulk(text.clone())),
            ("ping", _) => Err(Failure::arity("ping")),
            ("publish" | "spublish", _) => self.publish(words),
            ("select", [_, db]) => match databases::parse(db) {
                Ok(db) if db == self.invocation.call.db => Ok(Reply::OK),
                Ok(_) => return Err(self.reach.refuse(spec)),
                Err(failure) => Err(failure),
            },
            _ if needs_other_registers(spec) => return Err(self.reach.refuse(spec)),
            _ => Err(not_in_scripts(spec)),
        })
    }

    /// Buffers a message until the commit. So the reply counts those who have subscribed before it is sent.
    fn publish(&mut self, words: &[Bytes]) -> Answer {
        if let Some(allowed) = self.invocation.call.allowed {
            allowed.check_channels(&words[1..2])?;
        }
        let message = pubsub::message(words)?;
        self.messages_len += message_len(&message);
        let len_max = self.copy.procedure_limits.messages_len_max;
        if self.messages_len > len_max {
            let text = format!("ERR the script had no effect: its messages have more than {len_max} bytes");
            return Err(Failure::new(FailureKind::Oversized, text));
        }
        let count = match &self.invocation.counts {
            Some(counts) => counts.get(&message.topic),
            None => Some(self.invocation.subscriptions.deliveries(self.invocation.team(), &message.topic)),
        };
        self.has_missed_count |= count.is_none();
        self.messages.push(message);
        Ok(Reply::count(count.unwrap_or(0)))
    }
}

/// Whether Redis lets a script run this command on keys, although it does not fit the working copy.
fn needs_other_registers(spec: &Spec) -> bool {
    matches!(spec.run, Execution::Keys(..)) && !spec.flags.names.contains(&"noscript")
}

impl dkvs_lua::Host for Host<'_, '_> {
    fn call(&mut self, words: &[Bytes]) -> Result<Reply, String> {
        match self.run(words) {
            Ok(Ok(reply)) => {
                self.last_failure = None;
                Ok(reply)
            }
            Ok(Err(failure)) => {
                self.last_failure = Some(failure.kind());
                self.counted.caught_refusal = failure.refusal().or(self.counted.caught_refusal);
                Ok(failure.into())
            }
            Err(abort) => {
                self.abort = Some(abort);
                // Any error ends the script. `conclude` uses the abort, so nobody reads this text.
                Err(String::new())
            }
        }
    }

    fn is_allowed(&self, words: &[Bytes]) -> Option<bool> {
        self.invocation.is_allowed(words)
    }

    fn random(&self) -> u64 {
        self.invocation.call.seed
    }

    fn has_page_miss(&self) -> bool {
        self.copy.has_missed()
    }

    fn cancellation(&self) -> Option<Arc<AtomicBool>> {
        self.copy.cancellation()
    }

    fn renews_limits(&self) -> bool {
        self.copy.procedure_limits.renews_script_limits
    }

    fn data_len(&self) -> usize {
        self.data_len
    }

    fn memory_bytes_max(&self) -> usize {
        self.copy.procedure_limits.script_memory_max
    }
}
