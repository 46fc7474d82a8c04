//! `SCRIPT`: the cache of scripts. [`crate::scripts`] runs them.

use std::sync::Arc;

use bytes::Bytes;
use dkvs_commands::{integer, is};
use dkvs_lua::{Sandbox, Script};
use dkvs_proto::message::refused::RefusalReason;
use dkvs_resp::Reply;
use dkvs_transaction::failure::{Failure, FailureKind};

use crate::commands::spec::{Answer, Running};
use crate::commands::tasks::start;
use crate::front_end::FrontEnd;
use crate::session::{Caller, Session};

/// Longest script, in bytes.
const SOURCE_LEN_MAX: usize = 1 << 20;

/// Compiles a script unless it is cached, and caches it.
pub(crate) async fn load_script(front_end: &FrontEnd, source: &Bytes) -> Result<Arc<Script>, Failure> {
    if source.len() > SOURCE_LEN_MAX {
        return Err(Failure::limit(format_args!("a script has at most {SOURCE_LEN_MAX} bytes")));
    }
    // The source is copied, because a slice would pin the whole request buffer.
    let script = Script::new(Bytes::copy_from_slice(source));
    if let Some(cached) = front_end.scripts.get(script.sha().as_bytes()) {
        return Ok(cached);
    }
    let compile = move || match Sandbox::of_this_thread(|sandbox| sandbox.compile(&script)) {
        Ok(Ok(())) => Ok(script),
        Ok(Err(mistake)) => Err(Failure::new(FailureKind::Invalid, mistake)),
        Err(limit) => Err(Failure::new(FailureKind::Refused(RefusalReason::Limit), limit)),
    };
    let script = Arc::new(front_end.workers.run(compile).await??);
    front_end.scripts.insert(script.clone());
    Ok(script)
}

/// Splits the arguments of `EVAL` and its variants into keys and other arguments.
pub(crate) fn split_eval(arguments: &[Bytes]) -> Result<(&[Bytes], &[Bytes]), Failure> {
    let count = usize::try_from(integer(&arguments[2]).ok_or(Failure::NO_INTEGER)?)
        .map_err(|_| Failure::fixed("ERR Number of keys can't be negative"))?;
    let too_many = Failure::fixed("ERR Number of keys can't be greater than number of args");
    arguments[3..].split_at_checked(count).ok_or(too_many)
}

/// `SCRIPT LOAD script`
pub(crate) fn load(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    let front_end = caller.front_end.clone();
    let source = arguments[2].clone();
    start(async move { Ok(Reply::text(load_script(&front_end, &source).await?.sha())) })
}

/// `SCRIPT EXISTS sha [sha …]`
pub(crate) fn exists(session: &mut Session, arguments: &[Bytes]) -> Answer {
    let exists = |sha: &Bytes| Reply::Integer(session.front_end().scripts.get(sha).is_some().into());
    Ok(Reply::Array(arguments[2..].iter().map(exists).collect()))
}

/// `SCRIPT FLUSH [ASYNC | SYNC]`
pub(crate) fn flush(session: &mut Session, arguments: &[Bytes]) -> Answer {
    match &arguments[2..] {
        [] => {}
        [mode] if is(mode, "ASYNC") || is(mode, "SYNC") => {}
        _ => return Err(Failure::fixed("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
    }
    session.front_end().scripts.clear();
    Ok(Reply::OK)
}
