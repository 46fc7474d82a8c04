//! The workers of all job queues go on after short outages of their server.
//!
//! The programs `clients/outages.*` take a library, a role, a URL and a directory. The roles `idle` and `busy` are
//! workers of the queues with these names. For each file `orders/QUEUE.NUMBER` in the directory, the `producer` sends a
//! job, and then deletes the file. The job creates `begun/QUEUE.NUMBER`, and keeps a busy worker for half a second.

use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use dkvs_tests::fleet::Fleet;
use dkvs_tests::processes::Process;
use dkvs_tests::{PATIENCE, eventually};

use crate::job_queues::tier2::{LARAVEL, SecuredServers};
use crate::redis_clients::applications_tier2::client_program;

/// Longer than a command may take, so that commands fail.
const OUTAGE: Duration = Duration::from_millis(4_500);

/// Some queues lose the job whose reply is lost, so another is ordered after this time.
const JOB_WAIT_MAX: Duration = Duration::from_secs(20);

const POLL: Duration = Duration::from_millis(50);

struct Library {
    name: &'static str,
    program: &'static str,
    modules: &'static [&'static str],
    db: u8,
}

/// Huey uses registers, where an outage fails commands instead of closing connections.
const LIBRARIES: [Library; 10] = [
    Library { name: "Huey", program: "outages.py", modules: &["huey"], db: 101 },
    Library { name: "Sidekiq", program: "outages.rb", modules: &["sidekiq"], db: 0 },
    Library { name: "Celery", program: "outages.py", modules: &["celery"], db: 1 },
    Library { name: "RQ", program: "outages.py", modules: &["rq"], db: 2 },
    Library { name: "Dramatiq", program: "outages.py", modules: &["dramatiq"], db: 3 },
    Library { name: "arq", program: "outages.py", modules: &["arq"], db: 4 },
    Library { name: "BullMQ", program: "outages.js", modules: &["bullmq", "ioredis"], db: 5 },
    Library { name: "Bull", program: "outages.js", modules: &["bull"], db: 6 },
    Library { name: "node-resque", program: "outages.js", modules: &["node-resque"], db: 7 },
    Library { name: "Laravel", program: "outages.php", modules: LARAVEL, db: 8 },
];

/// What happens to the workers' server.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Start,
    /// It hears nothing from the two others.
    Cut,
    Freeze,
    /// It is killed, and started after the outage.
    Restart,
}

struct Worker {
    library: &'static str,
    queue: &'static str,
    directory: PathBuf,
    command: Command,
    process: Process,
    /// The number of its latest job.
    ordered: u32,
    /// When that job was last seen to be unsent.
    unsent_at: Instant,
    /// The number of its first job after the latest outage.
    first_new: u32,
}

impl Worker {
    /// Whether it is started again if it ends in this step.
    fn may_end(&self, step: Step) -> bool {
        match step {
            // Thirty programs that start at once may starve the servers.
            Step::Start => true,
            // These also end when a Redis is down, and the guide says so.
            Step::Cut | Step::Restart => {
                matches!((self.library, self.queue), ("arq", _) | ("RQ" | "Celery", "busy"))
            }
            // arq gives a new connection one second, and ends if the freeze begins just when it needs one.
            Step::Freeze => self.library == "arq",
        }
    }

    fn order_job(&mut self) {
        self.ordered += 1;
        self.unsent_at = Instant::now();
        fs::write(self.latest_order(), "").unwrap();
    }

    fn latest_order(&self) -> PathBuf {
        self.directory.join(format!("orders/{}.{}", self.queue, self.ordered))
    }

    fn has_begun(&self, job: u32) -> bool {
        self.directory.join(format!("begun/{}.{job}", self.queue)).exists()
    }

    fn has_begun_new_job(&self) -> bool {
        (self.first_new..=self.ordered).any(|job| self.has_begun(job))
    }

    /// Keeps one job waiting for a busy worker, so that no backlog grows on a slow machine.
    fn feed(&mut self) {
        if self.latest_order().exists() {
            self.unsent_at = Instant::now();
        }
        let needs_job = if self.has_begun(self.ordered) {
            self.queue == "busy"
        } else {
            !self.has_begun_new_job() && self.unsent_at.elapsed() > JOB_WAIT_MAX
        };
        if needs_job {
            self.order_job();
        }
    }

