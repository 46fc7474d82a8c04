//! Counts what a restore will do or has done, and keeps a few names as examples.

use std::time::Duration;

use dkvs_core::item::ItemName;
use dkvs_core::numbering;
use serde_json::json;

use super::compare::Effect;
use super::selection::Matches;
use crate::error::{Error, REFUSED_SHOWN, is_refusal};
use crate::format::{Name, name_json};
use crate::terminal::{Progress, counted, escaped, grouped, wrapped};

/// Each kind of change shows at most this many names as examples.
const NAMES_MAX: usize = 3;

/// A key is cut to this many characters, its escapes included.
const NAME_LEN_MAX: usize = 40;

#[derive(Clone, Default)]
pub struct Tally {
    added: Group,
    replaced: Group,
    deleted: Group,
    same: u64,
    /// The number of keys that need no change because they have expired or were deleted meanwhile.
    pub(super) gone: u64,
    /// The number of keys that keep a value which another client wrote during the restore.
    kept: u64,
    refused: u64,
    pub(super) matches: Matches,
}

/// The keys with one kind of change.
#[derive(Clone, Default)]
struct Group {
    /// The number of keys, including registers.
    keys: u64,
    /// The number of registers, including the keys of bundles.
    registers: u64,
    /// The number of keys of bundles. The JSON report counts them as registers, but the text report does not.
    bundled: u64,
    names: Vec<Name>,
}

impl Tally {
    /// Counts a key. A refused one does not end the pass, so that the others are restored.
    pub(super) fn add(
        &mut self,
        name: Name,
        outcome: Result<Effect, Error>,
        progress: &Progress,
    ) -> Result<(), Error> {
        match outcome {
            Ok(effect) => self.count(name, effect),
            Err(Error::Cluster(error)) if is_refusal(&error) => {
                self.refused += 1;
                if self.refused <= REFUSED_SHOWN {
                    progress.note(&format!("{}: {error}", shown(&name)));
                }
            }
            Err(error) => return Err(error.at_key(name.db(), &name.key)),
        }
        Ok(())
    }

    pub(super) fn count(&mut self, name: Name, effect: Effect) {
        match effect {
            Effect::Add => self.added.add(name),
            Effect::Replace => self.replaced.add(name),
            Effect::Delete => self.deleted.add(name),
            Effect::Same => self.same += 1,
            Effect::Gone => self.gone += 1,
            Effect::Kept => self.kept += 1,
        }
    }

    pub(super) fn check_none_refused(&self) -> Result<(), Error> {
        match self.refused {
            0 => Ok(()),
            refused => Err(Error::NotChanged(format!("the cluster refused {}", counted(refused, "key")))),
        }
    }

    pub(super) fn keys(&self) -> u64 {
        self.changes() + self.same + self.gone + self.kept + self.refused
    }

    pub fn changes(&self) -> u64 {
        self.added.keys + self.replaced.keys + self.deleted.keys
    }

    pub fn only_adds(&self) -> bool {
        self.changes() == self.added.keys
    }

    /// The plan, with a line for each kind of change.
    pub(super) fn table(&self) -> String {
        let counts = [self.added.keys, self.replaced.keys, self.deleted.keys, self.same, self.gone];
        let digits = grouped(counts.into_iter().fold(0, u64::max)).len();
        let row = |verb: &str, keys: u64, remark: String| {
            let unit = if keys == 1 { "key" } else { "keys" };
            vec![format!("  {verb:7}  {:>digits$}  {unit}", grouped(keys)), remark]
        };
        let mut rows = vec![
            row("add", self.added.keys, self.added.examples()),
            row("replace", self.replaced.keys, self.replaced.examples()),
            row("delete", self.deleted.keys, self.deleted.examples()),
            row("keep", self.same, "as in the backup".into()),
        ];
        if self.gone > 0 {
            rows.push(row("skip", self.gone, "expired since the backup".into()));
        }
        wrapped(&rows).join("\n")
    }

    /// The changes of a plan, such as `add 1, replace 2 and delete 3 keys`.
    pub fn changes_in_words(&self) -> String {
        let [added, replaced, deleted] =
            [&self.added, &self.replaced, &self.deleted].map(|group| grouped(group.keys));
        format!("add {added}, replace {replaced} and delete {deleted} keys")
    }

    /// The result of a restore, such as `1 added, 2 replaced, 3 deleted, 4 unchanged`.
    pub fn in_words(&self) -> String {
        let always = [
            (self.added.keys, "added"),
            (self.replaced.keys, "replaced"),
            (self.deleted.keys, "deleted"),
            (self.same, "unchanged"),
        ];
        let rare = [(self.gone, "expired"), (self.kept, "kept as other clients have written them meanwhile")];
        let parts = always.into_iter().chain(rare.into_iter().filter(|(count, _)| *count > 0));
        parts.map(|(count, what)| format!("{} {what}", grouped(count))).collect::<Vec<_>>().join(", ")
    }

    pub(super) fn json(&self, is_dry_run: bool, time: Duration) -> serde_json::Value {
        json!({
            "ok": true,
            "dry_run": is_dry_run,
            "added": self.added.json(),
            "replaced": self.replaced.json(),
            "deleted": self.deleted.json(),
            "unchanged": self.same,
            "expired": self.gone,
            "kept": self.kept,
            "seconds": time.as_secs_f64(),
        })
    }
}

impl Group {
    fn add(&mut self, name: Name) {
        self.keys += 1;
        self.registers += u64::from(name.db().is_some());
        self.bundled += u64::from(name.section().is_bundle());
        // The examples are the first names in the file's order, so that a dry run and the restore show the same ones.
        let index = self.names.partition_point(|other| *other < name);
        self.names.insert(index, name);
        self.names.truncate(NAMES_MAX);
    }

    fn examples(&self) -> String {
        let mut text = self.names.iter().map(shown).collect::<Vec<_>>().join(", ");
        if self.keys > self.names.len() as u64 {
            text.push_str(", ...");
            let registers = self.registers - self.bundled;
            if registers > 0 {
                text.push_str(&format!(" (registers: {})", grouped(registers)));
            }
        }
        text
    }

    fn json(&self) -> serde_json::Value {
        let example = |name: &Name| {
            let mut example = json!(name_json(&name.key));
            if let Some(db) = name.db() {
                example["db"] = numbering::number_of_stored(db).into();
            }
            example
        };
        let examples: Vec<_> = self.names.iter().map(example).collect();
        json!({"keys": self.keys, "registers": self.registers, "examples": examples})
    }
}

/// A name on one short line.
fn shown(name: &Name) -> String {
    match (name.db(), ItemName::of(&name.key)) {
        (Some(db), _) => format!("{} in database {}", quoted(&name.key), numbering::number_of_stored(db)),
        (None, Some(item)) => format!("{} / {}", quoted(item.partition_key), quoted(item.sort_key)),
        (None, None) => quoted(&name.key),
    }
}

/// Quotes a key to set it apart from the text around it, and truncates a long one.
fn quoted(key: &[u8]) -> String {
    let text = |len: usize| escaped(&key[..len]).replace('"', "\\\"");
    let fits = |len: &usize| text(*len).chars().count() <= NAME_LEN_MAX;
    let len = (0..=key.len().min(NAME_LEN_MAX)).rfind(fits).unwrap_or(0);
    let cut = if len < key.len() { "..." } else { "" };
    format!("\"{}\"{cut}", text(len))
}
