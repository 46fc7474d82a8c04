//! `redis.call`: runs a script's commands on the working copy, with the caller's role.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use dkvs_auth::Role;
use dkvs_commands::StreamRead;
use dkvs_commands::transaction::WorkingCopy;
use dkvs_lua::DATA_LEN_PER_ALLOWANCE;
use dkvs_proto::message::front_end::Published;
use dkvs_proto::message::refused::RefusalReason;
use dkvs_resp::Reply;

use super::{Invocation, ScriptCalls};
use crate::commands::call::{call, run_plan};
use crate::commands::handlers::{pubsub, server};
use crate::commands::lookup::checked;
use crate::commands::spec::{Answer, CallContext, Execution, Spec};
use crate::failure::{Failure, FailureKind};
use crate::keyspace::atomic::Returned;
use crate::keyspace::databases;
use crate::pubsub::message_len;

/// What a reply or an argument counts as, beside its values.
const REPLY_LEN: usize = 16;

/// Redis runs these commands in scripts, and the `HELP` of any command. Here they need more than a working copy.
const ONLY_IN_SCRIPTS_OF_REDIS: [&str; 5] = ["cluster", "command", "info", "pubsub", "slowlog"];

pub(super) struct Host<'a, 'p> {
    invocation: &'a Invocation,
    /// The key of `copy`. `None` in a run that looks for it.
    key: Option<&'a Bytes>,
    copy: &'a mut WorkingCopy<'p>,
    /// How many commands the script has run.
    calls: u64,
    /// The bytes of their replies, and of its arguments.
    data_len: usize,
    may_have_written: bool,
    /// The key that such a run has found.
    pub(super) touched: Option<Bytes>,
    messages: Vec<Published>,
    messages_len: usize,
    /// Why the script must end without any effect.
    refusal: Option<Failure>,
    /// The kind of the last command's failure, which the script may pass on as its own.
    last_failure: Option<FailureKind>,
    counted: Box<ScriptCalls>,
}

impl<'a, 'p> Host<'a, 'p> {
    pub(super) fn new(
        invocation: &'a Invocation,
        key: Option<&'a Bytes>,
        copy: &'a mut WorkingCopy<'p>,
    ) -> Self {
        let arguments = invocation.keys.iter().chain(&invocation.arguments);
        Self {
            invocation,
            key,
            copy,
            calls: 0,
            data_len: arguments.map(|argument| REPLY_LEN + argument.len()).sum(),
            may_have_written: false,
            touched: None,
            messages: Vec::new(),
            messages_len: 0,
            refusal: None,
            last_failure: None,
            counted: Box::default(),
        }
    }

    /// The script's result, given that of the sandbox.
    pub(super) fn conclude(&mut self, ran: Result<Reply, String>) -> Result<Returned, Failure> {
        let answer = match ran {
            Ok(Reply::Error(text)) => {
                Err(Failure::new(self.last_failure.unwrap_or(FailureKind::Invalid), text.into_owned()))
            }
            Ok(reply) => Ok(reply),
            // Unless this host has ended the script, the sandbox has, at one of its own limits. In a long step those
            // grow with the work on data. After a page miss, made-up replies may have kept the script in a loop.
            Err(text) => {
                let has_data = self.calls > 0 || self.data_len >= DATA_LEN_PER_ALLOWANCE;
                let may_fit_long_step = has_data && !self.copy.has_missed();
                let kind = limit_kind(may_fit_long_step);
                return Err(self.refusal.take().unwrap_or_else(|| Failure::new(kind, text)));
            }
        };
        if answer.as_ref().is_err_and(|failure| failure.refusal().is_some()) {
            self.counted.caught_refusal = None;
        }
        Ok(Returned {
            answer,
            messages: std::mem::take(&mut self.messages),
            may_have_written: self.may_have_written,
            calls: Some(std::mem::take(&mut self.counted)),
        })
    }

    fn run(&mut self, words: &[Bytes]) -> Answer {
        let spec = self.check(words)?;
        let answer = self.execute(spec, words);
        self.counted.add(spec, words, &answer);
        answer
    }

    fn execute(&mut self, spec: &Spec, words: &[Bytes]) -> Answer {
        if spec.planner().is_some() || spec.uses_database() && self.copy.is_bundle() {
            let answer = self.run_on_keys(spec, words);
            self.data_len += REPLY_LEN + answer.as_ref().map_or(0, Reply::payload_len);
            if self.copy.is_over_budget_after_miss() {
                return Err(self
                    .refusal
                    .insert(Failure::other("the script runs again with more pages"))
                    .clone());
            }
            return answer;
        }
        match (spec.name, words) {
            ("time", _) => Ok(server::time_reply(Duration::from_millis(self.copy.use_time()))),
            // Nothing is written before the script ends.
            ("wait", _) => Ok(Reply::Integer(0)),
            ("ping", [_]) => Ok(Reply::Status("PONG".into())),
            ("ping" | "echo", [_, text]) => Ok(Reply::Bulk(text.clone())),
            ("ping", _) => Err(Failure::arity("ping")),
            ("publish" | "spublish", _) => self.publish(pubsub::message(words)?),
            ("select", [_, db]) if databases::parse(db)? == self.invocation.db => Ok(Reply::OK),
            _ if matches!(spec.run, Execution::Keys(..)) && !spec.flags.names.contains(&"noscript")
                || spec.name == "select" =>
            {
                if self.copy.is_bundle() {
                    return Err(self.refusal.insert(Failure::ACROSS_DATABASES).clone());
                }
                beyond_its_key(format_args!("{} reaches beyond that key", spec.name.to_uppercase()))
            }
            _ if runs_in_scripts_of_redis(spec) => Err(Failure::unsupported(format_args!(
                "DKVS does not run {} in a script: send it as a command of its own",
                spec.name.to_uppercase().replace('|', " ")
            ))),
            _ => Err(Failure::fixed("ERR This Redis command is not allowed from script")),
        }
    }

