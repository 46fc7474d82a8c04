//! The script cache behind `EVALSHA`. Each front end has its own, and evicts the least recently used scripts.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::script::Script;

/// The number of hex digits in a SHA-1 hash.
pub const SHA_LEN: usize = 40;

/// The bytes of scripts in one generation.
const GENERATION_LEN: usize = 16 << 20;

/// The bytes charged for each script on top of its source.
const ENTRY_LEN: usize = 256;

/// Compiled scripts, by their hashes.
#[derive(Default)]
pub struct ScriptCache(Mutex<Generations>);

/// An approximate LRU. Using a script moves it to `young`. When `young` is full, it replaces `old`.
#[derive(Default)]
struct Generations {
    young: BTreeMap<Vec<u8>, Arc<Script>>,
    young_len: usize,
    old: BTreeMap<Vec<u8>, Arc<Script>>,
}

impl ScriptCache {
    /// Finds a script by its SHA-1, in upper or lower case.
    pub fn get(&self, sha: &[u8]) -> Option<Arc<Script>> {
        let mut sha = <[u8; SHA_LEN]>::try_from(sha).ok()?;
        sha.make_ascii_lowercase();
        let mut scripts = self.0.lock();
        if let Some(script) = scripts.young.get(&sha[..]) {
            return Some(script.clone());
        }
        scripts.old.remove(&sha[..]).inspect(|script| scripts.insert(script.clone()))
    }

    /// Adds a script. The caller has checked that it compiles.
    pub fn insert(&self, script: Arc<Script>) {
        self.0.lock().insert(script);
    }

    /// The script whose hash is the next after `sha`. This does not count as a use.
    pub fn next_after(&self, sha: &[u8]) -> Option<Arc<Script>> {
        let scripts = self.0.lock();
        let later = (Excluded(sha), Unbounded);
        let next = [&scripts.young, &scripts.old].map(|generation| generation.range::<[u8], _>(later).next());
        next.into_iter().flatten().min_by_key(|(sha, _)| *sha).map(|(_, script)| script.clone())
    }

    /// The number of scripts.
    pub fn count(&self) -> usize {
        let scripts = self.0.lock();
        scripts.young.len() + scripts.old.len()
    }

    /// Removes all scripts.
    pub fn clear(&self) {
        *self.0.lock() = Generations::default();
    }
}

impl Generations {
    fn insert(&mut self, script: Arc<Script>) {
        if self.young_len >= GENERATION_LEN {
            self.old = std::mem::take(&mut self.young);
            self.young_len = 0;
        }
        let len = ENTRY_LEN + script.source().len();
        self.old.remove(script.sha().as_bytes());
        if self.young.insert(script.sha().into(), script).is_none() {
            self.young_len += len;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_in_use_outlasts_a_flood_of_others() {
        let script =
            |number: usize| Arc::new(Script::new(format!("return {number}{}", " ".repeat(1 << 20)).into()));
        let (cache, used, unused) = (ScriptCache::default(), script(0), script(1));
        cache.insert(used.clone());
        cache.insert(unused.clone());
        for number in 2..50 {
            cache.insert(script(number));
            assert!(cache.get(used.sha().to_uppercase().as_bytes()).is_some());
        }
        assert!(cache.get(unused.sha().as_bytes()).is_none());
        assert!(cache.count() <= 34, "{} scripts", cache.count());
    }
}
