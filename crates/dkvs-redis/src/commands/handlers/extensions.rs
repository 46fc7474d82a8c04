//! The `DKVS.*` extensions, for programs that merge siblings and choose quorums. They reach quorum keys in
//! every database.

use bytes::Bytes;
use dkvs::{Context, KeyReport, Partition, Scope, ServerName};
use dkvs_commands::{CommandError, ParseError, integer};
use dkvs_net::join::join_all;
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;
use futures::FutureExt;

use super::quorum_values;
use crate::commands::spec::{Answer, Running};
use crate::commands::tasks::start;
use crate::keyspace::quorum::plain;
use crate::requests::{Change, quorum_of};
use crate::session::{Caller, Session};

/// `DKVS.GET key`: the context, and all siblings, latest first. A deletion is nil.
pub(crate) fn get(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    let got = caller.get(&arguments[1]);
    Ok(Box::pin(async move {
        let got = got.await?;
        let siblings =
            plain(&got)?.siblings().iter().map(|value| value.clone().map_or(Reply::Null, Reply::Bulk));
        Ok(Reply::Array(vec![Reply::text(got.context().to_string()), Reply::Array(siblings.collect())]))
    }))
}

/// `DKVS.PUT key context value [EX seconds | PX milliseconds | EXAT time | PXAT time]`: replaces the values that
/// the context covers, and returns a new context.
pub(crate) fn put(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    let change = quorum_values::change(caller, b"set", &arguments[1], &arguments[3..]).map_err(|error| {
        if matches!(error, ParseError::Argument(CommandError::ExpireTime(_))) {
            Failure::fixed("ERR invalid expire time in 'dkvs.put' command")
        } else {
            error.into()
        }
    });
    let change = change?.map_err(|_| Failure::SYNTAX)?;
    replace(caller, change, &arguments[2])
}

/// `DKVS.DEL key context`: deletes the values that the context covers, and returns a new context.
pub(crate) fn del(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    replace(caller, Change::delete(arguments[1].clone()), &arguments[2])
}

fn replace(caller: &Caller, change: Change, context: &[u8]) -> Result<Running, Failure> {
    let context = std::str::from_utf8(context).ok().and_then(|text| text.parse::<Context>().ok());
    let context = context.ok_or(Failure::fixed("ERR the context is not one that DKVS.GET has returned"))?;
    let caller = caller.clone();
    start(async move {
        let context = caller.put(Change { context: Some(context), ..change }).await?;
        Ok(Reply::text(context.to_string()))
    })
}

/// `DKVS.QUORUM [n r w] [local | each | global]`: sets N, R and W for this connection, where 0 means the cluster's
/// default, and its scope. Returns the quorum in force.
pub(crate) fn quorum(session: &mut Session, arguments: &[Bytes]) -> Answer {
    let mut choice = session.caller.quorum_choice;
    let (numbers, scope) = match &arguments[1..] {
        numbers @ ([] | [_, _, _]) => (numbers, None),
        [numbers @ .., scope] if matches!(numbers.len(), 0 | 3) && integer(scope).is_none() => {
            (numbers, Some(scope))
        }
        _ => return Err(Failure::arity("dkvs.quorum")),
    };
    if let [n, r, w] = numbers {
        let number = |text: &Bytes| {
            let number = integer(text).and_then(|number| usize::try_from(number).ok());
            number.map(|number| Some(number).filter(|number| *number > 0)).ok_or(CommandError::NotInteger)
        };
        choice.n = number(n)?;
        choice.r = number(r)?;
        choice.w = number(w)?;
    }
    if let Some(scope) = scope {
        choice.scope = Some(String::from_utf8_lossy(scope).parse::<Scope>().map_err(Failure::other)?);
    }
    let cluster = &session.caller.front_end.cluster;
    let quorum = quorum_of(choice, cluster)?;
    let mut fields = [("n", quorum.n()), ("r", quorum.r()), ("w", quorum.w())]
        .map(|(name, number)| (name, Reply::count(number)))
        .to_vec();
    if let Some(datacenter) = cluster.datacenter() {
        let scope = choice.scope.unwrap_or_else(|| cluster.scope());
        fields.extend([("scope", Reply::text(scope.name())), ("datacenter", Reply::text(datacenter))]);
    }
    session.caller.quorum_choice = choice;
    Ok(Reply::fields(fields))
}

/// `DKVS.EXPLAIN key`: the key's partition, and the copy of each owner.
pub(crate) fn explain(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    let caller = caller.clone();
    let key = arguments[1].clone();
    start(async move {
        dkvs::check_key(&key)?;
        quorum_of(caller.quorum_choice, &caller.front_end.cluster)?;
        let n = caller.quorum_choice.n;
        let partition = Partition::of_key(&key);
        let ring = caller.front_end.cluster.ring();
        let owners = ring.holders_in(partition, n).map(|owner| &ring.servers()[owner].name);
        let asked = owners
            .map(|name| caller.front_end.cluster.explain(name, key.clone()).map(|report| copy(name, report)));
        let copies = join_all(asked).await;
        Ok(Reply::fields([
            ("partition", Reply::text(partition.to_string())),
            ("owners", Reply::Array(copies)),
        ]))
    })
}

fn copy(server: &ServerName, report: Result<KeyReport, dkvs::Error>) -> Reply {
    let server = ("server", Reply::text(server.to_string()));
    match report {
        Ok(report) => Reply::fields([
            server,
            ("record", Reply::text(format!("{:?}", report.hash))),
            ("siblings", Reply::count(report.siblings.len())),
            ("bytes", Reply::Integer(i64::try_from(report.bytes).unwrap_or(i64::MAX))),
            ("damaged", Reply::Integer(report.is_damaged.into())),
            ("hints", Reply::count(report.hints.len())),
        ]),
        Err(error) => Reply::fields([server, ("error", Reply::text(error.to_string()))]),
    }
}
