//! Finds a system's best [settings](crate::settings) for each load.
//!
//! Each candidate is a cluster of its own, and runs two short trial phases of each load. The one with the highest rate
//! then stands for the system in the rounds. The trial phases do not count, so a lucky one flatters nobody.

use std::collections::{BTreeMap, HashMap};
use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result};
use dkvs_plot::digits::number;

use crate::load::{Load, Sample};
use crate::process::Process;
use crate::rounds::{Contender, System};
use crate::settings::Candidate;

const TRIAL_PHASE_MAX: Duration = Duration::from_millis(200);

/// A system that runs each load on the cluster that was best at it.
pub(crate) struct Tuned {
    /// By the place of their candidates.
    clusters: BTreeMap<usize, Cluster>,
    best: HashMap<Load, usize>,
    /// The cluster of the present phase.
    current: usize,
}

struct Cluster {
    candidate: Candidate,
    contender: Contender,
}

impl Tuned {
    /// Starts the candidates that suit some load, tries them, and stops those that are never the best.
    pub(crate) fn new(
        candidates: &[Candidate],
        loads: &[Load],
        phase: Duration,
        start: impl Fn(Candidate) -> Result<Contender>,
    ) -> Result<Self> {
        let mut clusters = BTreeMap::new();
        for (index, &candidate) in candidates.iter().enumerate() {
            if loads.iter().copied().any(candidate.suits) {
                clusters.insert(index, Cluster { candidate, contender: start(candidate)? });
            }
        }
        let mut best = HashMap::new();
        for &load in loads {
            best.insert(load, fastest(&mut clusters, load, phase.min(TRIAL_PHASE_MAX))?);
        }
        clusters.retain(|index, _| best.values().any(|winner| winner == index));
        let current = *clusters.keys().next().context("there is no load")?;
        Ok(Self { clusters, best, current })
    }

    /// The name of the settings for one of its loads.
    pub(crate) fn label(&self, load: Load) -> &'static str {
        self.clusters[&self.best[&load]].candidate.label
    }

    fn system(&self) -> &dyn System {
        &*self.clusters[&self.current].contender.system
    }

    fn system_mut(&mut self) -> &mut dyn System {
        let cluster = self.clusters.get_mut(&self.current).expect("the best cluster of each load is kept");
        &mut *cluster.contender.system
    }
}

impl System for Tuned {
    fn servers(&self) -> &[Process] {
        self.system().servers()
    }

    fn run(&mut self, load: Load, time: Duration) -> Result<Sample> {
        self.system_mut().run(load, time)
    }

    fn prepare(&mut self, load: Load) -> Result<Vec<Duration>> {
        self.current = self.best[&load];
        self.system_mut().prepare(load)
    }

    fn is_busy(&self) -> Result<bool> {
        self.system().is_busy()
    }
}

/// Each cluster counts with the better of its two phases, because the first may find cold caches.
fn fastest(clusters: &mut BTreeMap<usize, Cluster>, load: Load, time: Duration) -> Result<usize> {
    let mut rivals =
        Vec::from_iter(clusters.iter_mut().filter(|(_, cluster)| (cluster.candidate.suits)(load)));
    if let [(only, _)] = rivals[..] {
        return Ok(*only);
    }
    let mut winner = None;
    let mut highest_rate = 0.0;
    for _ in 0..2 {
        for (index, Cluster { contender, .. }) in &mut rivals {
            let rate = contender.warm_up(load, time)?.ops_per_s;
            writeln!(std::io::stderr(), "trial, {}, {load}: {} ops/s", contender.label, number(rate))?;
            if rate > highest_rate {
                highest_rate = rate;
                winner = Some(**index);
            }
        }
        rivals.reverse();
    }
    winner.with_context(|| format!("no settings suit {load}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::{Client, Op};

    const GET: Load = Load { op: Op::Get, client: Client::Native { in_flight: 1 } };
    const PUT: Load = Load { op: Op::Put, ..GET };

    /// Its rates are the options of its candidate: first for gets, then for puts.
    struct Fake(Candidate);

    impl System for Fake {
        fn servers(&self) -> &[Process] {
            &[]
        }

        fn run(&mut self, load: Load, _: Duration) -> Result<Sample> {
            let ops_per_s = self.0.options[usize::from(load == PUT)].parse()?;
            Ok(Sample { ops: 1, ops_per_s, ..Sample::default() })
        }
    }

    #[test]
    fn each_load_runs_with_the_best_settings_that_suit_it() {
        let candidates = [
            Candidate { label: "slow", options: &["1", "1"], ..Candidate::DEFAULT },
            Candidate { label: "reader", options: &["9", "9"], ..Candidate::DEFAULT }
                .only_if(|load| load == GET),
            Candidate { label: "writer", options: &["2", "5"], ..Candidate::DEFAULT },
        ];
        let start = |candidate| Contender::new(String::new(), Box::new(Fake(candidate)));
        let mut tuned = Tuned::new(&candidates, &[GET, PUT], Duration::ZERO, start).unwrap();
        assert_eq!(tuned.clusters.len(), 2);
        for (load, label, rate) in [(GET, "reader", 9.0), (PUT, "writer", 5.0)] {
            tuned.prepare(load).unwrap();
            assert_eq!(
                (tuned.label(load), tuned.run(load, Duration::ZERO).unwrap().ops_per_s),
                (label, rate)
            );
        }
    }
}
