//! The work of Redis clients on a [stream](crate::history::stream).
//!
//! One client tails the stream, and one consumer, the *sleeper*, only waits for new entries. Some clients produce, and
//! the others consume. Each producer adds an entry in the end, so that a wait that has lasted through the faults must
//! still end.

use std::ops::Range;

use rand::RngExt;

use super::Worker;
use crate::history::redis::{Call, KeyUse, Outcome, Request};
use crate::history::registers::Name;
use crate::history::stream::{Consumer, EntryId, GROUPS, GroupStep, StreamEntry, StreamStep};
use crate::plan::{Form, Shape};
use crate::redis::requests::Order;
use crate::seed::pick;

const TAILER: usize = 0;
const SLEEPER: usize = 1;
const PRODUCERS: Range<usize> = 2..6;

/// Part of the producers' requests that are snapshots.
const SNAPSHOTS: f64 = 0.2;

/// Part of the received entries that a consumer acknowledges. It leaves the others to be claimed.
const ACKS: f64 = 0.7;

impl Worker {
    pub(super) async fn step_in_stream(&mut self, stream: &Name, index: usize) {
        let consumer = Consumer { group: index % GROUPS, number: index };
        if matches!(index, TAILER | SLEEPER) {
            // The first read mostly finds a backlog, so that only the second one blocks.
            if self.await_entries(stream, consumer).await && !self.shared.is_stopping() {
                self.await_entries(stream, consumer).await;
            }
        } else if PRODUCERS.contains(&index) {
            let len = self.random.random_range(1..=self.shared.plan.redis.pipeline_max);
            let orders: Vec<_> = (0..len).map(|_| self.producer_order(stream)).collect();
            self.call(&orders).await;
        } else {
            self.consume(stream, consumer).await;
        }
    }

    pub(super) async fn wake_readers(&mut self, stream: &Name, index: usize) {
        if PRODUCERS.contains(&index) {
            self.connection = None;
            self.call(&[order(stream, self.addition(), Form::Plain)]).await;
        }
    }

    /// Returns whether entries have come.
    async fn await_entries(&mut self, stream: &Name, reader: Consumer) -> bool {
        let step = if reader.number == TAILER {
            StreamStep::Tail(
                self.last_id(|call| matches!(call.request, Request::Stream(StreamStep::Tail(_)))),
            )
        } else {
            StreamStep::InGroup(reader, GroupStep::Await)
        };
        !self.receive(stream, step, Form::Blocking).await.is_empty()
    }

    fn producer_order(&mut self, stream: &Name) -> Order {
        let request = if self.random.random_bool(SNAPSHOTS) { Request::Read } else { self.addition() };
        order(stream, request, self.form())
    }

    fn addition(&self) -> Request {
        Request::Stream(StreamStep::Add(self.shared.recorder.new_register_write()))
    }

    async fn consume(&mut self, stream: &Name, consumer: Consumer) {
        let is_in_group =
            |call: &Call| call.group_step().is_some_and(|(other, _)| other.group == consumer.group);
        let (step, form) = match self.random.random_range(0..10) {
            0..3 => (GroupStep::Deliver, self.form()),
            3..6 => (GroupStep::Deliver, Form::Blocking),
            6 => (GroupStep::DeliverAgain, self.form()),
            // This claim often races with the entry's `XACK`.
            7 => (GroupStep::Claim(self.last_id(is_in_group)), self.form()),
            _ => (GroupStep::AutoClaim, self.form()),
        };
        let mut acks = Vec::new();
        for entry in self.receive(stream, StreamStep::InGroup(consumer, step), form).await {
            if self.random.random_bool(ACKS) {
                let ack = StreamStep::InGroup(consumer, GroupStep::Ack(entry.id));
                acks.push(order(stream, Request::Stream(ack), self.form()));
            }
        }
        if !acks.is_empty() {
            self.call(&acks).await;
        }
    }

    /// Returns the entries that a step brings. A consumer that misses its group creates it.
    async fn receive(&mut self, stream: &Name, step: StreamStep, form: Form) -> Vec<StreamEntry> {
        let outcome = self.call(&[order(stream, Request::Stream(step), form)]).await.pop();
        if let (Some(Outcome::Aborted), StreamStep::InGroup(consumer, _)) = (&outcome, step) {
            let create = StreamStep::InGroup(consumer, GroupStep::Create);
            self.call(&[order(stream, Request::Stream(create), Form::Plain)]).await;
        }
        if let Some(Outcome::Done(answer)) = outcome { answer.entries } else { Vec::new() }
    }

    /// The id of the last entry that such a call has got, or else `0-0`.
    fn last_id(&self, is_wanted: impl Fn(&Call) -> bool) -> EntryId {
        self.shared.recorder.with(|history| {
            let mut calls = history.registers.redis.iter().rev().filter(|call| is_wanted(call));
            calls.find_map(|call| call.ids().max()).unwrap_or_default()
        })
    }

    fn form(&mut self) -> Form {
        *pick(&self.shared.plan.redis.forms, &mut self.random)
    }
}

fn order(stream: &Name, request: Request, form: Form) -> Order {
    Order { name: stream.clone(), kind: KeyUse::Stream, request, form, shape: Shape::List, watched: None }
}
