//! `WATCH`: notes the version of a register, or the revisions of some keys of a bundle. `EXEC` then checks those.

use bytes::Bytes;
use dkvs_resp::Reply;

use super::Connection;
use crate::commands::spec::Answer;
use crate::failure::Failure;
use crate::keyspace::atomic::{Done, FETCH_VERSION, Job, Revisions, Watched};
use crate::keyspace::{Keyspace, RegisterName};
use crate::session::Watch;

/// The memory for a connection's watched keys, and about what one takes apart from its name.
const WATCHED_LEN_MAX: usize = 1 << 20;
const REVISION_LEN: usize = 64;

impl Connection {
    /// `WATCH key [key …]`
    pub(super) async fn watch(&mut self, keys: &[Bytes]) -> Answer {
        let is_one_key = keys.iter().all(|key| *key == keys[0]);
        let db = match self.keyspace(self.session.caller.db).await {
            Ok(Keyspace::Quorum) if is_one_key => return Err(self.session.front_end().refuse("WATCH")),
            Ok(Keyspace::Quorum) => return Err(several_keys()),
            Ok(Keyspace::Registers(db) | Keyspace::Bundle(db)) => Ok(db),
            Err(failure) => Err(failure),
        };
        // A client may send `EXEC` before it reads an error here, so that must not run unguarded.
        let before = self.session.watch.replace(Box::new(Watch::Failed { is_told: false }));
        // Copy the key, because a slice would pin the whole request buffer.
        let name = RegisterName { db: db?, key: Bytes::copy_from_slice(&keys[0]) }.home();
        let before = match before.map(|watch| *watch) {
            None | Some(Watch::Failed { is_told: true }) => None,
            Some(Watch::Register(earlier, watched)) if earlier == name => Some(watched),
            Some(Watch::Register(earlier, _)) if earlier.is_bundled() || name.is_bundled() => {
                return Err(Failure::ACROSS_DATABASES);
            }
            Some(Watch::Register(..)) => return Err(several_keys()),
            Some(Watch::Failed { is_told: false }) => {
                return Err(Failure::fixed("ERR an earlier WATCH has failed: send UNWATCH first"));
            }
        };
        let watched = match before {
            Some(Watched::Revisions(revisions)) => self.add_revisions(&name, keys, revisions).await?,
            None if name.is_bundled() => self.add_revisions(&name, keys, Revisions::new()).await?,
            _ if !is_one_key => return Err(several_keys()),
            Some(version @ Watched::Version(_)) => version,
            None => {
                let register = name.register(&self.session.front_end().cluster, None);
                Watched::Version(register.run(&FETCH_VERSION).await?.version)
            }
        };
        self.session.watch = Some(Box::new(Watch::Register(name, watched)));
        Ok(Reply::OK)
    }

    /// A key that is watched already keeps its earlier revision.
    async fn add_revisions(
        &mut self,
        bundle: &RegisterName,
        keys: &[Bytes],
        mut revisions: Revisions,
    ) -> Result<Watched, Failure> {
        let new = keys.iter().filter(|key| !revisions.contains_key(*key));
        if revisions.keys().chain(new.clone()).map(|key| REVISION_LEN + key.len()).sum::<usize>()
            > WATCHED_LEN_MAX
        {
            return Err(Failure::limit("the watched keys exceed maximum allowed size (1 MiB): watch fewer"));
        }
        let job = Job::Watch {
            keys: new.map(|key| Bytes::copy_from_slice(key)).collect(),
            may_write: self.session.caller.may_write(),
        };
        let watching = self.session.front_end().registers.run_job(bundle.clone(), job);
        if let (Done::Revisions(added), _) = self.attend(watching).await? {
            revisions.extend(added);
        }
        Ok(Watched::Revisions(revisions))
    }
}

fn several_keys() -> Failure {
    Failure::several_keys("WATCH takes one key here")
}
