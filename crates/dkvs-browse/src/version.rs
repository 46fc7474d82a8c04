//! Runs read commands on a snapshot of a register or a bundle, and fetches the B-tree pages that they need.
//!
//! An element may be a megabyte long, so a limit on the count does not bound the bytes. A read therefore begins with
//! one element, and doubles its count until [`READ_LEN_MAX`] bytes are fetched. The last attempt may exceed that limit
//! and be discarded, which wastes at most about half of those bytes.

use std::future::ready;

use bytes::Bytes;
use dkvs::Client;
use dkvs_commands::transaction::{AttemptPages, WorkingCopy};
use dkvs_commands::{Command, Reply};
use dkvs_core::register::bundle::BUNDLES;
use dkvs_driver::error::Error;
use dkvs_driver::register::Opened;

use super::summary::KeyKind;
use super::{READ_LEN_MAX, wrong_cursor};

/// A snapshot of a register or a bundle. Later changes do not show in it.
pub(super) struct RegisterVersion {
    opened: Opened,
}

/// Some keys of a bundle.
pub(super) struct DirectoryPart {
    pub(super) keys: Vec<Bytes>,
    /// The kind of each key, as `TYPE` tells it.
    pub(super) kinds: Vec<KeyKind>,
    pub(super) next: Option<u64>,
}

/// A read of at most the given number of elements.
type Read<'a, T> = &'a (dyn Fn(&mut WorkingCopy<'_>, usize) -> Result<T, Error> + Sync);

impl RegisterVersion {
    /// Reads the register that holds `key`.
    pub(super) async fn read(client: &Client, db: u8, key: &Bytes) -> Result<Self, Error> {
        let register = if BUNDLES.contains(&db) {
            client.driver().bundle(db)
        } else {
            client.driver().register(db, key.clone())
        };
        let mut opened = register.open().await?;
        opened.reader.bypass_cache();
        let mut version = Self { opened };
        // This folds a bundle's log, whose pages must not count against the limit of the reads.
        version.run_within(None, 0, &|_, _| Ok(())).await?;
        version.opened.reader.forget();
        Ok(version)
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
        self.run(count, &|copy, count| {
            let reply = copy.run(key, &command_for(count)?);
            if let Reply::Error(error) = reply { Err(Error::Rejected(error)) } else { Ok(reply) }
        })
        .await
    }

    /// Scans a bundle's directory, as `SCAN` does.
    pub(super) async fn scan(&mut self, cursor: u64, count: usize) -> Result<DirectoryPart, Error> {
        self.run(count, &|copy, count| {
            let mut keys = Vec::new();
            let mut kinds = Vec::new();
            let visit = |key: &[u8], kind| {
                kinds.push(KeyKind::of(kind).unwrap_or(KeyKind::Unreadable));
                keys.push(Bytes::copy_from_slice(key));
                true
            };
            let next = copy.scan(cursor, count, visit).map_err(Error::Rejected)?;
            Ok(DirectoryPart { keys, kinds, next: if next == 0 { None } else { Some(next) } })
        })
        .await
    }

    async fn run<T>(&mut self, count_max: usize, read: Read<'_, T>) -> Result<T, Error> {
        let mut count = 1;
        let mut result = self.run_within(None, count, read).await?;
        while count < count_max {
            count = count_max.min(2 * count);
            match self.run_within(Some(READ_LEN_MAX), count, read).await {
                Ok(longer) => result = longer,
                // Either the read needs too many pages, or the command's reply would be too long. The shorter result is
                // kept.
                Err(Error::Usage(_) | Error::Rejected(_)) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(result)
    }

    async fn run_within<T>(
        &mut self,
        len_max: Option<usize>,
        count: usize,
        read: Read<'_, T>,
    ) -> Result<T, Error> {
        let snapshot = self.opened.snapshot();
        let run = |pages: AttemptPages| {
            let mut copy = snapshot.working_copy(&pages);
            let result = read(&mut copy, count);
            ready(copy.discard().map(|()| result))
        };
        self.opened.reader.set_len_max(len_max);
        self.opened.reader.run(run).await?
    }
}

/// Builds a Redis command without its key. Of its arguments, only a cursor can be invalid.
pub(super) fn command(name: &str, arguments: &[&dyn ToString]) -> Result<Command, Error> {
    let arguments = Vec::from_iter(arguments.iter().map(|argument| Bytes::from(argument.to_string())));
    Command::parse(name.as_bytes(), &arguments).map_err(|_| wrong_cursor())
}
