//! Runs reads on one version of a register or a bundle, and fetches the pages that they need.
//!
//! An element may have a megabyte, so a count alone bounds little. A read therefore begins with one element, and
//! doubles its count until [`READ_LEN_MAX`] bytes are fetched. At most about half of those are then of no use.

use bytes::Bytes;
use dkvs_commands::transaction::{Bundle, Miss, TreeTransaction};
use dkvs_commands::{Command, CommandError, Reply};
use dkvs_core::register::bundle::BUNDLES;
use dkvs_core::register::state::Reading;

use super::{READ_LEN_MAX, wrong_cursor};
use crate::client::Client;
use crate::error::Error;
use crate::register::{Opened, rejected};

/// Later changes do not show in it.
pub(super) struct RegisterVersion {
    opened: Opened,
    is_bundle: bool,
}

/// Some keys of a bundle.
pub(super) struct DirectoryPart {
    pub(super) keys: Vec<Bytes>,
    pub(super) next: Option<u64>,
}

/// Why a run has no result.
enum Setback {
    Missed(Miss),
    Failed(Error),
}

/// Reads up to so many elements.
type Run<'a, T> = &'a (dyn Fn(&RegisterVersion, usize) -> Result<T, Setback> + Sync);

impl RegisterVersion {
    /// Reads the register that holds `key`.
    pub(super) async fn read(client: &Client, db: u8, key: &Bytes) -> Result<Self, Error> {
        let is_bundle = BUNDLES.contains(&db);
        let register = if is_bundle { client.bundle(db) } else { client.register(db, key.clone()) };
        let mut opened = register.open().await?;
        opened.reader.bypass_cache();
        Ok(Self { opened, is_bundle })
    }

    pub(super) fn fetched_len(&self) -> usize {
        self.opened.reader.fetched_len()
    }

    /// Runs a command whose reply is short, or has one value.
    pub(super) async fn ask(&mut self, key: &Bytes, command: Command) -> Result<Reply, Error> {
        self.ask_some(key, 1, &|_| Ok(command.clone())).await
    }

    /// Runs the command for `count` elements, or for fewer if those are long.
    pub(super) async fn ask_some(
        &mut self,
        key: &Bytes,
        count: usize,
        command_for: &(dyn Fn(usize) -> Result<Command, Error> + Sync),
    ) -> Result<Reply, Error> {
        self.run(count, &|version, count| {
            version.try_command(key, &command_for(count).map_err(Setback::Failed)?)
        })
        .await
    }

    /// Like `SCAN` in a bundle.
    pub(super) async fn scan(&mut self, cursor: u64, count: usize) -> Result<DirectoryPart, Error> {
        let scan = |bundle: &mut Bundle<'_>, count| {
            let mut keys = Vec::new();
            let next = bundle.scan(cursor, count, |key, _| {
                keys.push(Bytes::copy_from_slice(key));
                true
            })?;
            Ok(DirectoryPart { keys, next: if next == 0 { None } else { Some(next) } })
        };
        self.run(count, &|version, count| version.try_in_bundle(|bundle| scan(bundle, count))).await
    }

    async fn run<T>(&mut self, count_max: usize, run: Run<'_, T>) -> Result<T, Error> {
        let mut count = 1;
        let mut shorter = None;
        loop {
            match run(self, count) {
                Ok(result) if count >= count_max => return Ok(result),
                Ok(result) => {
                    shorter = Some(result);
                    count = count_max.min(2 * count);
                }
                Err(Setback::Missed(miss)) => match shorter {
                    Some(result) if self.fetched_len() >= READ_LEN_MAX => return Ok(result),
                    Some(_) | None => self.opened.reader.fetch_first(miss).await?,
                },
                // A command also fails if it can tell that its reply would be too long.
                Err(Setback::Failed(error)) => return shorter.ok_or(error),
            }
        }
    }

    fn try_command(&self, key: &Bytes, command: &Command) -> Result<Reply, Setback> {
        let reply = if self.is_bundle {
            self.try_in_bundle(|bundle| Ok(bundle.run(key, command)))?
        } else {
            let pages = self.opened.reader.run_pages();
            let mut tree_transaction = TreeTransaction::on(Some(&pages));
            let reply = tree_transaction.run(command, &mut self.opened.slot.clone());
            tree_transaction.finish().map_err(Setback::Missed)?;
            reply
        };
        if let Reply::Error(error) = reply { Err(Setback::Failed(rejected(error))) } else { Ok(reply) }
    }

    /// A run deletes the expired keys that it meets. Nothing commits that.
    fn try_in_bundle<T>(
        &self,
        work: impl FnOnce(&mut Bundle<'_>) -> Result<T, CommandError>,
    ) -> Result<T, Setback> {
        let Opened { slot, reader, read_at, .. } = &self.opened;
        let pages = reader.run_pages();
        let mut bundle = Bundle::new(slot.value.clone(), Reading::anonymous(*read_at), &pages);
        let result = work(&mut bundle);
        if bundle.tree_transaction().has_missed() {
            bundle.finish().map_err(Setback::Missed)?;
        }
        result.map_err(|error| Setback::Failed(rejected(error)))
    }
}

/// A Redis command without its key. Only a cursor among its arguments can be wrong.
pub(super) fn command(name: &str, arguments: &[&dyn ToString]) -> Result<Command, Error> {
    let arguments = Vec::from_iter(arguments.iter().map(|argument| Bytes::from(argument.to_string())));
    Command::parse(name.as_bytes(), &arguments).map_err(|_| wrong_cursor())
}
