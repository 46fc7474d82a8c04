//! The work of Redis clients on the [bank](crate::history::bank).
//!
//! The first clients are *sleepers*, which only wait for the inbox. As many others add an element to it in the end, so
//! that a wait that has lasted through the faults must still end.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::time::sleep;

use super::Worker;
use crate::history::bank::{BankKey, INBOX, Route, Step, Token, WIDTH};
use crate::history::redis::{KeyUse, Outcome, Request};
use crate::history::registers::Name;
use crate::plan::{Form, RedisPlan, Shape};
use crate::redis::requests::Order;
use crate::seed::pick;
use crate::trace::micros;

const SLEEPERS: usize = 2;

/// Part of the steps that use the bundle's journal, queue or lock instead.
const SINGLE_KEYS: f64 = 0.25;

/// Part of the other steps that use `WATCH`.
const WATCHES: f64 = 0.25;

/// Part of the other steps that take a lease, and read it until it ends.
const FOLLOWED_LEASES: f64 = 0.1;

/// Servers disagree about an expiry only during its grace. So these reads cover that time.
const PROBES: usize = 4;
const PROBE_PAUSE: Duration = Duration::from_millis(100);

/// Part of the steps that fill the bundle, and that flush it, in runs that do so.
const FILLS: f64 = 0.25;
const FLUSHES: f64 = 0.04;

/// A client that fills the bundle sends ever shorter strings, so that they also reach its reserves.
const FILL_LENS: [usize; 4] = [2_000, 1_000, 400, 200];

impl Worker {
    pub(super) async fn step_in_bundle(&mut self, bundle: &Name, index: usize) {
        let RedisPlan { fills, flushes, .. } = self.shared.plan.redis;
        if index < SLEEPERS {
            self.call(&[order(bundle, Request::Step(Step::Await), Form::Blocking)]).await;
        } else if self.shared.only_read_at.load(Ordering::Relaxed) == self.front_end {
            self.call(&[order(bundle, Request::Read, Form::Multi)]).await;
        } else if fills && self.random.random_bool(FILLS) {
            let orders = FILL_LENS.map(|len| self.fill_order(bundle, len));
            self.call(&orders).await;
        } else if flushes && self.random.random_bool(FLUSHES) {
            let form = *pick(&[Form::Plain, Form::Script, Form::Multi], &mut self.random);
            let flush = order(bundle, Request::Step(Step::Flush), form);
            let orders = [self.bank_order(bundle), flush, self.bank_order(bundle)];
            self.call(&orders).await;
        } else if !flushes && self.random.random_bool(SINGLE_KEYS) {
            self.step().await;
        } else if self.random.random_bool(WATCHES) {
            self.transfer_under_watch(bundle).await;
        } else if self.random.random_bool(FOLLOWED_LEASES) {
            self.follow_lease(bundle).await;
        } else {
            let len = self.random.random_range(1..=self.shared.plan.redis.pipeline_max);
            let orders: Vec<_> = (0..len).map(|_| self.bank_order(bundle)).collect();
            self.call(&orders).await;
        }
    }

    pub(super) async fn wake_sleeper(&mut self, bundle: &Name, index: usize) {
        if (SLEEPERS..2 * SLEEPERS).contains(&index) {
            let add = Step::Add(self.shared.recorder.new_register_write(), INBOX);
            self.connection = None;
            self.call(&[order(bundle, Request::Step(add), Form::Multi)]).await;
        }
    }

    async fn transfer_under_watch(&mut self, bundle: &Name) {
        let route = self.route(0);
        let keys = [
            BankKey::Account(route.from),
            BankKey::List(route.from),
            BankKey::Set(route.from),
            BankKey::Spare,
            BankKey::Unused,
            BankKey::Unused,
        ];
        let watch = Step::Watch(*pick(&keys, &mut self.random));
        let began_in_faults = self.shared.recorder.with(|history| history.healed.is_none());
        let outcomes = self.call(&[order(bundle, Request::Step(watch), Form::Plain)]).await;
        if !matches!(outcomes[..], [Outcome::Done(_)]) {
            // That ends the watch.
            self.connection = None;
            return;
        }
        sleep(self.shared.plan.redis.think * self.random.random_range(0..2)).await;
        if began_in_faults && self.shared.recorder.with(|history| history.healed.is_some()) {
            // The faults may have broken the connection meanwhile, which is no failure of the healed cluster.
            self.connection = None;
            return;
        }
        let transfer = Step::Transfer(self.shared.recorder.new_register_write(), route);
        self.call(&[order(bundle, Request::Step(transfer), Form::Watch)]).await;
    }

    async fn follow_lease(&mut self, bundle: &Name) {
        let token = self.shared.recorder.new_register_write();
        let ttl_ms = self.ttl_ms();
        let outcomes =
            self.call(&[order(bundle, Request::Step(Step::Lease(token, ttl_ms)), Form::Multi)]).await;
        if !matches!(outcomes[..], [Outcome::Done(_)]) {
            return;
        }
        sleep(Duration::from_millis(ttl_ms)).await;
        if self.shared.recorder.with(|history| history.healed.is_some()) {
            // The faults may have broken the connection meanwhile, which is no failure of the healed cluster.
            self.connection = None;
        }
        for _ in 0..PROBES {
            let request = *pick(&[Request::Step(Step::Probe(token)), Request::Read], &mut self.random);
            self.call(&[order(bundle, request, Form::Multi)]).await;
            sleep(PROBE_PAUSE).await;
        }
    }

    fn bank_order(&mut self, bundle: &Name) -> Order {
        let token = self.shared.recorder.new_register_write();
        let route = self.route(0);
        let mut form = *pick(&[Form::Script, Form::Multi], &mut self.random);
        let step = match self.random.random_range(0..20) {
            0..2 => Step::Transfer(token, route),
            2..4 => Step::Add(token, route.to),
            4..6 => Step::Lease(token, self.ttl_ms()),
            6..10 => {
                form = *pick(&[Form::Plain, Form::Script, Form::Blocking], &mut self.random);
                Step::MoveElement(self.route(INBOX + 1))
            }
            10..12 => Step::MoveMember(self.likely_member(route.from).unwrap_or(token), route),
            12 => Step::Rename(route),
            13..15 => Step::Swap(route),
            _ => return order(bundle, Request::Read, form),
        };
        order(bundle, Request::Step(step), form)
    }

    fn fill_order(&mut self, bundle: &Name, len: usize) -> Order {
        let fill = Step::Fill(self.shared.recorder.new_register_write(), len, self.ttl_ms());
        order(bundle, Request::Step(fill), Form::Plain)
    }

    fn ttl_ms(&mut self) -> u64 {
        self.random.random_range(1..=micros(self.shared.plan.redis.ttl_max) / 1_000)
    }

    fn route(&mut self, from_min: usize) -> Route {
        let from = self.random.random_range(from_min..WIDTH);
        Route { from, to: (from + self.random.random_range(1..WIDTH)) % WIDTH }
    }

    /// A member that the set had in the latest snapshot.
    fn likely_member(&mut self, set: usize) -> Option<Token> {
        self.shared.recorder.with(|history| {
            let snapshot = history.registers.redis.iter().rev().find_map(|call| call.snapshot())?;
            snapshot.sets[set].choose(&mut self.random).copied()
        })
    }
}

fn order(bundle: &Name, request: Request, form: Form) -> Order {
    Order { name: bundle.clone(), kind: KeyUse::Bank, request, form, shape: Shape::List, watched: None }
}
