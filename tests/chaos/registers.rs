//! The work on registers during the faults, and its verdict. Each client has one task for it.
//!
//! | keys | operations |
//! |---|---|
//! | `counter` | get, and add 1. Some increments of unknown outcome are repeated with their id |
//! | `mixed` | get, add, set and delete, also with conditions |
//!
//! The checks:
//! - Every register is linearizable.
//! - A counter ends between its acknowledged increments, and those plus the unknown ones. No sum is returned twice.
//! - After the faults every server votes, and every register can be changed and read.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dkvs::register::{Change, Changed, Register, RegisterError, Voting};
use dkvs::{Client, Error};
use dkvs_sim::checkers::registers::{self as checker, Condition, Operation, Outcome, Request, Value};
use futures::future::join_all;
use futures::{StreamExt, stream};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use super::network::{CLIENTS, Place};
use super::record::{Record, lock};
use super::servers::Servers;
use super::workload::{Workload, client};

const DATABASE: u8 = 1;
/// Operations on the keys in use before the next ones begin. The checker is sharper on short histories.
const GENERATION_OPERATIONS: u64 = 400;
/// Keys of each kind in use at the same time.
const KEYS: u64 = 2;
/// Longest pause of a task between two operations.
const THINK_MS_MAX: u64 = 20;
/// The values of two sets differ by more than all increments together.
const SET_DISTANCE: i64 = 1_000_000;
/// The timeout of calls after the faults, and the pause before one is repeated.
const TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(20);
/// Registers that are read at the same time after the faults.
const KEYS_AT_ONCE: usize = 8;

/// All registers of a run, with their histories.
pub(crate) struct Registers {
    record: Arc<Record>,
    begun: AtomicU64,
    histories: Mutex<BTreeMap<String, Vec<Operation>>>,
}

/// A register as one client calls it.
struct Target<'a> {
    client: &'a Client,
    key: &'a str,
    timeout: Duration,
    /// Whether an increment of unknown outcome is sent once more.
    repeats: bool,
}

impl Registers {
    pub(crate) fn new(record: Arc<Record>) -> Self {
        Self { record, begun: AtomicU64::new(0), histories: Mutex::default() }
    }

    /// Works until `work` is stopped.
    pub(crate) async fn run(&self, work: &Workload, seed: u64) {
        let task = |number: usize| async move {
            let client = client(Place::Client(number).ip()).await;
            let mut random = StdRng::seed_from_u64(seed ^ u64::try_from(1 + number).unwrap() << 50);
            // The version that this client has last been told for each key.
            let mut versions = BTreeMap::new();
            while !work.is_stopped() {
                sleep(Duration::from_millis(random.random_range(0..=THINK_MS_MAX))).await;
                let (key, request) = self.draw(&versions, &mut random);
                let timeout = Duration::from_millis(random.random_range(500..=2_000));
                let target = Target { client: &client, key: &key, timeout, repeats: random.random() };
                if let Outcome::Found(_, version) | Outcome::Added(_, version) =
                    self.call(&target, request).await
                {
                    versions.insert(key, version);
                }
            }
        };
        join_all((0..CLIENTS).map(task)).await;
    }

    fn draw(&self, versions: &BTreeMap<String, u64>, random: &mut StdRng) -> (String, Request) {
        let count = self.begun.fetch_add(1, Ordering::Relaxed);
        let number = count / GENERATION_OPERATIONS * KEYS + random.random_range(0..KEYS);
        if random.random() {
            let request = if random.random_bool(0.8) { Request::Add(1) } else { Request::Get };
            return (format!("counter {number}"), request);
        }
        let key = format!("mixed {number}");
        let as_seen = versions.get(&key).map_or(Condition::Absent, |&version| Condition::Version(version));
        let value = Value::Number(SET_DISTANCE * i64::try_from(1 + count).unwrap());
        let set = |when| Request::Set { value, when, expires_from: None };
        let request = match random.random_range(0..100) {
            0..35 => Request::Get,
            35..55 => Request::Add(1),
            55..65 => set(Condition::Always),
            65..70 => set(Condition::Absent),
            70..90 => set(as_seen),
            95.. if as_seen != Condition::Absent => Request::Delete(as_seen),
            _ => Request::Delete(Condition::Always),
        };
        (key, request)
    }

    /// Makes one call, and records it.
    async fn call(&self, target: &Target<'_>, request: Request) -> Outcome {
        let (key, called) = (target.key, self.record.now());
        let outcome = match target.ask(request).await {
            Ok(outcome) => outcome,
            Err(RegisterError::Conflict { version, .. }) => {
                version.map_or(Outcome::Absent, Outcome::Conflict)
            }
            Err(RegisterError::Failed(Error::Unknown(_))) if request != Request::Get => Outcome::Unknown,
            Err(RegisterError::Failed(Error::Unavailable(_))) => Outcome::NothingDone,
            Err(error) => {
                self.record.trouble(format_args!("a client was told of the register {key:?}: {error}"));
                Outcome::NothingDone
            }
        };
        let operation = Operation { called, returned: self.record.now(), id: None, request, outcome };
        lock(&self.histories).entry(key.to_owned()).or_default().push(operation);
        outcome
    }

    /// Waits until each server knows a view with registers, and votes.
    pub(crate) async fn await_votes(&self, at_most: Duration) {
        let deadline = Instant::now() + at_most;
        for server in Servers::list().indices() {
            // A new client knows no view, so it goes by that of this server.
            let client = client(Place::Client(0).ip()).await;
            loop {
                let voting = client.register_status(server).await.map(|status| Some(status?.voting));
                if matches!(voting, Ok(Some(Voting::Yes))) {
                    break;
                } else if !has_time(deadline).await {
                    self.record.trouble(format_args!("{server:?} does not vote without faults: {voting:?}"));
                    break;
                }
            }
        }
    }

