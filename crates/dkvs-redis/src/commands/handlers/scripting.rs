//! `EVAL` and `SCRIPT`.

use std::sync::Arc;

use bytes::Bytes;
use dkvs_commands::{integer, is};

use crate::commands::execute::{enqueue, finish_script};
use crate::commands::spec::{Answer, Running, Spec};
use crate::commands::tasks::start;
use crate::failure::Failure;
use crate::front_end::FrontEnd;
use crate::keyspace::atomic::{Job, Name};
use crate::keyspace::databases::Keyspace;
use crate::scripts::{self, Invocation, Keyless, SHA_LEN};
use crate::session::{Keys, Session};
use dkvs_lua::Script;
use dkvs_resp::Reply;

/// Longest script, in bytes.
const SOURCE_LEN_MAX: usize = 1 << 20;

/// Reads `EVAL`, `EVALSHA` or one of their `_RO` forms, for database `db`.
pub(crate) async fn parse_eval(
    session: &Session,
    db: u8,
    spec: &Spec,
    arguments: &[Bytes],
) -> Result<Arc<Invocation>, Failure> {
    const NO_SCRIPT: Failure = Failure::fixed("NOSCRIPT No matching script. Please use EVAL.");
    let (front_end, is_by_sha) = (&session.keys.front_end, spec.name.starts_with("evalsha"));
    if is_by_sha && arguments[1].len() != SHA_LEN {
        return Err(NO_SCRIPT);
    }
    let (keys, rest) = split_eval(arguments)?;
    let script = match is_by_sha {
        true => front_end.scripts.get(&arguments[1]).ok_or(NO_SCRIPT)?,
        false => load_script(front_end, &arguments[1]).await?,
    };
    let is_read_only = spec.name.ends_with("_ro");
    if is_read_only && script.declares_writes() {
        return Err(Failure::fixed("ERR Can not execute a script with write flag using *_ro command."));
    }
    Ok(Arc::new(Invocation {
        is_read_only: is_read_only || script.is_read_only(),
        script,
        keys: keys.to_vec(),
        arguments: rest.to_vec(),
        version: session.version,
        role: session.role,
        db,
        subscriptions: front_end.subscriptions.clone(),
    }))
}

/// Starts a script. With one atomic key it joins that key's transactions at once.
pub(crate) fn eval(keys: &Keys, keyspace: Keyspace, invocation: Arc<Invocation>) -> Result<Running, Failure> {
    if let (Keyspace::Atomic(db), Some(key)) = (keyspace, invocation.only_key()) {
        return enqueue(keys, Name { db, key: key.clone() }, Job::Script(invocation), None);
    }
    let keys = keys.clone();
    start(async move {
        let (front_end, first) = (&keys.front_end, invocation.clone());
        match (front_end.workers.run(move || first.run_keyless()).await??, keyspace) {
            (Keyless::Returned(returned), _) => finish_script(front_end, returned).await,
            (Keyless::Touched(_), Keyspace::Quorum) => Err(front_end.refuse("EVAL")),
            (Keyless::Touched(key), Keyspace::Atomic(db)) => {
                enqueue(&keys, Name { db, key }, Job::Script(invocation), None)?.await
            }
        }
    })
}

/// Compiles a script unless it is cached, and caches it.
pub(crate) async fn load_script(front_end: &FrontEnd, source: &Bytes) -> Result<Arc<Script>, Failure> {
    if source.len() > SOURCE_LEN_MAX {
        return Err(Failure::other(format_args!("a script has at most {SOURCE_LEN_MAX} bytes")));
    }
    // Copy it, because a slice would pin the whole request buffer.
    let script = Script::new(Bytes::copy_from_slice(source));
    if let Some(cached) = front_end.scripts.get(script.sha().as_bytes()) {
        return Ok(cached);
    }
    let compile = move || scripts::compile(&script).map(|()| script);
    let script = Arc::new(front_end.workers.run(compile).await?.map_err(Failure::new)?);
    front_end.scripts.insert(script.clone());
    Ok(script)
}

/// The keys and the other arguments of `EVAL` and its kin.
pub(crate) fn split_eval(arguments: &[Bytes]) -> Result<(&[Bytes], &[Bytes]), Failure> {
    let count = usize::try_from(integer(&arguments[2]).ok_or(Failure::NO_INTEGER)?)
        .map_err(|_| Failure::fixed("ERR Number of keys can't be negative"))?;
    let too_many = Failure::fixed("ERR Number of keys can't be greater than number of args");
    arguments[3..].split_at_checked(count).ok_or(too_many)
}

/// `SCRIPT LOAD script`
pub(crate) fn load(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    let (front_end, source) = (keys.front_end.clone(), arguments[2].clone());
    start(async move { Ok(Reply::text(load_script(&front_end, &source).await?.sha())) })
}

/// `SCRIPT EXISTS sha [sha …]`
pub(crate) fn exists(_: &mut Session, front_end: &FrontEnd, arguments: &[Bytes]) -> Answer {
    let exists = |sha: &Bytes| Reply::Integer(front_end.scripts.get(sha).is_some().into());
    Ok(Reply::Array(arguments[2..].iter().map(exists).collect()))
}

/// `SCRIPT FLUSH [ASYNC | SYNC]`
pub(crate) fn flush(_: &mut Session, front_end: &FrontEnd, arguments: &[Bytes]) -> Answer {
    match &arguments[2..] {
        [] => {}
        [mode] if is(mode, "ASYNC") || is(mode, "SYNC") => {}
        _ => return Err(Failure::fixed("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
    }
    front_end.scripts.clear();
    Ok(Reply::OK)
}

/// `SCRIPT KILL`: a script ends by itself at its limit, and keeps no client waiting that could kill it.
pub(crate) fn kill(_: &mut Session, _: &FrontEnd, _: &[Bytes]) -> Answer {
    Err(Failure::fixed("NOTBUSY No scripts in execution right now."))
}
