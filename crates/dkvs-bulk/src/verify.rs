//! `verify`: reads a whole backup or export, and summarizes its contents.

use std::collections::BTreeMap;

use dkvs_core::keyspace::Keyspace;
use dkvs_core::utc;
use serde_json::json;

use crate::bundle::BundleLines;
use crate::cluster::{UNKNOWN_TIME, names_in_words};
use crate::error::Error;
use crate::format::{Contents, Header, Holds, Input, Numbers, Section, check_names};
use crate::large::Keep;
use crate::terminal::{Progress, ago, counted, grouped, note, one_line};

pub(crate) const MAY_LACK_KEYS: &str =
    "the file was read from too few owners, and may lack keys or their latest values";

/// What a whole file holds.
#[derive(Default)]
pub struct Summary {
    pub(crate) header: Header,
    /// The number of registers in each database.
    pub(crate) databases: BTreeMap<u8, u64>,
    /// The number of the first line whose key is out of order.
    pub(crate) out_of_order: Option<u64>,
    pub(crate) items: u64,
    has_checksum: bool,
    /// The number of keys, including items and registers.
    keys: u64,
    with_siblings: u64,
    /// Bytes of keys and values.
    bytes: u64,
    file_bytes: u64,
}

/// Reads a file to its end.
pub async fn verify(input: Input) -> Result<Summary, Error> {
    let mut progress = Progress::new(input.size);
    let mut contents = Contents::new(input, Keep::Names);
    let mut summary = Summary::default();
    let mut last = None;
    let mut bundles = BundleLines::new(Keep::Names, UNKNOWN_TIME);
    while let Some((name, holds)) = contents.next().await? {
        if let Err(error) = check_names(&name.key, &holds).await {
            contents.reject(error)?;
        }
        summary.add(&name.key, &holds);
        if last.as_ref().is_some_and(|last| !name.may_follow(last)) {
            summary.out_of_order.get_or_insert(contents.line_number);
        }
        if let Holds::Register(line) = holds
            && line.is_bundled()
            && let Err(error) = bundles.push(name.key.clone(), line).await
        {
            contents.reject(error)?;
        }
        last = Some(name);
        progress.update(contents.file_bytes(), || format!("verifying: {} keys", grouped(summary.keys)));
    }
    bundles.finish().await.map_err(|error| error.into_error(|reason| contents.bad(&reason)))?;
    let header = contents.header();
    let has_checksum = contents.has_checksum();
    let file_bytes = contents.file_bytes();
    Ok(Summary { header, has_checksum, file_bytes, ..summary })
}

/// Why a file cannot be restored, and what to do instead.
pub(crate) fn out_of_order(number: u64) -> String {
    format!(
        "line {number}: the keys are not in the order of an export, which 'restore' needs. Load the file into an \
         empty cluster with 'import', and make a backup of that"
    )
}

impl Summary {
    /// Describes the file, such as `a backup from 2025-12-18 16:52:59 UTC, 5 min ago`.
    pub fn title(&self, now: u64) -> String {
        let what = if self.has_checksum { "a backup" } else { "an export" };
        let Some(started) = self.header.started else {
            return format!("{what} that does not record its time");
        };
        let age = now.checked_sub(started).map(|age| format!(", {}", ago(age)));
        let time = utc::format(started).replace('T', " ").replace('Z', " UTC");
        format!("{what} from {time}{}", age.unwrap_or_default())
    }

    /// Warns on stderr of the guarantees that the file lacks.
    pub fn note_caveats(&self) {
        if !self.has_checksum {
            note("only a backup has a checksum of every byte: in an export, a changed byte may go unnoticed");
        }
        if self.header.may_lack_keys {
            note(MAY_LACK_KEYS);
        }
        if let Some(number) = self.out_of_order {
            note(&out_of_order(number));
        }
    }

    fn add(&mut self, key: &[u8], holds: &Holds) {
        self.keys += 1;
        self.bytes += (key.len() + holds.value_len()) as u64;
        self.items += u64::from(holds.section(key) == Section::Items);
        match holds {
            Holds::Siblings(values) => self.with_siblings += u64::from(values.len() > 1),
            Holds::Collection(_) => {}
            Holds::Register(register) => *self.databases.entry(register.db).or_default() += 1,
        }
    }

