//! Counts the keys in clients' requests, and reports the busiest ones together with the Redis front end's activity.
//!
//! An operation reaches several servers, but is counted at only one: a read where its value is fetched, and a write
//! where its client sent it. The keys inside a bundle are visible only to the front end, which counts them.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use dkvs_core::item::ItemName;
use dkvs_core::register::DATABASES;
use dkvs_metrics::busy_keys::{BusyKeys, KeyUse, Sampler};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::activity::{ActivityReport, KeySpace};
use dkvs_proto::message::admin::AdminAnswer;
use dkvs_proto::message::client::ClientRequest;
use dkvs_proto::message::front_end::{FrontEndAnswer, FrontEndAsk};
use dkvs_proto::message::register::{Action, Order};
use tokio::time::timeout;

use crate::config::ServerConfig;

/// How long a report waits for the front end.
const FRONT_END_TIME_MAX: Duration = Duration::from_secs(5);

pub(crate) struct Activity {
    keys: Arc<BusyKeys>,
    sampler: RefCell<Sampler>,
}

impl Activity {
    pub(crate) fn new(keys: Arc<BusyKeys>) -> Self {
        Self { keys, sampler: RefCell::new(Sampler::new(0)) }
    }

    pub(crate) fn count(&self, request: &ClientRequest) {
        match request {
            ClientRequest::Put(put, _) if !put.forwarded => {
                self.count_quorum_key(&put.key, KeyUse::Write);
            }
            ClientRequest::Edit(edit) => self.count_quorum_key(&edit.key, KeyUse::Write),
            ClientRequest::Get(get, _) => {
                self.count_quorum_key(&get.key, KeyUse::Read);
            }
            ClientRequest::Read(read) if read.with_values => self.count_quorum_key(&read.key, KeyUse::Read),
            ClientRequest::ReadMany(read) if read.with_values => {
                read.keys.iter().for_each(|key| self.count_quorum_key(key, KeyUse::Read));
            }
            ClientRequest::ReadRange(range) if range.with_values => {
                self.count_key(KeySpace::Items, &range.partition_key, KeyUse::Read);
            }
            ClientRequest::ReadRegisters(read) if !read.command.is_empty() => {
                read.names.iter().for_each(|name| self.count_register(name, KeyUse::Read));
            }
            ClientRequest::Propose(propose) => {
                propose.orders.iter().for_each(|order| self.count_order(order));
            }
            // Another server counts these: a forwarded put where it arrived first, and a read of digests where the
            // value is read.
            ClientRequest::Put(..)
            | ClientRequest::Read(_)
            | ClientRequest::ReadMany(_)
            | ClientRequest::ReadRange(_)
            | ClientRequest::ReadRegisters(_) => {}
            // These requests concern no single key, or are only part of an operation.
            ClientRequest::List(..)
            | ClientRequest::ReadRun(_)
            | ClientRequest::WriteRun(_)
            | ClientRequest::FrontEnd(_)
            | ClientRequest::Watch(_)
            | ClientRequest::CheckContext { .. }
            | ClientRequest::ReadPages(_)
            | ClientRequest::WritePages(..)
            | ClientRequest::LargestCollections
            | ClientRequest::OutcomesSoFar(_)
            | ClientRequest::Barrier(_) => {}
        }
    }

    pub(crate) async fn answer(&self, config: &ServerConfig) -> AdminAnswer {
        let mut report = ActivityReport { busiest: self.keys.report(), front_end: None };
        if let Some(front_end) = &config.front_end {
            let Ok(Some(answer)) = timeout(FRONT_END_TIME_MAX, front_end(FrontEndAsk::Activity)).await else {
                return AdminAnswer::Refused(Refusal::Overloaded);
            };
            if let FrontEndAnswer::Activity(activity) = answer {
                report.front_end = Some(*activity);
            }
        }
        AdminAnswer::Activity(Box::new(report))
    }

    fn count_order(&self, Order { name, action }: &Order) {
        if action.is_first_copy() {
            self.count_register(name, KeyUse::Write);
        } else if matches!(action, Action::Read(_)) {
            self.count_register(name, KeyUse::Read);
        }
    }

    fn count_register(&self, name: &[u8], key_use: KeyUse) {
        if let Some((&db, key)) = name.split_first()
            && db < DATABASES
        {
            self.count_key(KeySpace::Database(db), key, key_use);
        }
    }

    fn count_quorum_key(&self, key: &[u8], key_use: KeyUse) {
        match ItemName::of(key) {
            Some(item) => self.count_key(KeySpace::Items, item.partition_key, key_use),
            None => self.count_key(KeySpace::Keys, key, key_use),
        }
    }

    fn count_key(&self, space: KeySpace, key: &[u8], key_use: KeyUse) {
        self.keys.count(&mut self.sampler.borrow_mut(), space, key, key_use);
    }
}
