//! `WATCH`: records the version of a register, or the state of some keys of a bundle, for `EXEC` to check.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkvs_core::keyspace::{Keyspace, RegisterName};
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;
use dkvs_transaction::jobs::watched::Watched;
use dkvs_transaction::jobs::{Done, Job};

use super::Connection;
use crate::commands::spec::Answer;
use crate::keyspace::atomic::FETCH_VERSION;
use crate::session::Watch;

/// The limit on the memory of a connection's watched keys. `WATCHED_KEY_LEN` estimates one key's memory beside its
/// name.
const WATCHED_LEN_MAX: usize = 1 << 20;
const WATCHED_KEY_LEN: usize = 64;

type WatchedRegister = (RegisterName, Watched);

impl Connection {
    /// `WATCH key [key …]`
    pub(super) async fn watch(&mut self, keys: &[Bytes]) -> Answer {
        // A client may send `EXEC` before it reads an error from here, so the watch is marked as failed until it
        // succeeds.
        let before = self.fail_watch();
        let keyspace = match self.keyspace(self.session.caller.db).await? {
            Keyspace::Quorum if keys.iter().any(|key| *key != keys[0]) => return Err(several_keys()),
            Keyspace::Quorum => return Err(self.session.front_end().refuse("WATCH")),
            keyspace @ (Keyspace::Registers(_) | Keyspace::Bundle(_)) => keyspace,
        };
        let earlier = watched_so_far(before.map(|watch| *watch))?;
        let (name, watched) = match keyspace.shared_register() {
            Some(bundle) => self.watch_in_bundle(bundle, keys, earlier).await?,
            None => self.watch_register(keyspace, keys, earlier).await?,
        };
        self.session.watch = Some(Box::new(Watch::Register(name, watched)));
        Ok(Reply::OK)
    }

    /// Makes the next `EXEC` abort. Returns what was watched before.
    pub(super) fn fail_watch(&mut self) -> Option<Box<Watch>> {
        self.session.watch.replace(Box::new(Watch::Failed { is_error_sent: false }))
    }

    /// Notes the version of the only key.
    async fn watch_register(
        &mut self,
        keyspace: Keyspace,
        keys: &[Bytes],
        earlier: Option<WatchedRegister>,
    ) -> Result<WatchedRegister, Failure> {
        match (earlier, keyspace.register_of(keys)) {
            (Some((_, Watched::Keys(_))), _) => Err(Failure::ACROSS_DATABASES),
            (Some((earlier, version)), Some(name)) if earlier == name => Ok((earlier, version)),
            (Some(_), _) | (None, None) => Err(several_keys()),
            (None, Some(RegisterName { db, key })) => {
                // Copy the key, because a slice would pin the whole request buffer.
                let name = RegisterName { db, key: Bytes::copy_from_slice(&key) };
                let register = self.session.front_end().cluster.driver().register_named(&name, None);
                Ok((name, Watched::Version(register.run(&FETCH_VERSION).await?.version)))
            }
        }
    }

    /// Notes the state of the keys. A key that is watched already keeps its earlier one.
    async fn watch_in_bundle(
        &mut self,
        bundle: RegisterName,
        keys: &[Bytes],
        earlier: Option<WatchedRegister>,
    ) -> Result<WatchedRegister, Failure> {
        let mut watched = match earlier {
            None => Vec::new(),
            Some((earlier, Watched::Keys(watched))) if earlier == bundle => watched,
            Some(_) => return Err(Failure::ACROSS_DATABASES),
        };
        let mut names = BTreeSet::from_iter(watched.iter().map(|key| &key.name));
        let new = Vec::from_iter(keys.iter().filter(|key| names.insert(key)));
        if names.iter().map(|name| WATCHED_KEY_LEN + name.len()).sum::<usize>() > WATCHED_LEN_MAX {
            return Err(Failure::limit("the watched keys exceed maximum allowed size (1 MiB): watch fewer"));
        }
        let job = Job::Watch(new.into_iter().map(|key| Bytes::copy_from_slice(key)).collect());
        let watching = self.session.front_end().registers.transactions.run_job(bundle.clone(), job);
        if let (Done::Watched(added), _) = self.attend(watching).await? {
            watched.extend(added);
        }
        Ok((bundle, Watched::Keys(watched)))
    }
}

/// What the connection's earlier `WATCH` commands have recorded. Fails if one of them failed and its error has not been
/// sent yet.
fn watched_so_far(watch: Option<Watch>) -> Result<Option<WatchedRegister>, Failure> {
    match watch {
        None | Some(Watch::Failed { is_error_sent: true }) => Ok(None),
        Some(Watch::Register(name, watched)) => Ok(Some((name, watched))),
        Some(Watch::Failed { is_error_sent: false }) => {
            Err(Failure::fixed("ERR an earlier WATCH has failed: send UNWATCH first"))
        }
    }
}

fn several_keys() -> Failure {
    Failure::several_keys("WATCH takes one key here")
}
