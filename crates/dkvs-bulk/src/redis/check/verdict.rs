//! Decides from a survey whether a Redis fits, and how to import it.

use std::path::Path;

use dkvs::register::BUNDLE_LEN_MAX;
use dkvs_core::numbering::REDIS_DATABASES;
use serde::Serialize;

use super::Survey;
use super::commands::{Classes, Used};
use crate::redis::socket::TlsFiles;
use crate::redis::url::RedisUrl;
use crate::terminal::{counted, grouped, one_line};

#[derive(Serialize)]
pub(super) struct Verdict {
    /// The reasons why the Redis does not fit.
    pub(super) obstacles: Vec<String>,
    /// What the check cannot verify, and the user must.
    pub(super) caveats: Vec<String>,
    /// The command that imports the keys, if there are any.
    pub(super) next: Vec<String>,
}

impl Verdict {
    pub(super) fn of(survey: &Survey, url: &RedisUrl, files: &TlsFiles) -> Self {
        let caveats = survey.caveats.iter().cloned().collect();
        let mut verdict = Self { obstacles: Vec::new(), caveats, next: Vec::new() };
        verdict.add_obstacles(survey, &survey.calls.classes());
        if survey.lacks_calls {
            verdict
                .caveats
                .push("the commands are not checked, because Redis refuses INFO commandstats".into());
        }
        if !survey.databases.is_empty() {
            verdict.next.push(format!(
                "dkvs-client import --follow {}{}",
                quoted(&one_line(&url.example())),
                options(files)
            ));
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
            if number >= REDIS_DATABASES.end.into() {
                self.obstacles.push(format!(
                    "database {number} has keys, and DKVS has only 0 to 31: import it with the --db of a free one, and \
                     change the application's setting"
                ));
            }
            if database.bundled_len > BUNDLE_LEN_MAX {
                self.obstacles.push(format!(
                    "database {number} would take about {} MiB, and a database holds {}: see 'Outgrow a database' in \
                     the manual",
                    grouped(database.bundled_len >> 20),
                    grouped(BUNDLE_LEN_MAX >> 20)
                ));
            }
        }
        self.obstacles.extend(survey.obstacles.iter().cloned());
        if !classes.refused.is_empty() {
            self.obstacles.push(format!(
                "applications have used {}. If they no longer do, run CONFIG RESETSTAT in Redis, and check \
                 again later",
                names(&classes.refused)
            ));
        }
        let refused = Vec::from_iter(survey.refused.iter().map(String::as_str)).join(", ");
        if !refused.is_empty() {
            self.obstacles.push(format!(
                "the import needs {refused}, which Redis refuses: see the ACL of this user, and rename-command"
            ));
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
