//! Requests and answers that arrive after their senders have given up.
//!
//! They make a put take effect twice, or after a later write. Other faults cause this in one run of a
//! thousand. These faults aim at the critical moments, in runs of their own, so that the other runs do not
//! change.
//!
//! ```text
//!   held up   client ──put────────────────────────────> arrives       client asks another server meanwhile
//!   echoed    client ──put──> refused, or done ───────> arrives again client asks another server meanwhile
//!   broken    client ══put═╪══════════════════════════> arrives       client asks another server meanwhile
//!   stuck     client ──put──> server ── disk ─────────> begun         client asks another server meanwhile
//!   between   client ──put──> server ─ answer ─────────> arrives
//!                               restart ── "who are you?" ──> client ──put again──────────> arrives
//!   refused   client ──put──> server ─ answer ───────────────────> arrives
//!                               restart ── "who are you?" ──> client ──put again──> no space on any server
//! ```

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::{QUIET, server};
use crate::faults::{DiskFault, Fault, LateFault, NetworkFault, Strike};
use crate::host::Host;
use crate::plan::{DISK_FREE_BYTES_MIN, Plan};
use crate::seed::{self, pick};
use crate::world::World;

/// The client library asks the next server after this part of its timeout, at the latest.
const SILENCE_SHARE: u32 = 4;

/// Longest delay. Soon after all faults have ended, all messages must have arrived.
const LATE_MAX: Duration = Duration::from_secs(2);

/// Returns how long a client waits for a sign of life.
fn failover_timeout(plan: &Plan) -> Duration {
    (plan.timeout / SILENCE_SHARE).min(plan.silence_max())
}

/// Draws a multiple of a client's failover timeout.
fn failover_timeouts(times: std::ops::Range<f64>, plan: &Plan, random: &mut StdRng) -> Duration {
    failover_timeout(plan).mul_f64(random.random_range(times)).min(LATE_MAX)
}

/// Draws one or more faults a second in a run with late messages. Some of the other runs test refusals.
pub(super) fn plan(plan: &Plan, random: &mut StdRng) -> Vec<Strike> {
    if !plan.late {
        return if is_about_refusals(plan) { refusals(plan, random) } else { Vec::new() };
    }
    let mut strikes = Vec::new();
    let mut at = QUIET;
    let gap_max = Duration::from_millis(if plan.is_crowded { 500 } else { 1_000 });
    while at < plan.chaos_max() {
        at += gap_max.mul_f64(random.random_range(0.0..1.0));
        let server = server(plan, random);
        strikes.extend(match random.random_range(0..7) {
            _ if plan.is_crowded && random.random_bool(0.5) => echoed(plan, server, at, random),
            0 => held_up(plan, server, at, random),
            1 => echoed(plan, server, at, random),
            2 => broken(plan, server, at, random),
            3 => between(plan, server, client(plan, random), at, random),
            4 => twice(plan, server, at, random),
            5 => first_contact(plan, server, at, random),
            _ => stuck(plan, server, at, random),
        });
    }
    strikes
}

/// One run of nine without late messages. Late messages would be a second reason for unknown outcomes.
fn is_about_refusals(plan: &Plan) -> bool {
    seed::random(plan.seed, "about refusals", 0).random_ratio(1, 9)
}

/// Draws restarts after which clients hear nothing but refusals. They always hit the same server. If several
/// were restarted, puts that one forwarded to another would have an unknown outcome for that reason alone.
fn refusals(plan: &Plan, random: &mut StdRng) -> Vec<Strike> {
    let server = server(plan, random);
    let mut strikes = Vec::new();
    let mut at = QUIET;
    while at < plan.chaos_max() {
        let restart = at + failover_timeouts(0.1..0.6, plan, random);
        let freed = restart + failover_timeouts(1.0..4.0, plan, random);
        strikes.extend(refused(plan, server, (at, restart, freed), random));
        at = freed + LATE_MAX.mul_f64(random.random_range(0.0..1.0));
    }
    strikes
}

/// The machines with clients.
fn clients(plan: &Plan) -> std::ops::Range<Host> {
    usize::from(plan.servers)..usize::from(plan.servers + plan.client_hosts)
}

/// Draws a machine with clients.
fn client(plan: &Plan, random: &mut StdRng) -> Host {
    random.random_range(clients(plan))
}

fn strike(at: Duration, fault: LateFault) -> Strike {
    Strike { at, lasts: Duration::ZERO, fault: Fault::Late(fault) }
}

/// A client's requests arrive after it has asked another server.
fn held_up(plan: &Plan, server: Host, at: Duration, random: &mut StdRng) -> Vec<Strike> {
    let lasts = failover_timeouts(1.0..8.0, plan, random);
    let client = client(plan, random);
    // Long values travel over TCP. Only a clogged link delays connections, and it does so both ways.
    let is_clogged = random.random_bool(0.4);
    vec![if is_clogged {
        Strike { at, lasts, fault: Fault::Network(NetworkFault::Clog(server, client)) }
    } else {
        strike(at, LateFault::HeldUp(client, server, lasts))
    }]
}

