//! Decides from a survey whether a Redis fits, and how to import it.

use std::collections::BTreeMap;
use std::path::Path;

use dkvs::register::{DATABASES, Db0};
use serde::Serialize;

use super::commands::{Classes, Used};
use super::{Database, Survey, bundles};
use crate::redis::caveats;
use crate::redis::socket::TlsFiles;
use crate::redis::url::RedisUrl;
use crate::terminal::{counted, grouped, one_line};

#[derive(Serialize)]
pub(super) struct Verdict {
    /// The reasons why the Redis does not fit.
    pub(super) obstacles: Vec<String>,
    /// What the check cannot verify, and the user must.
    pub(super) caveats: Vec<String>,
    /// The `--redis-db0` that an application needs to stay in database 0: `bundle`, or `atomic` if that database is too
    /// large for a bundle. `None` if nothing seems to use it.
    pub(super) redis_db0: Option<&'static str>,
    /// The databases that become bundles, with their numbers in DKVS.
    pub(super) bundles: BTreeMap<i64, u8>,
    /// The commands that import what fits.
    pub(super) next: Vec<String>,
}

/// Commands that are useless on a single key, and so need a bundle.
const ONLY_IN_BUNDLES: [&str; 6] = ["bitop", "blmove", "brpoplpush", "copy", "rename", "renamenx"];

impl Verdict {
    pub(super) fn of(survey: &Survey, url: &RedisUrl, files: &TlsFiles) -> Self {
        let classes = survey.calls.classes();
        // A Redis without keys may still have an application, which uses the database of the URL.
        let unused = BTreeMap::from([(url.database, Database::default())]);
        let databases = if survey.databases.is_empty() { &unused } else { &survey.databases };
        let bundles = bundles::choose(databases);
        let redis_db0 = db0_mode(databases, &bundles);
        let mut verdict =
            Self { obstacles: Vec::new(), caveats: Vec::new(), redis_db0, bundles, next: Vec::new() };
        verdict.add_obstacles(survey, &classes);
        verdict.add_source_obstacles(survey);
        verdict.add_database_caveats(databases, &classes);
        verdict.add_caveats(survey);
        for (&number, database) in &survey.databases {
            let Some(target) = verdict.target(number) else { continue };
            let keys: u64 = database.types.values().map(|amount| amount.keys).sum();
            if keys == database.left_out.keys() {
                continue;
            }
            let url = quoted(&one_line(&url.example(number)));
            verdict.next.push(format!("dkvs-client import {url} --db {target}{}", options(files)));
        }
        verdict
    }

    pub(super) fn fits(&self) -> bool {
        self.obstacles.is_empty()
    }

    /// Whether the servers must be started with `--redis-db0 atomic`.
    pub(super) fn needs_atomic_db0(&self) -> bool {
        self.redis_db0 == Some(Db0::Atomic.name())
    }

    /// The number by which applications will select a database in DKVS. `None` if DKVS has no database for it.
    fn target(&self, number: i64) -> Option<i64> {
        match self.bundles.get(&number) {
            Some(&bundle) => Some(bundle.into()),
            None => (number < DATABASES.into()).then_some(number),
        }
    }

    fn add_obstacles(&mut self, survey: &Survey, classes: &Classes<'_>) {
        let keys: u64 = survey.databases.values().map(|database| database.left_out.keys()).sum();
        if keys > 0 {
            self.obstacles.push(format!("{} cannot be copied", counted(keys, "key")));
        }
        for number in survey.databases.keys() {
            if self.target(*number).is_none() {
                self.obstacles.push(format!(
                    "database {number} has keys, and DKVS has only 0 to 15, and 16 to 31 for up to 32 GiB each: import \
                     it with the --db of a free one, and change the application's setting"
                ));
            }
        }
        if self.bundles.is_empty() && !survey.databases.is_empty() {
            for used in classes.one_key.iter().filter(|used| ONLY_IN_BUNDLES.contains(&used.name)) {
                self.obstacles
                    .push(format!("{} needs a bundle, and no database fits into one", used.spelled()));
            }
        }
        if !classes.refused.is_empty() {
            self.obstacles.push(format!(
                "applications have used {}. If they no longer do, run CONFIG RESETSTAT in Redis, and check \
                 again later",
                names(&classes.refused)
            ));
        }
    }

    /// Adds the reasons why the import would fail even if all keys fit.
    fn add_source_obstacles(&mut self, survey: &Survey) {
        if survey.is_evicting {
            self.obstacles.push(
                "Redis has evicted keys during the check, which fails an import: raise its maxmemory, and stop the \
                 programs that write to it"
                    .into(),
            );
        }
        let refused = Vec::from_iter(survey.refused.iter().map(String::as_str)).join(", ");
        if !refused.is_empty() {
            self.obstacles.push(format!(
                "the import needs {refused}, which Redis refuses: see the ACL of this user, and rename-command"
            ));
        }
    }

    /// Says which database each application must select, and what a database gives up if no bundle can take it.
    fn add_database_caveats(&mut self, databases: &BTreeMap<i64, Database>, classes: &Classes<'_>) {
        if self.redis_db0 == Some(Db0::Bundle.name()) {
            self.caveats.push(
                "database 0 becomes the bundle 16: end the application's Redis URL with /16. If it cannot choose a \
                 database, start all servers with --redis-db0 bundle"
                    .into(),
            );
        }
        for (&number, database) in databases {
            match self.bundles.get(&number) {
                Some(&bundle) if number != 0 && number != i64::from(bundle) => self.caveats.push(format!(
                    "database {number} becomes the bundle {bundle}: end the application's Redis URL with /{bundle}"
                )),
                None if self.target(number).is_some() => {
                    let uses = match &classes.one_key[..] {
                        [] => String::new(),
                        commands => format!(". Check the uses of {}", names(commands)),
                    };
                    self.caveats.push(format!(
                        "no bundle has space for database {number}, with about {} MiB, so its keys become registers. \
                         There a MULTI or a script may touch only one key{uses}",
                        grouped(database.bundled_len >> 20)
                    ));
                }
                Some(_) | None => {}
            }
        }
    }

    fn add_caveats(&mut self, survey: &Survey) {
        self.caveats.extend(survey.caveats.iter().cloned());
        for (&number, database) in &survey.databases {
            self.caveats.extend(caveats::of_field_expiries(database.hashes_with_field_expiries, number));
        }
        if survey.lacks_calls {
            self.caveats.push("the commands are not checked, because Redis refuses INFO commandstats".into());
        }
        if survey.is_replica {
            self.caveats
                .push("this is a replica, so check its master for the commands of applications".into());
        }
        if survey.evicted_keys > 0 {
            self.caveats.push(format!(
                "Redis has evicted {} keys: give the keys of a cache an expiry, and name it in evict_from",
                grouped(survey.evicted_keys)
            ));
        }
    }
}

/// Chooses the mode of database 0. Quorum keys are never chosen: they refuse `SET` with `NX`, which sessions and locks
/// need, and which the statistics of Redis do not tell from a plain `SET`.
fn db0_mode(databases: &BTreeMap<i64, Database>, bundles: &BTreeMap<i64, u8>) -> Option<&'static str> {
    let mode = if bundles.contains_key(&0) { Db0::Bundle } else { Db0::Atomic };
    databases.contains_key(&0).then(|| mode.name())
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

/// Quotes a word for a shell.
fn quoted(word: &str) -> String {
    let is_plain = word.chars().all(|c| c.is_alphanumeric() || "/.:@_-".contains(c));
    if is_plain { word.into() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}
