//! Decides from a survey whether a Redis fits, and how to import it.

use std::path::Path;

use dkvs::Numbering;
use dkvs::register::BUNDLE_LEN_MAX;
use dkvs_core::keyspace::Keyspace;
use dkvs_core::numbering::{LOW_NUMBERS, REDIS_DATABASES};
use serde::Serialize;

use super::commands::{Classes, Used};
use super::{Database, Survey};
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
    /// The commands that import what fits.
    pub(super) next: Vec<String>,
}

/// The largest database that should be a bundle. A larger one would have too little space to grow.
const BUNDLED_LEN_MAX: u64 = BUNDLE_LEN_MAX / 4 * 3;

/// Commands that are useless on a single key, and so need a bundle.
const ONLY_IN_BUNDLES: [&str; 6] = ["bitop", "blmove", "brpoplpush", "copy", "rename", "renamenx"];

impl Verdict {
    pub(super) fn of(survey: &Survey, url: &RedisUrl, files: &TlsFiles) -> Self {
        let classes = survey.calls.classes();
        let mut verdict = Self { obstacles: Vec::new(), caveats: Vec::new(), next: Vec::new() };
        verdict.add_obstacles(survey, &classes);
        verdict.add_source_obstacles(survey);
        verdict.add_size_caveats(survey, &classes);
        verdict.add_caveats(survey);
        for (&number, database) in &survey.databases {
            let Some(target) = database.target(number) else { continue };
            let keys: u64 = database.types.values().map(|amount| amount.keys).sum();
            if keys == database.left_out.keys() {
                continue;
            }
            let url = quoted(&one_line(&url.example(number)));
            let db = if number == i64::from(target) { String::new() } else { format!(" --db {target}") };
            verdict.next.push(format!("dkvs-client import {url}{db}{}", options(files)));
        }
        verdict
    }

    pub(super) fn fits(&self) -> bool {
        self.obstacles.is_empty()
    }

    fn add_obstacles(&mut self, survey: &Survey, classes: &Classes<'_>) {
        let keys: u64 = survey.databases.values().map(|database| database.left_out.keys()).sum();
        if keys > 0 {
            self.obstacles.push(format!("{} cannot be copied", counted(keys, "key")));
        }
        for (&number, database) in &survey.databases {
            if database.target(number).is_none() {
                self.obstacles.push(format!(
                    "database {number} has keys, and DKVS has only 0 to 31 for up to 24 GiB each, and 101 to 116 for \
                     more: import it with the --db of a free one, and change the application's setting"
                ));
            }
        }
        if !survey.databases.is_empty() && !survey.databases.values().any(Database::fits_bundle) {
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

    /// Says what an application gives up if its database is too large for a bundle.
    fn add_size_caveats(&mut self, survey: &Survey, classes: &Classes<'_>) {
        for (&number, database) in survey.databases.iter().filter(|(_, database)| !database.fits_bundle()) {
            let Some(target) = database.target(number) else { continue };
            let uses = match &classes.one_key[..] {
                [] => String::new(),
                commands => format!(". Check the uses of {}", names(commands)),
            };
            self.caveats.push(format!(
                "database {number} has about {} MiB, which is too much for a bundle. So its keys become registers, and \
                 the application must select database {target}. There a MULTI or a script may touch only one key{uses}",
                grouped(database.bundled_len >> 20)
            ));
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

impl Database {
    fn fits_bundle(&self) -> bool {
        self.bundled_len <= BUNDLED_LEN_MAX
    }

    /// The number by which applications will select the database in DKVS. `None` if the user must choose one.
    fn target(&self, number: i64) -> Option<u8> {
        let number = u8::try_from(number).ok()?;
        if self.fits_bundle() {
            REDIS_DATABASES.contains(&number).then_some(number)
        } else if LOW_NUMBERS.contains(&number) {
            Numbering::Bundles.number(Keyspace::Registers(number))
        } else {
            None
        }
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_keeps_its_number_unless_it_is_too_large_for_a_bundle() {
        let targets = |bundled_len| {
            [0, 3, 20, 32].map(|number| Database { bundled_len, ..Database::default() }.target(number))
        };
        assert_eq!(targets(BUNDLED_LEN_MAX), [Some(0), Some(3), Some(20), None]);
        assert_eq!(targets(BUNDLED_LEN_MAX + 1), [Some(116), Some(103), None, None]);
    }
}
