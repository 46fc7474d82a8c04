//! Shows a survey and its verdict, for people or as JSON.

use std::collections::BTreeMap;

use serde::Serialize;

use super::commands::{Classes, Used};
use super::verdict::Verdict;
use super::{Amount, Check};
use crate::redis::left_out::LeftOut;
use crate::terminal::{counted, grouped, stacked};

/// Lists of commands are wrapped at this column.
const WIDTH: usize = 100;

#[derive(Serialize)]
pub struct CheckJson<'a> {
    masters: Option<usize>,
    databases: Vec<DatabaseJson<'a>>,
    commands: Option<Classes<'a>>,
    #[serde(flatten)]
    verdict: &'a Verdict,
}

#[derive(Serialize)]
struct DatabaseJson<'a> {
    db: i64,
    types: &'a BTreeMap<String, Amount>,
    left_out: &'a LeftOut,
}

impl Check {
    pub fn fits(&self) -> bool {
        self.verdict.fits()
    }

    pub fn text(&self) -> String {
        let CheckJson { masters, databases, commands, verdict } = self.json();
        let cluster =
            masters.map(|masters| format!("A Redis Cluster with {}.", counted(masters as u64, "master")));
        let paragraphs = [
            Vec::from_iter(cluster),
            keys(&databases),
            misfits(&databases),
            commands.as_ref().map(command_lines).unwrap_or_default(),
            conclusion(verdict),
            what_to_do_next(verdict),
        ];
        let paragraphs = paragraphs.iter().filter(|lines| !lines.is_empty()).map(|lines| lines.join("\n"));
        Vec::from_iter(paragraphs).join("\n\n")
    }

    pub fn json(&self) -> CheckJson<'_> {
        let Self { survey, verdict } = self;
        let databases = survey.databases.iter().map(|(&db, database)| DatabaseJson {
            db,
            types: &database.types,
            left_out: &database.left_out,
        });
        let commands = (!survey.lacks_calls).then(|| survey.calls.classes());
        CheckJson { masters: survey.masters, databases: databases.collect(), commands, verdict }
    }
}

fn keys(databases: &[DatabaseJson<'_>]) -> Vec<String> {
    if databases.is_empty() {
        return vec!["There are no keys.".into()];
    }
    let mut rows = vec![["DB", "TYPE", "KEYS", "BYTES"].map(String::from).to_vec()];
    for DatabaseJson { db, types, .. } in databases {
        for (name, Amount { keys, bytes }) in *types {
            rows.push(vec![db.to_string(), name.clone(), grouped(*keys), grouped(*bytes)]);
        }
    }
    stacked(&rows, &[0, 2, 3])
}

fn misfits(databases: &[DatabaseJson<'_>]) -> Vec<String> {
    let lines = databases.iter().flat_map(|DatabaseJson { db, left_out, .. }| {
        left_out.lines().map(move |line| format!("  in database {db}, {line}"))
    });
    titled("Keys that cannot be copied:", lines)
}

fn command_lines(Classes { work, refused }: &Classes<'_>) -> Vec<String> {
    let mut by_reason = BTreeMap::<_, Vec<_>>::new();
    for used in refused {
        by_reason.entry(used.reason.unwrap_or_default()).or_default().push(used);
    }
    let classes = [("work".to_owned(), work.iter().collect())].into_iter();
    let refused = by_reason.into_iter().map(|(reason, class)| (format!("do not work ({reason})"), class));
    let lines =
        classes.chain(refused).flat_map(|(title, class)| titled(&format!("  {title}:"), wrapped(&class)));
    titled("Commands since Redis started, with their calls:", lines)
}

fn wrapped(commands: &[&Used<'_>]) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for used in commands {
        let item = format!("{} ({})", used.spelled(), grouped(used.calls));
        match lines.last_mut() {
            Some(line) if line.len() + 2 + item.len() <= WIDTH => *line += &format!("  {item}"),
            _ => lines.push(format!("    {item}")),
        }
    }
    lines
}

fn conclusion(verdict: &Verdict) -> Vec<String> {
    let items = |items: &[String]| items.iter().map(|item| format!("  - {item}")).collect::<Vec<_>>();
    let (mut lines, title) = if verdict.fits() {
        (Vec::new(), "This Redis fits, as far as its keys and statistics tell. But mind:")
    } else {
        (titled("This Redis does not fit:", items(&verdict.obstacles)), "Mind also:")
    };
    lines.extend(titled(title, items(&verdict.caveats)));
    if lines.is_empty() { vec!["This Redis fits.".into()] } else { lines }
}

fn what_to_do_next(verdict: &Verdict) -> Vec<String> {
    let title = match (verdict.fits(), verdict.next.is_empty()) {
        (true, true) => return vec!["Next, start the DKVS servers. There is nothing to import.".into()],
        (true, false) => "Next, start the DKVS servers, and run:",
        (false, _) => "Remove the obstacles, start the DKVS servers, and run:",
    };
    titled(title, verdict.next.iter().map(|command| format!("  {command}")))
}

/// The lines under a title, or nothing if there are none.
fn titled(title: &str, lines: impl IntoIterator<Item = String>) -> Vec<String> {
    let lines: Vec<_> = [title.to_owned()].into_iter().chain(lines).collect();
    if lines.len() > 1 { lines } else { Vec::new() }
}
