//! The work of clients on registers. All workers act at about the same moments, so that they contend.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::client::{self, Order};
use crate::checkers::registers::{Condition, Outcome, Request};
use crate::client::{Machine, Recorded};
use crate::history::registers::Name;
use crate::plan::Work;
use crate::seed::{self, pick};
use crate::shared::Shared;
use crate::trace::{micros, now};

/// The beat once the faults have ended.
const CALM_BEAT: Duration = Duration::from_millis(1_500);

/// A worker looks this often whether it must finish.
const LOOK_PAUSE: Duration = Duration::from_millis(250);

/// Part of the steps on cold registers, and the part of those that delete.
const COLD: f64 = 0.2;
const COLD_DELETES: f64 = 0.4;

/// A flood has this many changes. A register lists 64.
const FLOOD: usize = 70;

struct Worker {
    shared: Arc<Shared>,
    random: StdRng,
    /// The last version of a value that the worker has seen in each register.
    versions: BTreeMap<Name, u64>,
}

/// Runs one worker until clients must finish.
pub(crate) async fn work(shared: Arc<Shared>, machine: Arc<Machine>, index: usize) -> turmoil::Result {
    let random = seed::random(shared.plan.seed, "register worker", index as u64);
    let mut worker = Worker { shared: shared.clone(), random, versions: BTreeMap::new() };
    while worker.next_beat().await {
        if shared.is_healed() || shared.steps.load(Ordering::Relaxed) < shared.plan.steps {
            shared.steps.fetch_add(usize::from(shared.plan.registers.is_alone), Ordering::Relaxed);
            worker.step(&*machine.client().await?).await;
        }
    }
    shared.finished.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

/// Reads a register.
pub(crate) async fn get(client: &Recorded, name: &Name) {
    client::call(client, &Order::new(name, Request::Get, client.shared().plan.timeout)).await;
}

/// Gives a register a value that it has never had.
pub(crate) async fn set(client: &Recorded, name: &Name) {
    let value = client::new_value(client.shared(), false);
    let request = Request::Set { value, when: Condition::Always, expires_from: None };
    client::call(client, &Order::new(name, request, client.shared().plan.timeout)).await;
}

impl Worker {
    /// Waits for the next beat, and for up to a round trip more. Returns `false` if the worker must finish.
    async fn next_beat(&mut self) -> bool {
        let plan = &self.shared.plan;
        let beat = micros(if self.shared.is_healed() { CALM_BEAT } else { plan.registers.beat }).max(1);
        let due = now() - now() % beat + beat + self.random.random_range(0..=micros(plan.latency.1));
        while now() < due && !self.shared.is_stopping() {
            sleep(Duration::from_micros(due - now()).min(LOOK_PAUSE)).await;
        }
        !self.shared.is_stopping()
    }

    async fn step(&mut self, client: &Recorded) {
        let shared = self.shared.clone();
        let plan = &shared.plan.registers;
        let cold = pick(&plan.cold, &mut self.random);
        if self.random.random_bool(COLD) && !shared.register_rests(cold) {
            return self.visit(client, cold).await;
        }
        let name = pick(&plan.hot, &mut self.random);
        let is_chaos = !shared.is_healed();
        if is_chaos && self.random.random_bool(plan.floods) {
            self.flood(client, name).await;
        } else if is_chaos && self.random.random_bool(plan.bursts) {
            let orders: Vec<_> = (0..self.random.random_range(2..=6)).map(|_| self.any(name)).collect();
            join_all(orders.iter().map(|order| client::call(client, order))).await;
        } else {
            let order = self.any(name);
            self.carry_out(client, order).await;
        }
    }

    /// Uses a cold register. After a deletion it rests, often for so long that its tombstone is collected.
    async fn visit(&mut self, client: &Recorded, name: &Name) {
        if !self.random.random_bool(COLD_DELETES) {
            let order = self.any(name);
            return self.carry_out(client, order).await;
        }
        let plan = &self.shared.plan;
        let round = plan.timeout + plan.reap_interval.unwrap_or_default();
        self.shared.let_register_rest(name, round.mul_f64(self.random.random_range(1.0..4.0)));
        let order = self.order(name, Work::Delete);
        self.carry_out(client, order).await;
    }

    /// Pushes an increment off the register's list with changes that nobody acknowledges, and then repeats it.
    async fn flood(&mut self, client: &Recorded, name: &Name) {
        let add = || Order::new(name, Request::Add(1), self.shared.plan.timeout).repeatable(client);
        let first = add();
        client::call(client, &first).await;
        let others: Vec<_> = (0..FLOOD).map(|_| add()).collect();
        join_all(others.iter().map(|order| client::call(client, order))).await;
        client::call(client, &first).await;
    }

    /// Makes a call, and now and then repeats it under its id.
    async fn carry_out(&mut self, client: &Recorded, order: Order) {
        let may_repeat = order.request != Request::Get && !order.is_update;
        let repeats = may_repeat && self.random.random_bool(self.shared.plan.registers.repeated);
        let order = if repeats { order.repeatable(client) } else { order };
        let outcome = client::call(client, &order).await;
        let is_delete = matches!(order.request, Request::Delete(_));
        match outcome {
            Outcome::Changed(_) if is_delete => {}
            Outcome::Found(_, version)
            | Outcome::Changed(version)
            | Outcome::Added(_, version)
            | Outcome::Conflict(version) => _ = self.versions.insert(order.name.clone(), version),
            Outcome::Absent | Outcome::NothingDone | Outcome::Unknown => {}
        }
        if repeats && matches!(outcome, Outcome::Changed(_) | Outcome::Added(..) | Outcome::Unknown) {
            let longest = self.shared.plan.timeout.mul_f64(*pick(&[0.0, 0.1, 2.0], &mut self.random));
            sleep(longest.mul_f64(self.random.random_range(0.0..1.0))).await;
            client::call(client, &order).await;
        }
    }

    fn any(&mut self, name: &Name) -> Order {
        let work = *pick(&self.shared.plan.registers.mix, &mut self.random);
        self.order(name, work)
    }

    fn order(&mut self, name: &Name, work: Work) -> Order {
        let (plan, random) = (&self.shared.plan, &mut self.random);
        let is_long = random.random_bool(plan.mix.large / 3.0);
        let set =
            |when| Request::Set { value: client::new_value(&self.shared, is_long), when, expires_from: None };
        let version = self.versions.get(name).copied().map(Condition::Version);
        let request = match (work, version) {
            (Work::Get, _) | (Work::IfVersion, None) => Request::Get,
            (Work::IfVersion, Some(when)) if random.random_bool(0.2) => Request::Delete(when),
            (Work::IfVersion, Some(when)) => set(when),
            (Work::Update, _) if random.random_bool(0.2) => Request::Delete(Condition::Always),
            (Work::Set | Work::Update, _) => set(Condition::Always),
            (Work::SetIfAbsent, _) => set(Condition::Absent),
            (Work::Add, _) => Request::Add(*pick(&[1, 1, 1_000], random)),
            (Work::Delete, _) => Request::Delete(Condition::Always),
        };
        let is_update = work == Work::Update;
        let may_expire = matches!(request, Request::Set { .. }) && !is_update;
        let ttl = (may_expire && random.random_bool(plan.registers.expiring))
            .then(|| Duration::from_millis(random.random_range(1..=1 + micros(plan.registers.beat) / 300)));
        Order { is_update, ttl, ..Order::new(name, request, plan.timeout) }
    }
}
