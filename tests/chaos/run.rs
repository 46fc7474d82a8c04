//! One run: start everything, break it, end the faults, read all keys, and judge.

use std::sync::Arc;
use std::time::Duration;

use dkvs_tests::tools::say;
use futures::future::join;
use tokio::runtime::Runtime;
use tokio::time::Instant;

use super::nemesis::{self, Bell};
use super::network::{self, SERVERS};
use super::plan::{NoSandbox, Plan};
use super::record::{Record, write_history};
use super::registers::Registers;
use super::servers::Servers;
use super::verdict::{self, Evidence, Reader};
use super::workload::Workload;

/// The part of a run's time that is kept for reading and judging, and the shortest time of faults.
const AFTERWARDS: Duration = Duration::from_secs(10);
const FAULTS_MIN: Duration = Duration::from_secs(5);
/// Longest time after the faults until every server coordinates requests that need all owners.
const PROGRESS_MAX: Duration = Duration::from_secs(30);
/// Longest time until all owners agree on all keys.
const CONVERGENCE_MAX: Duration = Duration::from_secs(60);
/// Time between two measurements of how late this process wakes up.
const LATENESS_PERIOD: Duration = Duration::from_millis(10);
/// The most violations in the message, and the length of each. The directory of the run has all of them.
const SHOWN_MAX: usize = 20;
const SHOWN_LEN_MAX: usize = 600;

/// Runs the test in the sandbox.
pub(crate) fn inside(plan: &Plan) {
    let start = Instant::now();
    let mut servers = match network::set_up().and_then(|()| Servers::new(plan)) {
        Ok(servers) => servers,
        Err(error) => return error.report(plan),
    };
    let troubles = run(plan, start, &mut servers).unwrap_or_else(|error| panic!("{error}"));
    if troubles.is_empty() {
        return;
    }
    let _ = std::fs::write(plan.directory.join("violations"), troubles.join("\n"));
    for trouble in troubles.iter().take(SHOWN_MAX) {
        let start: String = trouble.chars().take(SHOWN_LEN_MAX).collect();
        say(format_args!("chaos: VIOLATION: {start}"));
    }
    panic!("{} violations", troubles.len());
}

fn run(plan: &Plan, start: Instant, servers: &mut Servers) -> Result<Vec<String>, NoSandbox> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.expect("a runtime");
    let record = Arc::new(Record::new(&plan.directory));
    if let Err(why) = servers.start(&(0..SERVERS).collect::<Vec<_>>()) {
        record.trouble(why);
        return Ok(record.troubles());
    }
    let registers = Arc::new(Registers::new(record.clone()));
    // A new cluster has registers only once all its servers have met.
    runtime.block_on(registers.await_votes(PROGRESS_MAX));
    let reader = runtime.block_on(Reader::new(record.clone()));
    let work = Arc::new(Workload::new(record.clone()));
    let lateness = runtime.spawn(lateness(work.clone()));
    let working = runtime.spawn({
        let (work, registers, seed) = (work.clone(), registers.clone(), plan.seed);
        async move { join(work.run(seed), registers.run(&work, seed)).await }
    });

    let faults = plan.run.saturating_sub(start.elapsed() + AFTERWARDS).max(FAULTS_MIN);
    record.note(format_args!("things break for {faults:?}"));
    torment(plan.seed, faults, servers, &record, &runtime, &reader);
    servers.heal(&record);
    let healed = record.now();
    record.note("healed");

    runtime.block_on(async {
        for server in 0..SERVERS {
            let deadline = Instant::now() + PROGRESS_MAX;
            while !reader.serves(server).await {
                if Instant::now() > deadline {
                    let number = 1 + server;
                    record.trouble(format_args!(
                        "server {number} did not serve within {PROGRESS_MAX:?} of healing"
                    ));
                    break;
                }
            }
        }
        work.stop();
        working.await.expect("clients do not panic");
    });
    let lateness = runtime.block_on(lateness).expect("it only measures");
    record.note(format_args!("clients have stopped; this process was woken at most {lateness:?} late"));

    let keys = work.keys();
    let reading = join(reader.read_everything(&keys, CONVERGENCE_MAX), registers.finish(CONVERGENCE_MAX));
    let (ends, ()) = runtime.block_on(reading);
    record.note("everything was read");
    servers.fallen(&record);
    let resident = servers.resident(&record);
    let operations = record.operations();
    let written = write_history(&plan.directory.join("history.txt"), &operations);
    let written = written.and_then(|()| registers.write_histories(&plan.directory.join("registers.txt")));
    written.expect("the run's directory can be written");

    let mut troubles = record.troubles();
    troubles.extend(servers.panics());
    troubles.extend(verdict::judge(&Evidence {
        keys: &keys,
        operations: &operations,
        ends: &ends,
        begun_twice: &record.begun_twice(),
        healed,
        lateness,
    }));
    troubles.extend(registers.judge());
    let seconds = start.elapsed().as_secs();
    let (keys, summary) = (keys.len(), record.summary());
    say(format_args!(
        "chaos: {seconds} s, {keys} keys, {summary}, at most {resident} MiB resident in a server"
    ));
    say(format_args!("chaos: {}", registers.summary()));
    Ok(troubles)
}

/// Breaks network and servers for this time.
fn torment(
    seed: u64,
    faults: Duration,
    servers: &mut Servers,
    record: &Record,
    runtime: &Runtime,
    reader: &Reader,
) {
    let bell = Bell::default();
    let works = |server| runtime.block_on(reader.stores(server));
    std::thread::scope(|scope| {
        scope.spawn(|| nemesis::break_network(seed, record, &bell));
        scope.spawn(|| nemesis::break_servers(seed, servers, record, &bell, &works));
        // The bell stays silent until this time is over.
        bell.wait(faults);
        bell.ring();
    });
}

/// Measures how late this process woke up at worst while clients worked. Deadlines are no more exact than
/// that.
async fn lateness(work: Arc<Workload>) -> Duration {
    let mut worst = Duration::ZERO;
    while !work.is_stopped() {
        let due = Instant::now() + LATENESS_PERIOD;
        tokio::time::sleep_until(due).await;
        worst = worst.max(due.elapsed());
    }
    worst
}
