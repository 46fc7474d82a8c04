//! Gathers the slowest commands and the busiest keys of all servers.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::item::ItemName;
use dkvs_core::numbering;
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_net::join::join_all;
use dkvs_proto::message::activity::{ActivityReport, KeyTraffic};
pub use dkvs_proto::message::activity::{KeySpace, SlowCommand};
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
use tokio::time::timeout;

use crate::driver::Driver;
use crate::routing::snapshot::Snapshot;

/// The length of each list.
const SHOWN_MAX: usize = 20;

/// The slowest commands and the busiest keys of a cluster.
#[derive(Debug, Default)]
pub struct Activity {
    /// Recent slow Redis commands with the name of their server, the slowest first.
    pub slowest: Vec<(String, SlowCommand)>,
    /// The keys with the most operations, the busiest first.
    pub busiest: Vec<BusyKey>,
    /// The servers that sent no report. All servers are listed here until all of them support the request.
    pub missing: Vec<ServerName>,
}

/// A key with many operations in the last seconds.
#[derive(Debug)]
pub struct BusyKey {
    /// The key's space. A database has the number by which users know it.
    pub space: KeySpace,
    /// The key, or a prefix of it.
    pub key: Bytes,
    /// Whether `key` is truncated, and so only a prefix.
    pub is_cut: bool,
    /// The estimated rate of its operations.
    pub per_minute: u64,
}

impl BusyKey {
    /// The rate, rounded to one decimal.
    #[must_use]
    pub fn per_second(&self) -> f64 {
        // Dividing by 6 and not by 60 gives tenths, which are then rounded.
        (self.per_minute as f64 / 6.0).round() / 10.0
    }

    /// The name of the key's space: `keys`, `items`, or the number of its database.
    #[must_use]
    pub fn space_name(&self) -> String {
        match self.space {
            KeySpace::Keys => "keys".into(),
            KeySpace::Items => "items".into(),
            KeySpace::Database(db) => db.to_string(),
        }
    }

    /// Estimates a key's rate. Owners cannot distinguish the requests of a front end from those of *native* clients,
    /// which use the client library directly. So each front-end command is assumed to cause one read and one write, and
    /// only the remaining requests count as native.
    fn of(KeyTraffic { space, key, cut_hash, commands, reads, writes }: KeyTraffic) -> Self {
        let native = reads.saturating_sub(commands).saturating_add(writes.saturating_sub(commands));
        Self { space, key, is_cut: cut_hash.is_some(), per_minute: commands.saturating_add(native) }
    }
}

/// The key under which an operation on a quorum key is counted: the key itself, or the partition key of an item.
#[must_use]
pub fn counted_key(key: &[u8]) -> (KeySpace, &[u8]) {
    match ItemName::of(key) {
        Some(item) => (KeySpace::Items, item.partition_key),
        None => (KeySpace::Keys, key),
    }
}

impl Driver {
    /// Fetches the activity of all servers concurrently, waiting up to `time_max` for each. Needs the role `admin`.
    pub async fn activity(&self, time_max: Duration) -> Activity {
        // The ring is refreshed first, because servers answer this request on any ring and would not report a newer
        // view.
        let _is_latest = timeout(time_max, self.refresh()).await;
        let snapshot = self.snapshot();
        let servers = || snapshot.ring.servers().indices();
        let reports =
            join_all(servers().map(|server| timeout(time_max, self.activity_on(&snapshot, server)))).await;
        let named =
            servers().zip(reports).map(|(server, report)| (snapshot.name(server), report.ok().flatten()));
        let mut activity = Activity::of(named.collect());
        // Servers count under stored numbers, which are the same in every view.
        for key in &mut activity.busiest {
            if let KeySpace::Database(db) = &mut key.space {
                *db = numbering::number_of_stored(*db);
            }
        }
        activity
    }

    async fn activity_on(&self, snapshot: &Snapshot, server: ServerIndex) -> Option<ActivityReport> {
        let answer = self.ask_admin(snapshot, server, AdminRequest::Activity).await;
        if let Ok(AdminAnswer::Activity(report)) = answer { Some(*report) } else { None }
    }
}

impl Activity {
    fn of(reports: Vec<(ServerName, Option<ActivityReport>)>) -> Self {
        let mut missing = Vec::new();
        let mut traffic = Vec::new();
        // Front ends are deduplicated by name, because all servers of a process report the same one.
        let mut front_ends = BTreeMap::new();
        for (server, report) in reports {
            let Some(report) = report else {
                missing.push(server);
                continue;
            };
            traffic.extend(report.busiest);
            if let Some(front_end) = report.front_end {
                let name =
                    if front_end.server.is_empty() { server.to_string() } else { front_end.server.clone() };
                front_ends.insert(name, front_end);
            }
        }
        let mut slowest = Vec::new();
        for (name, front_end) in front_ends {
            traffic.extend(front_end.busiest);
            slowest.extend(front_end.slowest.into_iter().map(|command| (name.clone(), command)));
        }
        slowest.sort_by_key(|(_, command)| Reverse(command.duration_us));
        slowest.truncate(SHOWN_MAX);
        Self { slowest, busiest: busiest(traffic), missing }
    }
}

fn busiest(traffic: Vec<KeyTraffic>) -> Vec<BusyKey> {
    let mut sums = BTreeMap::new();
    for part in traffic {
        let name = (part.space, part.key.clone(), part.cut_hash);
        let sum = sums.entry(name).or_insert(KeyTraffic { commands: 0, reads: 0, writes: 0, ..part });
        sum.commands = sum.commands.saturating_add(part.commands);
        sum.reads = sum.reads.saturating_add(part.reads);
        sum.writes = sum.writes.saturating_add(part.writes);
    }
    let mut busiest: Vec<BusyKey> = sums.into_values().map(BusyKey::of).collect();
    busiest.sort_by_key(|key| Reverse(key.per_minute));
    busiest.truncate(SHOWN_MAX);
    busiest
}

#[cfg(test)]
mod tests {
    use dkvs_core::ring::servers::parse;
    use dkvs_proto::message::activity::FrontEndActivity;

    use super::*;

    fn traffic(key: &'static str, [commands, reads, writes]: [u64; 3]) -> KeyTraffic {
        KeyTraffic { space: KeySpace::Keys, key: key.into(), cut_hash: None, commands, reads, writes }
    }

    #[test]
    fn an_operation_counts_once_although_several_reports_have_it() {
        let commands = vec![traffic("cached", [900, 0, 0]), traffic("rewritten", [60, 0, 0])];
        let shared = FrontEndActivity { server: "a:1".into(), slowest: Vec::new(), busiest: commands };
        let requests = vec![
            traffic("cached", [0, 1, 0]),
            traffic("rewritten", [0, 30, 30]),
            traffic("native", [0, 30, 30]),
        ];
        let report = ActivityReport { busiest: requests, front_end: Some(shared) };
        let servers = parse("a 1 1\na 2 1\n", "servers.txt").unwrap();
        let activity =
            Activity::of(servers.iter().map(|entry| (entry.name.clone(), Some(report.clone()))).collect());
        let rates = Vec::from_iter(activity.busiest.into_iter().map(|busy| (busy.key, busy.per_minute)));
        assert_eq!(rates, [("cached".into(), 900), ("native".into(), 120), ("rewritten".into(), 60)]);
    }
}