    fn run_on_keys(&mut self, spec: &Spec, words: &[Bytes]) -> Answer {
        self.calls += 1;
        self.may_have_written |= spec.may_write(words);
        let Invocation { db, seed, role, is_read_only, may_flush, .. } = *self.invocation;
        let seed = seed.wrapping_add(self.calls);
        if let Some(planner) = spec.planner()
            && !self.copy.is_bundle()
        {
            let plan = planner(words)?;
            plan.steps.iter().try_for_each(|step| self.touch(&step.key))?;
            return run_plan(plan, seed, self.copy);
        }
        let may_write = !is_read_only && role.is_none_or(|role| role >= Role::Write);
        call(spec, words, CallContext { db, seed, may_write, may_flush }, self.copy)
    }

    fn check(&self, words: &[Bytes]) -> Result<&'static Spec, Failure> {
        let spec = checked(words).map_err(|(spec, _)| match spec {
            Some(_) => Failure::fixed("ERR Wrong number of args calling Redis command from script"),
            None => Failure::unsupported("Unknown Redis command called from script"),
        })?;

        if !self.may_run(spec) {
            let text = "ACL failure in script: this user has no permissions to run the";
            Err(Failure::other(format_args!("{text} '{}' command", spec.name)))
        } else if spec.flags.role == Role::Write && self.invocation.is_read_only {
            Err(Failure::fixed("ERR Write commands are not allowed from read-only scripts."))
        } else if spec.reads_streams && StreamRead::parse(&words[0], &words[1..])?.block_ms.is_some() {
            let name = String::from_utf8_lossy(&words[0]);
            Err(Failure::other(format_args!("{name} command is not allowed with BLOCK option from scripts")))
        } else {
            Ok(spec)
        }
    }

    fn may_run(&self, spec: &Spec) -> bool {
        self.invocation.role.is_none_or(|role| role >= spec.flags.role)
    }

    fn touch(&mut self, key: &Bytes) -> Result<(), Failure> {
        let shown = |key: &Bytes| String::from_utf8_lossy(&key[..key.len().min(128)]).into_owned();
        match self.key {
            Some(own) if own == key => Ok(()),
            Some(own) => {
                beyond_its_key(format_args!("this one has touched '{}' and '{}'", shown(own), shown(key)))
            }
            None if self.invocation.keys.contains(key) => {
                self.touched = Some(key.clone());
                beyond_its_key("it runs again on that key")
            }
            None => beyond_its_key(format_args!("'{}' is not among its KEYS", shown(key))),
        }
    }

    /// The message leaves later, so only the subscribers of this front end can be counted.
    fn publish(&mut self, message: Published) -> Answer {
        self.messages_len += message_len(&message);
        let len_max = self.copy.procedure_limits.messages_len_max;
        if self.messages_len > len_max {
            let text = format!("ERR the script had no effect: its messages have more than {len_max} bytes");
            return Err(Failure::new(FailureKind::Oversized, text));
        }
        let receivers = self.invocation.subscriptions.deliveries(&message.topic);
        self.messages.push(message);
        Ok(Reply::count(receivers))
    }
}

fn runs_in_scripts_of_redis(spec: &Spec) -> bool {
    let (command, subcommand) = spec.name.split_once('|').unwrap_or((spec.name, ""));
    ONLY_IN_SCRIPTS_OF_REDIS.contains(&command) || subcommand == "help"
}

fn limit_kind(may_fit_long_step: bool) -> FailureKind {
    if may_fit_long_step { FailureKind::Oversized } else { FailureKind::Refused(RefusalReason::Limit) }
}

/// Refuses a script outside a bundle that needs more than one key.
fn beyond_its_key<A>(reason: impl std::fmt::Display) -> Result<A, Failure> {
    Err(Failure::several_keys(format_args!(
        "a script may touch only one key here, which it declares, and {reason}. It had no effect"
    )))
}

impl dkvs_lua::Host for Host<'_, '_> {
    fn call(&mut self, words: &[Bytes]) -> Result<Reply, String> {
        let answer = self.run(words);
        self.last_failure = answer.as_ref().err().map(Failure::kind);
        if let Err(failure) = &answer {
            self.counted.caught_refusal = failure.refusal().or(self.counted.caught_refusal);
            if failure.is_limit() {
                self.refusal = Some(failure.clone());
            }
        }
        match &self.refusal {
            Some(refusal) => Err(refusal.text().to_owned()),
            None => Ok(answer.unwrap_or_else(Reply::from)),
        }
    }

    fn random(&self) -> u64 {
        self.invocation.seed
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

    fn is_allowed(&self, words: &[Bytes]) -> Option<bool> {
        checked(words).map_or_else(|(spec, _)| spec, Some).map(|spec| self.may_run(spec))
    }
}