    fn describe(&mut self) -> String {
        let log_end = |role| {
            let log = fs::read_to_string(self.directory.join(role)).unwrap();
            log.lines().collect::<Vec<_>>().rchunks(12).next().unwrap_or_default().join("\n")
        };
        let logs =
            format!("Its log ends:\n{}\nThe producer's:\n{}", log_end(self.queue), log_end("producer"));
        let state =
            self.process.status().map_or("runs no job".into(), |status| format!("has ended, {status}"));
        format!("The {} worker of {} {state}. {logs}\n\n", self.queue, self.library)
    }
}

/// Starts the producer of a library, and its two workers. `None` if it is not installed.
fn start(servers: &SecuredServers, library: &Library) -> Option<(Process, [Worker; 2])> {
    let directory = servers.directory.path().join(library.name);
    for folder in ["orders", "begun"] {
        fs::create_dir_all(directory.join(folder)).unwrap();
    }
    let command = |role| {
        let mut command = client_program(library.program, library.modules)?;
        servers.be_trusted_by(&mut command);
        // Without a cache, Python compiles modules anew in the process of each of RQ's jobs.
        command.env_remove("PYTHONDONTWRITEBYTECODE");
        command.args([library.name, role, &format!("{}/{}", servers.url(0), library.db)]).arg(&directory);
        Some(command)
    };
    let worker = |queue| {
        let mut command = command(queue)?;
        Some(Worker {
            library: library.name,
            queue,
            directory: directory.clone(),
            process: spawn(&mut command, &directory.join(queue)),
            command,
            ordered: 0,
            unsent_at: Instant::now(),
            first_new: 0,
        })
    };
    let producer = spawn(&mut command("producer")?, &directory.join("producer"));
    Some((producer, [worker("idle")?, worker("busy")?]))
}

fn spawn(command: &mut Command, log: &Path) -> Process {
    Process::spawn(command, OpenOptions::new().create(true).append(true).open(log).unwrap())
}

fn go_through(fleet: &mut Fleet, step: Step) {
    let frozen: &[usize] = match step {
        Step::Start => return,
        Step::Cut => &[1, 2],
        Step::Freeze => &[0],
        Step::Restart => {
            fleet.kill(&[0]);
            sleep(OUTAGE);
            return fleet.start(&[0]);
        }
    };
    for &server in frozen {
        fleet.pause(server);
    }
    sleep(OUTAGE);
    for &server in frozen {
        fleet.signal(server, "CONT");
    }
}

/// Waits until each worker has begun a job that is sent from now on.
fn expect_new_jobs(workers: &mut [Worker], step: Step) {
    for worker in &mut *workers {
        worker.order_job();
        worker.first_new = worker.ordered;
    }
    let deadline = Instant::now() + 4 * PATIENCE;
    loop {
        let is_late = Instant::now() > deadline;
        let mut failures = String::new();
        let mut is_waiting = false;
        for worker in &mut *workers {
            worker.feed();
            match worker.process.status() {
                Some(_) if !is_late && worker.may_end(step) => {
                    worker.process = spawn(&mut worker.command, &worker.directory.join(worker.queue));
                    is_waiting = true;
                }
                None if worker.has_begun_new_job() => {}
                None if !is_late => is_waiting = true,
                None | Some(_) => failures += &worker.describe(),
            }
        }
        if !is_waiting {
            assert!(failures.is_empty(), "after the step {step:?}:\n{failures}");
            return;
        }
        sleep(POLL);
    }
}

#[tokio::test]
async fn idle_and_busy_workers_go_on_after_a_cut_a_freeze_and_a_restart() {
    let mut servers = SecuredServers::start().await;
    let (_producers, workers): (Vec<_>, Vec<_>) =
        LIBRARIES.iter().filter_map(|library| start(&servers, library)).unzip();
    let mut workers: Vec<_> = workers.into_iter().flatten().collect();
    for step in [Step::Start, Step::Cut, Step::Freeze, Step::Restart] {
        go_through(&mut servers.fleet, step);
        expect_new_jobs(&mut workers, step);
        // RQ's worker counts as busy until it has recorded the end of its job.
        if workers.iter().any(|worker| worker.library == "RQ") {
            let waits = |line: &str| line.contains(" name=idle") && line.contains(" cmd=blmove ");
            let is_idle = async || servers.ask(0, "CLIENT LIST").lines().any(waits).then_some(());
            eventually("RQ's idle worker to wait for a job", is_idle).await;
        }
    }
}