    /// After the faults, waits until all servers vote. Then changes each register once more, and reads it.
    pub(crate) async fn finish(&self, at_most: Duration) {
        self.await_votes(at_most).await;
        let (client, deadline) = (&client(Place::Client(0).ip()).await, Instant::now() + at_most);
        let use_again = async |key: String| {
            let target = Target { client, key: &key, timeout: TIMEOUT, repeats: false };
            for request in [Request::Add(1), Request::Get] {
                while matches!(self.call(&target, request).await, Outcome::Unknown | Outcome::NothingDone) {
                    if !has_time(deadline).await {
                        return self
                            .record
                            .trouble(format_args!("after healing, {request:?} of {key:?} fails"));
                    }
                }
            }
        };
        let keys: Vec<String> = lock(&self.histories).keys().cloned().collect();
        stream::iter(keys).for_each_concurrent(KEYS_AT_ONCE, &use_again).await;
    }

    /// Returns all broken promises.
    pub(crate) fn judge(&self) -> Vec<String> {
        let mut troubles = Vec::new();
        for (key, history) in lock(&self.histories).iter() {
            let counted = if key.starts_with("counter ") { counts_once(history) } else { Ok(()) };
            let broken = [checker::check(history), counted].into_iter().filter_map(Result::err);
            troubles.extend(broken.map(|why| format!("the register {key:?}: {why}")));
        }
        troubles
    }

    /// The number of operations with each outcome.
    pub(crate) fn summary(&self) -> String {
        let histories = lock(&self.histories);
        let count = |outcome| histories.values().flatten().filter(|call| call.outcome == outcome).count();
        let (unknown, not_done) = (count(Outcome::Unknown), count(Outcome::NothingDone));
        let answered = histories.values().flatten().count() - unknown - not_done;
        format!(
            "{} registers, {answered} calls answered, {unknown} unknown, {not_done} not done",
            histories.len()
        )
    }

    /// Writes the histories to a file, for the analysis of a failure.
    pub(crate) fn write_histories(&self, path: &Path) -> std::io::Result<()> {
        let mut file = BufWriter::new(File::create(path)?);
        for (key, history) in lock(&self.histories).iter() {
            history.iter().try_for_each(|operation| writeln!(file, "{key:?} {operation:?}"))?;
        }
        file.flush()
    }
}

impl Target<'_> {
    async fn ask(&self, request: Request) -> Result<Outcome, RegisterError> {
        let register = self.client.register(DATABASE, self.key.to_owned()).timeout(self.timeout);
        Ok(match request {
            Request::Get => register.get().await?.map_or(Outcome::Absent, |found| {
                let number = std::str::from_utf8(&found.value).ok().and_then(|text| text.parse().ok());
                // No client writes text, so the checker rejects it.
                Outcome::Found(number.map_or(Value::Text(0), Value::Number), found.version)
            }),
            Request::Add(by) => {
                let added = self.add(&register, by).await?;
                Outcome::Added(added.result, added.version)
            }
            Request::Set { value, when, .. } => {
                let Value::Number(number) = value else { unreachable!("only numbers are drawn") };
                Outcome::Changed(only(when, register.set(number.to_string())).await?.version)
            }
            Request::Delete(when) => {
                let deleted = only(when, register.delete()).await?;
                if deleted.result { Outcome::Changed(deleted.version) } else { Outcome::Absent }
            }
        })
    }

    /// Both attempts together are one operation: they must count once.
    async fn add(&self, register: &Register, by: i64) -> Result<Changed<i64>, RegisterError> {
        if !self.repeats {
            return register.add(by).await;
        }
        let id = self.client.operation_id();
        match register.add(by).id(id).await {
            Err(unknown @ RegisterError::Failed(Error::Unknown(_))) => {
                register.add(by).id(id).await.or(Err(unknown))
            }
            ended => ended,
        }
    }
}

/// Pauses before another attempt, and tells whether there is time for it.
async fn has_time(deadline: Instant) -> bool {
    sleep(PAUSE).await;
    Instant::now() < deadline
}

fn only<T>(when: Condition, change: Change<T>) -> Change<T> {
    match when {
        Condition::Always => change,
        Condition::Absent => change.if_absent(),
        Condition::Version(version) => change.if_version(version),
        Condition::Holds(_) => unreachable!("it is never drawn"),
    }
}

/// Checks a counter by plain arithmetic, which does not depend on versions. Its last operation is the final read.
fn counts_once(history: &[Operation]) -> Result<(), String> {
    let (mut sums, mut unknown) = (BTreeSet::new(), 0);
    for operation in history {
        if let Outcome::Added(sum, _) = operation.outcome
            && !sums.insert(sum)
        {
            return Err(format!("two increments have returned the sum {sum}"));
        }
        unknown += i64::from(operation.outcome == Outcome::Unknown);
    }
    let acknowledged = i64::try_from(sums.len()).unwrap();
    match history.last().map(|operation| operation.outcome) {
        Some(Outcome::Found(Value::Number(end), _))
            if (acknowledged..=acknowledged + unknown).contains(&end) =>
        {
            Ok(())
        }
        end => Err(format!(
            "after {acknowledged} acknowledged and {unknown} unknown increments, it ends as {end:?}"
        )),
    }
}
