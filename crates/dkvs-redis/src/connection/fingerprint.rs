//! Fingerprints of writes: hashes by which any front end recognizes that a client has [resent](super::resends) its
//! writes.
//!
//! A resend begins with the same commands as the original pipeline, and may have more. So the fingerprint of each write
//! in a pipeline covers that write and all writes before it. The original's last fingerprint then appears among those
//! of the resend.

use bytes::{Bytes, BytesMut};
use dkvs_lua::Script;
use dkvs_resp::Decoder;
use smallvec::SmallVec;
use tokio_util::codec::Decoder as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::multi::Queue;
use crate::commands::lookup::checked;
use crate::commands::spec::{Execution, Spec};

/// The number of writes at the start of a pipeline that get a fingerprint.
const WRITES_MAX: usize = 16;

/// A transaction's fingerprint covers at most this many commands, and their total number.
const QUEUED_MAX: usize = 256;

/// The fingerprints of a pipeline's first writes. A transaction counts as one write.
#[derive(Clone, Default)]
pub(super) struct Fingerprints(SmallVec<[u64; 2]>);

impl Fingerprints {
    pub(super) fn all(&self) -> &[u64] {
        &self.0
    }

    /// Adds a command if it may write. `queue` has the commands since `MULTI`.
    pub(super) fn add(&mut self, db: u8, spec: &Spec, arguments: &[Bytes], queue: Option<&Queue>) {
        if self.0.len() == WRITES_MAX {
            return;
        }
        let seed = self.0.last().copied().unwrap_or(db.into());
        match queue {
            None if spec.may_write(arguments) => self.0.push(hash_command(seed, spec, arguments)),
            Some(queue) if matches!(spec.run, Execution::Exec) => {
                self.0.extend(hash_transaction(seed, queue));
            }
            None | Some(_) => {}
        }
    }

    /// Adds the writes among requests that have not been decoded yet.
    pub(super) fn add_undecoded(
        &mut self,
        db: u8,
        mut requests: BytesMut,
        mut decoder: Decoder,
        mut queue: Option<Queue>,
    ) {
        while self.0.len() < WRITES_MAX
            && let Ok(Some(arguments)) = decoder.decode(&mut requests)
        {
            let Ok(spec) = checked(&arguments) else { continue };
            self.add(db, spec, &arguments, queue.as_ref());
            if matches!(spec.run, Execution::Multi) {
                queue = Some(Queue::new(db));
            } else if !spec.is_queued {
                queue = None;
            } else if let Some(queue) = &mut queue {
                queue.push(spec, arguments);
            }
        }
    }
}

/// The fingerprint of a transaction. `None` if it only reads.
fn hash_transaction(seed: u64, Queue { commands, .. }: &Queue) -> Option<u64> {
    if !commands.iter().any(|queued| queued.spec.may_write(&queued.arguments)) {
        return None;
    }
    let mut hash = xxh3_64_with_seed(&(commands.len() as u64).to_le_bytes(), seed);
    for queued in commands.iter().take(QUEUED_MAX) {
        hash = hash_command(hash, queued.spec, &queued.arguments);
    }
    Some(hash)
}

fn hash_command(seed: u64, spec: &Spec, arguments: &[Bytes]) -> u64 {
    // `EVAL` and `EVALSHA` hash alike, because on a new connection ioredis sends `EVAL` where it sent `EVALSHA` before.
    let (mut hash, rest) = match spec.name {
        "eval" => (xxh3_64_with_seed(Script::new(arguments[1].clone()).sha().as_bytes(), seed), 2),
        "evalsha" => (xxh3_64_with_seed(&arguments[1], seed), 2),
        name => (xxh3_64_with_seed(name.as_bytes(), seed), 1),
    };
    for argument in &arguments[rest..] {
        hash = xxh3_64_with_seed(argument, hash);
    }
    hash
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Semicolons stand between the commands.
    fn of(db: u8, commands: &str) -> Vec<u64> {
        let requests = commands.replace("; ", "\r\n") + "\r\n";
        let mut fingerprints = Fingerprints::default();
        fingerprints.add_undecoded(db, requests.as_str().into(), Decoder::default(), None);
        fingerprints.all().to_vec()
    }

    #[test]
    fn a_resend_has_the_fingerprints_of_its_first_copy() {
        let sha = Script::new("return(1)".into()).sha().to_owned();
        assert_eq!(of(16, "EVAL return(1) 1 k"), of(16, &format!("EVALSHA {sha} 1 k")));
        assert_eq!(
            of(16, "INCR a; MULTI; INCR b; EXEC"),
            of(16, "GET a; incr a; MULTI; INCR b; EXEC; DEL c")[..2]
        );
        assert_eq!(of(16, "GET a; MULTI; GET a; EXEC; MULTI; INCR a; DISCARD"), [0_u64; 0]);
    }

    #[test]
    fn other_writes_end_on_another_fingerprint() {
        let pipelines = [
            "INCR a",
            "DECR a",
            "INCR b",
            "INCR a; INCR b",
            "INCR b; INCR a",
            "SET a bc",
            "SET ab c",
            "EVAL return(1) 0",
            "EVAL return(2) 0",
        ];
        let lasts = [16, 17].map(|db| pipelines.map(|commands| of(db, commands).pop().unwrap())).concat();
        assert_eq!(BTreeSet::from_iter(&lasts).len(), lasts.len());
    }
}
