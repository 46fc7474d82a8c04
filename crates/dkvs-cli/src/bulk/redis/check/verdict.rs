//! Decides from a survey whether a Redis fits, and how to import it.

use std::path::Path;

use dkvs::register::DATABASES;
use serde::Serialize;

use super::commands::{Classes, Used};
use super::{Database, Survey};
use crate::args::bulk::TlsFiles;
use crate::args::redis_url::RedisUrl;
use crate::printable::{counted, one_line};
use crate::progress::grouped;

#[derive(Serialize)]
pub(super) struct Verdict {
    /// Why it does not fit.
    pub(super) obstacles: Vec<String>,
    /// What the check cannot see, so that the user must.
    pub(super) caveats: Vec<String>,
    /// The mode that database 0 needs: `quorum` or `atomic`. `None` if nothing seems to use that database.
    pub(super) redis_db0: Option<&'static str>,
    /// The commands that import what fits.
    pub(super) next: Vec<String>,
}

const QUORUM: &str = "quorum";

pub(super) const ATOMIC: &str = "atomic";

impl Verdict {
    pub(super) fn of(survey: &Survey, url: &RedisUrl, files: &TlsFiles) -> Self {
        let classes = survey.calls.classes();
        let redis_db0 = db0_mode(survey, &classes, url);
        let mut verdict = Self { obstacles: Vec::new(), caveats: Vec::new(), redis_db0, next: Vec::new() };
        verdict.add_obstacles(survey, &classes);
        verdict.add_caveats(survey, &classes);
        for (&number, database) in survey.databases.iter().filter(|(number, _)| exists(**number)) {
            let keys: u64 = database.types.values().map(|amount| amount.keys).sum();
            if keys == database.left_out.keys() && !verdict.is_quorum(number) {
                continue;
            }
            let db = if verdict.is_quorum(number) { String::new() } else { format!(" --db {number}") };
            let url = quoted(&one_line(&url.example(number)));
            verdict.next.push(format!("dkvs-client import {url}{db}{}", options(files)));
        }
        verdict
    }

    pub(super) fn fits(&self) -> bool {
        self.obstacles.is_empty()
    }

    /// Whether a database is to become quorum keys. Then all its keys fit.
    pub(super) fn is_quorum(&self, number: i64) -> bool {
        number == 0 && self.redis_db0 == Some(QUORUM)
    }

    fn add_obstacles(&mut self, survey: &Survey, classes: &Classes<'_>) {
        let atomic = survey.databases.iter().filter(|(number, _)| !self.is_quorum(**number));
        let keys: u64 = atomic.map(|(_, database)| database.left_out.keys()).sum();
        if keys > 0 {
            self.obstacles.push(format!("{} cannot be copied", counted(keys, "key")));
        }
        for number in survey.databases.keys().filter(|number| !exists(**number)) {
            self.obstacles.push(format!(
                "database {number} has keys, and DKVS has only 0 to {}: import it with the --db of a free one, \
                 and change the application's setting",
                DATABASES - 1
            ));
        }
        if !classes.refused.is_empty() {
            self.obstacles.push(format!(
                "applications have used {}. If they no longer do, run CONFIG RESETSTAT in Redis, and check \
                 again later",
                names(&classes.refused)
            ));
        }
    }

    fn add_caveats(&mut self, survey: &Survey, classes: &Classes<'_>) {
        let mut add = |applies: bool, caveat: String| {
            if applies {
                self.caveats.push(caveat);
            }
        };
        add(
            !classes.one_key.is_empty(),
            format!(
                "each use of {} must stay on one key. On several keys MULTI is not atomic, and the others are refused",
                names(&classes.one_key)
            ),
        );
        add(
            self.redis_db0 == Some(QUORUM),
            "SET with NX, XX, GET or KEEPTTL, as in locks, needs --redis-db0 atomic and an import with --db 0".into(),
        );
        add(
            survey.lacks_calls,
            "the commands are not checked, because Redis refuses INFO commandstats".into(),
        );
        add(
            survey.is_replica,
            "this is a replica, so check its master for the commands of applications".into(),
        );
        add(
            survey.evicted_keys > 0,
            format!(
                "Redis has evicted {} keys: give the keys of a cache an expiry, and name it in evict_from",
                grouped(survey.evicted_keys)
            ),
        );
    }
}

/// Quorum keys are the default and faster, so they are chosen if they are known to do, or if only they hold all keys.
fn db0_mode(survey: &Survey, classes: &Classes<'_>, url: &RedisUrl) -> Option<&'static str> {
    let empty = Database::default();
    // A Redis without keys still needs a mode, which then follows from its commands alone.
    let db0 =
        if survey.databases.is_empty() && url.database == 0 { &empty } else { survey.databases.get(&0)? };
    let needs_registers = db0.needs_registers || !classes.atomic.is_empty() || !classes.one_key.is_empty();
    let may_need_registers = survey.lacks_calls && db0.left_out.keys() == 0;
    Some(if needs_registers || may_need_registers { ATOMIC } else { QUORUM })
}

fn exists(database: i64) -> bool {
    database < DATABASES.into()
}

fn names(commands: &[Used<'_>]) -> String {
    commands.iter().map(Used::spelled).collect::<Vec<_>>().join(", ")
}

fn options(TlsFiles { cacert, cert, cert_key }: &TlsFiles) -> String {
    let option = |(name, path): (&str, Option<&Path>)| {
        Some(format!(" --{name} {}", quoted(&one_line(&path?.to_string_lossy()))))
    };
    let files = [("cacert", cacert.as_deref()), ("cert", cert.as_deref()), ("key", cert_key.as_deref())];
    files.into_iter().filter_map(option).collect()
}

/// Makes one word for a shell.
fn quoted(word: &str) -> String {
    let is_plain = word.chars().all(|c| c.is_alphanumeric() || "/.:@_-".contains(c));
    if is_plain { word.into() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}
