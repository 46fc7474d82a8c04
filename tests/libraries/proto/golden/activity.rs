//! The messages about activity, disks, memory, long steps, numbering and revocations that have test
//! vectors.

use dkvs_core::eviction::EvictionGoal;
use dkvs_proto::message::activity::{ActivityReport, FrontEndActivity, KeySpace, KeyTraffic, SlowCommand};
use dkvs_proto::message::admin::{
    AdminAnswer, AdminRequest, MemoryReport, MemorySource, RevokedReport, StatedNumbering,
};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::front_end::{
    BatchId, ForwardOutcome, ForwardedBatch, FrontEndAnswer, FrontEndAsk, HeldUpDatabase, HeldUpNotice,
    LongStepReport,
};
use dkvs_proto::message::replica::RevokedName;
use dkvs_proto::message::{Answer, Request};

use super::{Golden, answer, request};

pub(super) fn messages() -> Vec<Golden> {
    let traffic =
        |space, cut_hash| KeyTraffic { space, key: "k".into(), cut_hash, commands: 1, reads: 2, writes: 3 };
    let command = SlowCommand {
        time_ms: 4,
        duration_us: 5,
        db: 6,
        words: vec!["w".into()],
        script: "s".into(),
        client: "c".into(),
        client_name: "n".into(),
    };
    let front_end = FrontEndActivity {
        server: "a".into(),
        slowest: vec![command],
        busiest: vec![traffic(KeySpace::Database(16), None)],
    };
    let front_end = FrontEndAnswer::Activity(Box::new(front_end));
    let report = ActivityReport {
        busiest: vec![traffic(KeySpace::Keys, None), traffic(KeySpace::Items, Some(7))],
        front_end: None,
    };
    let step = LongStepReport { id: 1, db: 16, age_ms: 2, script: "s".into(), may_write: true };
    let held_up =
        HeldUpNotice { sender: 1, number: 2, databases: vec![HeldUpDatabase { db: 16, age_ms: 3 }] };
    let ask = |name, ask| request(name, Request::Client(ClientRequest::FrontEnd(ask)));
    let tell = |name, told| answer(name, Answer::Client(ClientAnswer::FrontEnd(told)));
    let memory = MemoryReport::new(2, MemorySource::Cgroup, Some(3));
    let goal = EvictionGoal { len_max: 2, expires_by: 3 };
    let renumber =
        |name, numbering| request(name, Request::Admin(AdminRequest::Renumber { epoch: 5, numbering }));
    let names = vec![RevokedName("eve".into())];
    let revoked = RevokedReport { has_key: true, names: names.clone() };
    let id = BatchId { origin: 1, number: 2 };
    let batch = ForwardedBatch { db: 32, id, scripts: vec!["a".into()], transactions: vec!["b".into()] };
    let ran = ForwardOutcome::Ran { results: "a".into(), is_shared: true };
    vec![
        ask("front_end_ask/forward", FrontEndAsk::Forward(Box::new(batch))),
        tell("front_end_answer/forwarded", FrontEndAnswer::Forwarded(ran)),
        ask("front_end_ask/long_steps", FrontEndAsk::LongSteps),
        ask("front_end_ask/kill_script", FrontEndAsk::KillScript(1)),
        ask("front_end_ask/held_up", FrontEndAsk::HeldUp(held_up)),
        tell("front_end_answer/long_steps", FrontEndAnswer::LongSteps(vec![step])),
        tell("front_end_answer/killed", FrontEndAnswer::Killed(true)),
        request("admin_request/activity", Request::Admin(AdminRequest::Activity)),
        request("admin_request/disk_capacity", Request::Admin(AdminRequest::DiskCapacity)),
        request("front_end_ask/activity", Request::Client(ClientRequest::FrontEnd(FrontEndAsk::Activity))),
        answer("admin_answer/activity", Answer::Admin(AdminAnswer::Activity(Box::new(report)))),
        answer("admin_answer/disk_capacity", Answer::Admin(AdminAnswer::DiskCapacity(Some(1_000)))),
        answer("front_end_answer/activity", Answer::Client(ClientAnswer::FrontEnd(front_end))),
        request("admin_request/memory", Request::Admin(AdminRequest::Memory)),
        answer("admin_answer/memory", Answer::Admin(AdminAnswer::Memory(Some(memory)))),
        request("admin_request/eviction_goal", Request::Admin(AdminRequest::EvictionGoal(17))),
        answer("admin_answer/eviction_goal", Answer::Admin(AdminAnswer::EvictionGoal(Some(goal)))),
        request("admin_request/revoked", Request::Admin(AdminRequest::Revoked)),
        request("admin_request/revoke", Request::Admin(AdminRequest::Revoke(names))),
        answer("admin_answer/revoked", Answer::Admin(AdminAnswer::Revoked(revoked))),
        request("admin_request/old_numbers", Request::Admin(AdminRequest::OldNumbers)),
        renumber("admin_request/renumber", StatedNumbering::Bundles),
        renumber("admin_request/renumber_old", StatedNumbering::Old(2)),
        renumber("admin_request/renumber_closed", StatedNumbering::Closed),
    ]
}
