//! `SCRIPT KILL`: finds the long scripts of all front ends, and ends those that the operator most likely means.
//!
//! Only long steps are found. Any other script ends by itself within a second, or becomes a long step.

use bytes::Bytes;
use dkvs::ServerName;
use dkvs_core::keyspace::Keyspace;
use dkvs_core::numbering;
use dkvs_proto::message::front_end::{FrontEndAnswer, FrontEndAsk, LongStepReport};
use dkvs_resp::Reply;
use dkvs_transaction::failure::{Failure, FailureKind};
use futures::future::join_all;

use crate::commands::spec::{Answer, Running};
use crate::commands::tasks::start;
use crate::front_end::FrontEnd;
use crate::session::Caller;

const TOO_LATE: Failure =
    Failure::fixed("UNKILLABLE The script has run to its end, and its writes are being committed.");

const NOT_ALLOWED: Failure = Failure::fixed("NOPERM this user may not kill a script that can write");

/// A long step, and the server that runs it: `None` for this front end.
type Found = (Option<ServerName>, LongStepReport);

/// `SCRIPT KILL`
pub(crate) fn kill(caller: &Caller, _: &[Bytes]) -> Result<Running, Failure> {
    let caller = caller.clone();
    start(async move { find_and_kill(&caller).await })
}

/// Whether any front end runs a long step in the selected database.
pub(crate) async fn has_long_step(caller: &Caller) -> bool {
    let db = stored_db(caller);
    // The own steps come first, because another front end may be slow to answer.
    caller.front_end.registers.transactions.long_steps.reports().iter().any(|step| step.db == db)
        || find(&caller.front_end).await.0.iter().any(|(_, step)| step.db == db)
}

/// The number under which steps report the selected database.
fn stored_db(caller: &Caller) -> u8 {
    numbering::keyspace(caller.db).map_or(caller.db, Keyspace::db)
}

async fn find_and_kill(caller: &Caller) -> Answer {
    let front_end = &caller.front_end;
    let (mut steps, unasked) = find(front_end).await;
    steps.retain(|(_, step)| caller.may_see(Keyspace::stored(step.db)));
    if !steps.iter().any(|(_, step)| step.is_script()) {
        return Err(not_busy(steps.first().map(|(_, step)| numbering::number_of_stored(step.db)), unasked));
    }
    steps.retain(|(_, step)| step.is_script() && (caller.may_write() || !step.may_write));
    keep_likeliest(&mut steps, stored_db(caller));
    let answers = join_all(steps.iter().map(|found| kill_one(front_end, found))).await;
    answers.into_iter().reduce(Result::or).unwrap_or(Err(NOT_ALLOWED))
}

/// Collects the long steps of all front ends. If some front ends were not reached, it also returns a sentence that says
/// so, for the error reply.
async fn find(front_end: &FrontEnd) -> (Vec<Found>, Option<String>) {
    let own = front_end.registers.transactions.long_steps.reports();
    let mut steps: Vec<Found> = own.into_iter().map(|step| (None, step)).collect();
    if !front_end.cluster.ring().features().has_met() {
        return (steps, Some("Until all servers have met, send SCRIPT KILL to each.".into()));
    }
    let mut silent = None;
    for (server, answer) in front_end.peers.ask_each(&FrontEndAsk::LongSteps).await {
        match answer {
            Some(FrontEndAnswer::LongSteps(theirs)) => {
                steps.extend(theirs.into_iter().map(|step| (Some(server.clone()), step)));
            }
            Some(_) => {}
            None => silent = Some(format!("But {server} has not answered.")),
        }
    }
    (steps, silent)
}

/// Prefers the scripts of the selected database, and then the overdue ones, which have run so long that `dkvs-client
/// status` reports them. So a script that merely waits behind a runaway script, or works in another database, keeps
/// running.
fn keep_likeliest(scripts: &mut Vec<Found>, db: u8) {
    let rank = |(_, step): &Found| (step.db == db, step.is_overdue());
    let best = scripts.iter().map(rank).max();
    scripts.retain(|script| Some(rank(script)) == best);
}

async fn kill_one(front_end: &FrontEnd, (server, step): &Found) -> Answer {
    let is_killed = match server {
        None => front_end.registers.transactions.long_steps.kill(step.id),
        Some(server) => {
            match front_end.cluster.driver().ask_front_end(server, FrontEndAsk::KillScript(step.id)).await {
                Some(FrontEndAnswer::Killed(is_killed)) => is_killed,
                Some(_) | None => {
                    return Err(Failure::other(format_args!(
                        "{server} runs the script, and has not answered: send SCRIPT KILL again"
                    )));
                }
            }
        }
    };
    if is_killed { Ok(Reply::OK) } else { Err(TOO_LATE) }
}

fn not_busy(db_of_other_step: Option<u8>, unasked: Option<String>) -> Failure {
    let mut sentences = vec!["NOTBUSY No scripts in execution right now.".to_owned()];
    sentences.extend(
        db_of_other_step
            .map(|db| format!("A long command or MULTI runs in database {db}, and ends by itself.")),
    );
    sentences.extend(unasked);
    Failure::new(FailureKind::Invalid, sentences.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_selected_database_comes_first_and_then_the_age() {
        let script = |(id, (db, age_ms))| {
            (None, LongStepReport { id, db, age_ms, script: "sha".into(), may_write: true })
        };
        let all: Vec<Found> =
            (0..).zip([(16, 60_000), (16, 40), (17, 900), (1, 7_000)]).map(script).collect();
        for (db, killed) in [(16, vec![0]), (17, vec![2]), (0, vec![0, 3])] {
            let mut scripts = all.clone();
            keep_likeliest(&mut scripts, db);
            assert_eq!(Vec::from_iter(scripts.iter().map(|(_, step)| step.id)), killed, "database {db}");
        }
    }
}