/// Requests arrive once more after their client has asked another server, some before they expire and some
/// after. They come from one client to one server, or from all clients to all servers.
fn echoed(plan: &Plan, server: Host, at: Duration, random: &mut StdRng) -> Vec<Strike> {
    let lasts = failover_timeouts(0.1..1.5, plan, random);
    if random.random_bool(0.5) {
        let servers = 0..usize::from(plan.servers);
        let links = clients(plan).flat_map(|client| servers.clone().map(move |server| (client, server)));
        links.map(|(client, server)| strike(at, LateFault::Echoed(client, server, lasts))).collect()
    } else {
        vec![strike(at, LateFault::Echoed(client(plan, random), server, lasts))]
    }
}

/// Connections to a server break for clients that have sent long values over them. These clients ask another
/// server.
fn broken(plan: &Plan, server: Host, at: Duration, random: &mut StdRng) -> Vec<Strike> {
    let lasts = failover_timeouts(0.5..8.0, plan, random);
    let breaks = |client| Strike { at, lasts, fault: Fault::Late(LateFault::Broken(client, server)) };
    clients(plan).map(breaks).collect()
}

/// A put waits in a server for the disk. Its client hears nothing and asks another server.
fn stuck(plan: &Plan, server: Host, at: Duration, random: &mut StdRng) -> Vec<Strike> {
    let lasts = failover_timeouts(2.0..8.0, plan, random);
    let slow = Strike { at, lasts, fault: Fault::Disk(DiskFault::Slow(server, (lasts * 2).min(LATE_MAX))) };
    let deaf = clients(plan).map(|client| strike(at, LateFault::HeldUp(server, client, lasts)));
    std::iter::once(slow).chain(deaf).collect()
}

/// A server is restarted while its answer is under way. The client repeats the request only after it has that
/// answer.
fn between(plan: &Plan, server: Host, client: Host, at: Duration, random: &mut StdRng) -> Vec<Strike> {
    let round_trip = (plan.latency.0 + plan.latency.1).max(Duration::from_millis(50));
    let mut some = |most: Duration| most.mul_f64(random.random_range(0.0..1.0));
    let restart = at + some(failover_timeout(plan));
    let answered = restart + some(round_trip * 4);
    let arrives = answered + some(plan.timeout.min(LATE_MAX));
    vec![
        strike(at, LateFault::HeldUp(server, client, answered - at)),
        strike(restart, LateFault::HeldUp(server, client, Duration::ZERO)),
        strike(restart, LateFault::Restart(server)),
        strike(restart, LateFault::HeldUpOnceSpokenTo(client, server, arrives - restart)),
    ]
}

/// A server is restarted twice. Messages of the short-lived process between arrive after the first ones of
/// the next process. No client has proved its address to that short-lived process.
fn twice(plan: &Plan, server: Host, at: Duration, random: &mut StdRng) -> Vec<Strike> {
    let first = strike(at, LateFault::Restart(server));
    std::iter::once(first).chain(between(plan, server, client(plan, random), at, random)).collect()
}

/// As `between`, for a client that meets the server for the first time. It cannot tell which of the two
/// processes is the newer one.
fn first_contact(plan: &Plan, server: Host, at: Duration, random: &mut StdRng) -> Vec<Strike> {
    let client = client(plan, random);
    let new = strike(at, LateFault::NewClient(client));
    std::iter::once(new).chain(between(plan, server, client, at, random)).collect()
}

/// A server is restarted while its answers are under way, and its clients repeat their puts. By then no
/// server has space, and all refuse. A refusal speaks only for the process that sent it, not for the one
/// before the restart.
fn refused(
    plan: &Plan,
    server: Host,
    (at, restart, freed): (Duration, Duration, Duration),
    random: &mut StdRng,
) -> Vec<Strike> {
    let free = *pick(&[DISK_FREE_BYTES_MIN - 1, DISK_FREE_BYTES_MIN / 4 - 1], random);
    let held_up = |client| strike(at, LateFault::HeldUp(server, client, freed - at));
    let heard = |client| strike(restart, LateFault::HeldUp(server, client, Duration::ZERO));
    let full = |server| {
        let fault = Fault::Disk(DiskFault::Full(server, free));
        Strike { at: restart, lasts: freed - restart, fault }
    };
    let mut strikes: Vec<_> = clients(plan).flat_map(|client| [held_up(client), heard(client)]).collect();
    strikes.extend((0..usize::from(plan.servers)).map(full));
    strikes.push(strike(restart, LateFault::Restart(server)));
    strikes
}

impl LateFault {
    /// Only broken connections need an end. Late datagrams arrive by themselves.
    pub(super) fn start(&self, world: &mut World) -> bool {
        match *self {
            Self::HeldUp(from, to, lasts) => world.late(from, to, lasts),
            Self::Echoed(from, to, lasts) => world.echo(from, to, lasts),
            Self::HeldUpOnceSpokenTo(from, to, lasts) => world.late_once_spoken_to(from, to, lasts),
            Self::Broken(from, to) => world.break_streams(from, to),
            Self::Restart(server) => world.restart(server),
            Self::NewClient(host) => world.renew_client(host),
        }
        matches!(self, Self::Broken(..))
    }

    pub(super) fn end(&self, world: &mut World) {
        if let Self::Broken(from, to) = *self {
            world.stop_breaking_streams(from, to);
        }
    }
}
