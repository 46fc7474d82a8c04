//! `SCRIPT`: the cache of scripts, which all front ends [share](crate::script_cache). [`crate::scripts`] runs them.

use std::sync::Arc;

use bytes::Bytes;
use dkvs_commands::{integer_argument, is};
use dkvs_lua::{Sandbox, Script};
use dkvs_proto::message::refused::RefusalReason;
use dkvs_resp::Reply;
use dkvs_transaction::failure::{Failure, FailureKind};

use crate::commands::spec::Running;
use crate::commands::tasks::{each, start};
use crate::front_end::FrontEnd;
use crate::script_cache::script_of;
use crate::session::Caller;

/// Longest script, in bytes.
const SOURCE_LEN_MAX: usize = 1 << 20;

/// Compiles a script, and gives it to all front ends.
pub(crate) async fn load_script(front_end: &FrontEnd, source: &Bytes) -> Result<Arc<Script>, Failure> {
    let (script, _) = cache_script(front_end, source).await?;
    Box::pin(front_end.scripts.share(&script)).await;
    Ok(script)
}

/// Compiles a script unless it is cached, and caches it at this front end. Also returns whether it is new here.
pub(crate) async fn cache_script(
    front_end: &FrontEnd,
    source: &Bytes,
) -> Result<(Arc<Script>, bool), Failure> {
    if source.len() > SOURCE_LEN_MAX {
        return Err(Failure::limit(format_args!("a script has at most {SOURCE_LEN_MAX} bytes")));
    }
    let script = script_of(source);
    if let Some(cached) = front_end.scripts.cache.get(script.sha().as_bytes()) {
        return Ok((cached, false));
    }
    let compile = move || match Sandbox::of_this_thread(|sandbox| sandbox.compile(&script)) {
        Ok(Ok(())) => Ok(script),
        Ok(Err(mistake)) => Err(Failure::new(FailureKind::Invalid, mistake)),
        Err(limit) => Err(Failure::new(FailureKind::Refused(RefusalReason::Limit), limit)),
    };
    let script = front_end.workers.run(compile).await??;
    front_end.scripts.cache.insert(script.clone());
    Ok((script, true))
}

/// Splits the arguments of `EVAL` and its variants into keys and other arguments.
pub(crate) fn split_eval(arguments: &[Bytes]) -> Result<(&[Bytes], &[Bytes]), Failure> {
    let count = usize::try_from(integer_argument(&arguments[2])?)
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
pub(crate) fn exists(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    let scripts = caller.front_end.scripts.clone();
    let hashes = arguments[2..].to_vec();
    start(async move {
        let scripts = &scripts;
        let exists = |sha: Bytes| async move { Reply::Integer(scripts.find(&sha).await.is_some().into()) };
        Ok(Reply::Array(each(hashes, exists).await))
    })
}

/// `SCRIPT FLUSH [ASYNC | SYNC]`
pub(crate) fn flush(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    match &arguments[2..] {
        [] => {}
        [mode] if is(mode, "ASYNC") || is(mode, "SYNC") => {}
        _ => return Err(Failure::fixed("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
    }
    let scripts = caller.front_end.scripts.clone();
    start(async move {
        scripts.flush().await;
        Ok(Reply::OK)
    })
}
