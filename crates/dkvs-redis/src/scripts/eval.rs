//! `EVAL` and its variants: finds the script and its key, and starts it.

use std::sync::Arc;

use bytes::Bytes;
use dkvs_core::keyspace::{Keyspace, RegisterName};
use dkvs_lua::SHA_LEN;
use dkvs_transaction::failure::Failure;
use dkvs_transaction::jobs::Job;
use dkvs_transaction::machine;

use super::counts::{Counts, learn_missed};
use super::reach::Abort;
use super::{Invocation, ScriptCall};
use crate::commands::handlers::scripting::{cache_script, split_eval};
use crate::commands::job::{RegisterJob, finish_script};
use crate::commands::spec::{Answer, Running, Spec};
use crate::session::{Caller, Session};

/// Reads `EVAL`, `EVALSHA` or one of their `_RO` forms, for database `db`.
pub(crate) async fn parse_eval(
    session: &Session,
    db: u8,
    spec: &Spec,
    arguments: &[Bytes],
) -> Result<Arc<Invocation>, Failure> {
    const NO_SCRIPT: Failure = Failure::fixed("NOSCRIPT No matching script. Please use EVAL.");
    let front_end = &session.caller.front_end;
    let is_by_sha = spec.name.starts_with("evalsha");
    if is_by_sha && arguments[1].len() != SHA_LEN {
        return Err(NO_SCRIPT);
    }
    let (keys, rest) = split_eval(arguments)?;
    let script = if is_by_sha {
        front_end.scripts.find(&arguments[1]).await.ok_or(NO_SCRIPT)?
    } else {
        let (script, is_new) = cache_script(front_end, &arguments[1]).await?;
        if is_new {
            Box::pin(front_end.scripts.share(&script)).await;
        }
        script
    };
    let is_read_only = spec.name.ends_with("_ro");
    if is_read_only && script.declares_writes() {
        return Err(Failure::fixed("ERR Can not execute a script with write flag using *_ro command."));
    }
    let call = ScriptCall {
        is_read_only: is_read_only || script.is_read_only(),
        keys: keys.to_vec(),
        arguments: rest.to_vec(),
        version: session.version,
        role: session.caller.role,
        allowed: session.caller.allowed(),
        db,
        flush_right: session.caller.flush_right(true),
        seed: machine::random(),
    };
    let may_read_count = script.may_read_count(&call.arguments);
    if may_read_count {
        front_end.peers.learn_of_meeting().await;
    }
    let needs_counts = may_read_count && !front_end.peers.follow_ring().is_empty();
    let counts = needs_counts.then(Counts::default);
    let transcript = front_end.monitors.transcript();
    Ok(Arc::new(Invocation {
        counts,
        transcript,
        ..Invocation::new(front_end.subscriptions.clone(), script, call)
    }))
}

impl RegisterJob {
    /// The job for a script. `None` if its register is not known before it runs. In a bundle a script need not declare
    /// any key.
    pub(crate) fn of_script(keyspace: Keyspace, invocation: &Arc<Invocation>) -> Option<Self> {
        let register = keyspace.register_of(invocation.only_key())?;
        Some(Self { register, job: Job::Procedure(invocation.clone()), finish: None })
    }
}

/// Starts a script that may have to be queued more than once, so that no other command of its connection may be under
/// way. Either its register is not known, or it needs [counts](super::counts).
pub(crate) fn start_alone(caller: &Caller, keyspace: Keyspace, invocation: Arc<Invocation>) -> Running {
    let caller = caller.clone();
    Box::pin(async move {
        loop {
            let answer = match RegisterJob::of_script(keyspace, &invocation) {
                Some(job) => job.enqueue(&caller).await,
                None => run_keyless(&caller, keyspace, invocation.clone()).await,
            };
            let Err(failure) = &answer else { return answer };
            if !learn_missed(&caller.front_end.peers, std::slice::from_ref(&invocation), failure).await {
                return answer;
            }
        }
    })
}

/// Runs a script whose register is not known. Its first attempt has no key, and ends at the first one that it touches.
async fn run_keyless(caller: &Caller, keyspace: Keyspace, invocation: Arc<Invocation>) -> Answer {
    let front_end = &caller.front_end;
    let first = invocation.clone();
    match (front_end.workers.run(move || first.run_keyless()).await?, keyspace) {
        (Ok(returned), _) => finish_script(front_end, caller.team(), returned).await,
        (Err(Abort::Refused(failure)), _) => Err(failure),
        (Err(Abort::NeedsPages), _) => unreachable!("a copy without a value misses no page"),
        (Err(Abort::NeedsKey(_)), Keyspace::Quorum) => Err(front_end.refuse("EVAL")),
        (Err(Abort::NeedsKey(key)), Keyspace::Registers(db) | Keyspace::Bundle(db)) => {
            let register = RegisterName { db, key };
            RegisterJob { register, job: Job::Procedure(invocation), finish: None }.enqueue(caller).await
        }
    }
}
