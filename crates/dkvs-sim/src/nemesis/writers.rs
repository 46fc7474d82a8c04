//! Faults that aim at the writer of a bundle, or at an origin. They are drawn one at a time, because each may change the
//! writer.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::network::between;
use crate::faults::{Fault, LateFault, NetworkFault, ProcessFault, Strike};
use crate::host::Host;
use crate::plan::Plan;
use crate::seed::pick;

/// Many faults outlast the silence after which an origin claims the bundle.
const LASTS_MIN: Duration = Duration::from_millis(150);
const LASTS_SPREAD: Duration = Duration::from_millis(1_500);

/// The fault that begins `at` this time. Also returns whether the writer's clients should only read meanwhile.
pub(crate) fn draw(plan: &Plan, writer: Host, at: Duration, random: &mut StdRng) -> (Strike, bool) {
    let lasts = LASTS_MIN + (LASTS_SPREAD + plan.redis.think).mul_f64(random.random_range(0.0..1.0));
    let origin = origin(plan, writer, random);
    let victim = *pick(&[writer, writer, origin], random);
    let servers = Vec::from_iter(0..usize::from(plan.servers));
    let (fault, only_reads) = match random.random_range(0..8) {
        0 => (Fault::Process(ProcessFault::Pause(victim)), false),
        1 => (Fault::Process(ProcessFault::Kill(vec![victim])), false),
        2 => (Fault::Process(ProcessFault::Stop(victim)), false),
        3 => (single_cut(writer, origin), false),
        // The origin lacks the answers to commands that have run.
        4 => (Fault::Late(LateFault::HeldUp(writer, origin, lasts)), false),
        // The writer gets commands after their origin has sent them again.
        5 => (Fault::Late(LateFault::HeldUp(origin, writer, lasts)), false),
        // No failed commit tells the writer that it was replaced.
        _ => (Fault::Network(NetworkFault::Cut(between(&[writer], &servers))), true),
    };
    (Strike { at, lasts, fault }, only_reads)
}

/// Draws a front end that is not the writer.
pub(crate) fn origin(plan: &Plan, writer: Host, random: &mut StdRng) -> Host {
    *pick(&Vec::from_iter(plan.redis.front_ends.iter().copied().filter(|host| *host != writer)), random)
}

pub(crate) fn single_cut(writer: Host, origin: Host) -> Fault {
    Fault::Network(NetworkFault::Cut(between(&[writer], &[origin])))
}