    fn registers(&self) -> u64 {
        self.databases.values().sum()
    }

    /// The keyspaces of which the file has a key.
    pub(crate) fn keyspaces(&self) -> impl Iterator<Item = Keyspace> {
        let has_quorum_keys = self.keys > self.registers() + self.items;
        let databases = self.databases.keys().map(|db| Keyspace::stored(*db));
        has_quorum_keys.then_some(Keyspace::Quorum).into_iter().chain(databases)
    }

    /// The number of keys in each database, by its number in the file's cluster.
    fn by_number(&self) -> BTreeMap<u8, u64> {
        self.databases.iter().map(|(db, keys)| (self.header.number(Keyspace::stored(*db)), *keys)).collect()
    }

    /// Lists the databases of one kind, such as `3 in database 0, 1 in database 2`. `None` if the file has none.
    fn listed(&self, is_wanted: impl Fn(Keyspace) -> bool) -> Option<String> {
        let databases = self.databases.iter().map(|(db, keys)| (Keyspace::stored(*db), *keys));
        let by_number: BTreeMap<_, _> = databases
            .filter(|(keyspace, _)| is_wanted(*keyspace))
            .map(|(keyspace, keys)| (self.header.number(keyspace), keys))
            .collect();
        let parts: Vec<_> = by_number
            .into_iter()
            .map(|(number, keys)| format!("{} in database {number}", grouped(keys)))
            .collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }

    /// The table for people. It has rows only for the kinds of keys that the file has.
    pub fn rows(&self) -> Vec<Vec<String>> {
        let keys = match self.keys {
            0 => Some("0".into()),
            _ => self.listed(|keyspace| matches!(keyspace, Keyspace::Bundle(_))),
        };
        let registers = self.listed(|keyspace| matches!(keyspace, Keyspace::Registers(_)));
        let quorum_keys = match self.keys - self.registers() {
            0 => None,
            count => Some(format!("{}, {} with siblings", grouped(count), grouped(self.with_siblings))),
        };
        let left_out = "bundles and registers, because the cluster had no majority";
        let bytes =
            format!("{} of keys and values, {} in the file", grouped(self.bytes), grouped(self.file_bytes));
        let servers = &self.header.servers;
        let cluster =
            format!("{}: {}", counted(servers.len() as u64, "server"), one_line(&servers.join(", ")));
        let old_mode =
            self.header.redis_db0.as_ref().filter(|_| self.header.cluster_numbers() != Numbers::Present);
        let revoked = &self.header.revoked;
        let rows = [
            ("keys", keys),
            ("quorum keys", quorum_keys),
            ("items", (self.items > 0).then(|| format!("{} of those", grouped(self.items)))),
            ("registers", registers),
            ("left out", self.header.registers_left_out.then(|| left_out.into())),
            ("bytes", Some(bytes)),
            ("cluster", (!servers.is_empty()).then_some(cluster)),
            ("revoked", (!revoked.is_empty()).then(|| names_in_words(revoked))),
            ("numbering", old_mode.map(|mode| format!("old, with database 0 in the mode {mode}"))),
        ];
        rows.into_iter().filter_map(|(name, text)| Some(vec![name.into(), text?])).collect()
    }

    pub fn json(&self) -> serde_json::Value {
        json!({
            "ok": true,
            "is_backup": self.has_checksum,
            "is_in_order": self.out_of_order.is_none(),
            "may_lack_keys": self.header.may_lack_keys,
            "started": self.header.started,
            "keys": self.keys,
            "with_siblings": self.with_siblings,
            "items": self.items,
            "registers": (!self.header.registers_left_out).then(|| self.registers()),
            "databases": self.by_number(),
            "bytes": self.bytes,
            "file_bytes": self.file_bytes,
            "servers": self.header.servers,
            "redis_db0": self.header.redis_db0,
            "revoked": self.header.revoked,
        })
    }
}
