//! `EVAL` and `SCRIPT`.

use std::sync::Arc;

use bytes::Bytes;
use dkvs_commands::is;

use super::running::enqueue;
use super::start;
use crate::databases::Keyspace;
use crate::failure::Failure;
use crate::front_end::FrontEnd;
use crate::protocol::Reply;
use crate::registers::{Job, Name};
use crate::scripts::{self, Invocation, Keyless};
use crate::session::{Keys, Session};
use crate::spec::{Answer, Running};

/// Starts a script. With one atomic key it joins that key's transactions at once.
pub(crate) fn eval(keys: &Keys, keyspace: Keyspace, invocation: Arc<Invocation>) -> Result<Running, Failure> {
    if let (Keyspace::Atomic(db), Some(key)) = (keyspace, invocation.only_key()) {
        return enqueue(keys, Name { db, key: key.clone() }, Job::Script(invocation), None);
    }
    let keys = keys.clone();
    start(async move {
        let (front_end, first) = (&keys.front_end, invocation.clone());
        match (front_end.workers.run(move || first.run_keyless()).await??, keyspace) {
            (Keyless::Returned(returned), _) => returned.finish(front_end).await,
            (Keyless::Touched(_), Keyspace::Quorum) => Err(front_end.refuse("EVAL")),
            (Keyless::Touched(key), Keyspace::Atomic(db)) => {
                enqueue(&keys, Name { db, key }, Job::Script(invocation), None)?.await
            }
        }
    })
}

/// `SCRIPT LOAD script`
pub(super) fn load(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    let (front_end, source) = (keys.front_end.clone(), arguments[2].clone());
    start(async move { Ok(Reply::text(scripts::load(&front_end, &source).await?.sha())) })
}

/// `SCRIPT EXISTS sha [sha …]`
pub(super) fn exists(_: &mut Session, front_end: &FrontEnd, arguments: &[Bytes]) -> Answer {
    let exists = |sha: &Bytes| Reply::Integer(front_end.scripts.get(sha).is_some().into());
    Ok(Reply::Array(arguments[2..].iter().map(exists).collect()))
}

/// `SCRIPT FLUSH [ASYNC | SYNC]`
pub(super) fn flush(_: &mut Session, front_end: &FrontEnd, arguments: &[Bytes]) -> Answer {
    match &arguments[2..] {
        [] => {}
        [mode] if is(mode, "ASYNC") || is(mode, "SYNC") => {}
        _ => return Err(Failure::fixed("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
    }
    front_end.scripts.clear();
    Ok(Reply::OK)
}

/// `SCRIPT KILL`: a script ends by itself at its limit, and keeps no client waiting that could kill it.
pub(super) fn kill(_: &mut Session, _: &FrontEnd, _: &[Bytes]) -> Answer {
    Err(Failure::fixed("NOTBUSY No scripts in execution right now."))
}
