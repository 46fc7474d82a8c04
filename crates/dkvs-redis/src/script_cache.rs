//! Makes the script caches of all front ends act as one. Scripts are kept only in memory, as in Redis.
//!
//! | a front end that | does this |
//! |---|---|
//! | loads a script | sends it to the others |
//! | lacks a script | asks the others for it |
//! | has just started | copies the scripts of two others |
//! | knows of a flush | tells each of the others, once that is up |
//!
//! Flushes have rising numbers, and each message carries the last one that its sender knows. A higher number empties
//! the receiver's cache, and scripts that come with a lower one are ignored. So a front end that has missed a flush
//! cannot bring its scripts back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs::ServerName;
use dkvs_core::membership::features::SHARED_SCRIPTS_PROTOCOL;
use dkvs_lua::{SHA_LEN, Script, ScriptCache};
use dkvs_proto::message::front_end::{FrontEndAnswer, FrontEndAsk, KnownScripts, ScriptsAsk};
use dkvs_transaction::machine::time;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, timeout_at};

use crate::peers::Peers;

/// How long a command waits for the last front ends, if a majority has answered.
const STRAGGLERS_WAIT_MAX: Duration = Duration::from_millis(200);

/// The pause between two passes of [`SharedScripts::catch_up`].
const CATCH_UP_PAUSE: Duration = Duration::from_millis(250);

/// From how many others a new front end copies. One is too few, because it may have just started too.
const COPIED_CACHES: usize = 2;

/// No further script joins an answer of this many bytes.
const ANSWER_LEN: usize = 128 << 10;

pub(crate) struct SharedScripts {
    pub(crate) cache: ScriptCache,
    /// Its lock is held while the cache takes shared scripts, or is emptied.
    last_flush: Mutex<u64>,
    peers: Arc<Peers>,
}

/// How a request to another front end has ended.
enum Heard {
    Scripts(Vec<Arc<Script>>),
    NoFrontEnd,
    Nothing,
}

impl SharedScripts {
    pub(crate) fn new(peers: Arc<Peers>) -> Arc<Self> {
        Arc::new(Self { cache: ScriptCache::default(), last_flush: Mutex::default(), peers })
    }

    /// Finds a script here or at another front end.
    pub(crate) async fn find(&self, sha: &Bytes) -> Option<Arc<Script>> {
        let cached = self.cache.get(sha);
        if cached.is_some() || sha.len() != SHA_LEN {
            return cached;
        }
        // Boxed, to keep the future of a hit small.
        Box::pin(self.ask_most(ScriptsAsk::Find(sha.clone()))).await
    }

    /// Gives all front ends a script that compiles.
    pub(crate) async fn share(&self, script: &Arc<Script>) {
        let keep = ScriptsAsk::Keep(Bytes::copy_from_slice(script.source()));
        loop {
            let before = self.last_flush();
            self.cache.insert(script.clone());
            self.ask_most(keep.clone()).await;
            // Otherwise this front end had missed a flush, so the others have ignored the script.
            if self.last_flush() == before {
                return;
            }
        }
    }

    /// Empties the caches of all front ends.
    pub(crate) async fn flush(&self) {
        // The answers may show an earlier flush with a higher number, which the second attempt exceeds.
        for _ in 0..2 {
            let number = time::wall(time::now()).max(self.last_flush().saturating_add(1));
            drop(self.follow_flush(number));
            let others = self.others().await;
            join_all(others.iter().map(|server| self.ask(server, ScriptsAsk::Flush))).await;
            if self.last_flush() == number {
                return;
            }
        }
    }

    /// Answers another front end.
    pub(crate) fn answer(&self, their_flush: u64, ask: ScriptsAsk) -> KnownScripts {
        let last_flush = self.follow_flush(their_flush);
        let mut sources = Vec::new();
        match ask {
            ScriptsAsk::Keep(source) if their_flush == *last_flush => self.cache.insert(script_of(&source)),
            ScriptsAsk::Keep(_) | ScriptsAsk::Flush => {}
            ScriptsAsk::Find(sha) => {
                sources.extend(self.cache.get(&sha).map(|script| Bytes::copy_from_slice(script.source())));
            }
            ScriptsAsk::ListAfter(sha) => sources = self.sources_after(&sha),
        }
        KnownScripts { last_flush: *last_flush, sources }
    }

    /// Copies the scripts from before this front end's start, and tells the others of the flushes that they may have
    /// missed. It never returns, and sends nothing once both are done.
    pub(crate) async fn catch_up(self: Arc<Self>) {
        // At once, because a rolling restart may stop the next server as soon as this one answers.
        let mut has_copied = self.copy_caches(self.others().await).await;
        let mut told = BTreeMap::new();
        loop {
            sleep(CATCH_UP_PAUSE).await;
            has_copied = has_copied || self.copy_caches(self.others_now()).await;
            let last_flush = self.last_flush();
            if last_flush == 0 {
                continue;
            }
            let others = self.others_now();
            told.retain(|server, _| others.contains(server));
            for server in others {
                if told.get(&server) != Some(&last_flush)
                    && !matches!(self.ask(&server, ScriptsAsk::Flush).await, Heard::Nothing)
                {
                    told.insert(server, last_flush);
                }
            }
        }
    }

    /// Returns `false` if it must be repeated, because nobody has answered to the end.
    async fn copy_caches(&self, others: Vec<ServerName>) -> bool {
        let mut copied = 0;
        let mut has_heard = false;
        for server in others {
            match self.copy_cache(&server).await {
                Heard::Scripts(_) => copied += 1,
                Heard::NoFrontEnd => {}
                Heard::Nothing => continue,
            }
            has_heard = true;
            if copied == COPIED_CACHES {
                break;
            }
        }
        has_heard
    }

    /// Returns how the last request has ended.
    async fn copy_cache(&self, server: &ServerName) -> Heard {
        let mut after = Bytes::new();
        loop {
            let heard = self.ask(server, ScriptsAsk::ListAfter(after)).await;
            let Heard::Scripts(scripts) = &heard else { return heard };
            let Some(last) = scripts.last() else { return heard };
            after = Bytes::copy_from_slice(last.sha().as_bytes());
        }
    }

    /// Asks the other front ends until one returns a script, or all have answered. A frozen one delays that only
    /// briefly, but a majority is always awaited. So a load and a later search meet, however busy the servers are.
    async fn ask_most(&self, ask: ScriptsAsk) -> Option<Arc<Script>> {
        let others = self.others().await;
        let deadline = Instant::now() + STRAGGLERS_WAIT_MAX;
        let mut missing = others.len().div_ceil(2);
        let mut answers = FuturesUnordered::new();
        for server in &others {
            answers.push(self.ask(server, ask.clone()));
        }
        loop {
            let next = answers.next();
            let heard = if missing > 0 { next.await } else { timeout_at(deadline, next).await.ok()? };
            match heard? {
                Heard::Scripts(mut scripts) if !scripts.is_empty() => return scripts.pop(),
                Heard::Scripts(_) | Heard::NoFrontEnd => missing = missing.saturating_sub(1),
                Heard::Nothing => {}
            }
        }
    }

    /// Sends one request, and caches the scripts of its answer.
    async fn ask(&self, server: &ServerName, ask: ScriptsAsk) -> Heard {
        let ask = FrontEndAsk::Scripts { last_flush: self.last_flush(), ask };
        let known = match self.peers.cluster.driver().ask_front_end(server, ask).await {
            Some(FrontEndAnswer::Scripts(known)) => known,
            Some(_) => return Heard::NoFrontEnd,
            None => return Heard::Nothing,
        };
        let last_flush = self.follow_flush(known.last_flush);
        let mut scripts = Vec::new();
        if known.last_flush == *last_flush {
            scripts.extend(known.sources.iter().map(|source| script_of(source)));
        }
        for script in &scripts {
            self.cache.insert(script.clone());
        }
        Heard::Scripts(scripts)
    }

    /// Like [`Self::others_now`], but a front end that has just started fetches the view first.
    async fn others(&self) -> Vec<ServerName> {
        self.peers.learn_of_meeting().await;
        self.others_now()
    }

    /// The other servers that are up, if the cluster's protocol lets them share scripts.
    fn others_now(&self) -> Vec<ServerName> {
        let may_share = self.peers.cluster.ring().features().speaks(SHARED_SCRIPTS_PROTOCOL);
        if may_share { self.peers.servers_up() } else { Vec::new() }
    }

    fn sources_after(&self, sha: &[u8]) -> Vec<Bytes> {
        let mut sources = Vec::new();
        let mut len = 0;
        let mut next = self.cache.next_after(sha);
        while let Some(script) = next.filter(|_| len < ANSWER_LEN) {
            len += SHA_LEN + script.source().len();
            sources.push(Bytes::copy_from_slice(script.source()));
            next = self.cache.next_after(script.sha().as_bytes());
        }
        sources
    }

    /// Empties the cache if the flush with this number is news. Returns the last flush.
    fn follow_flush(&self, number: u64) -> MutexGuard<'_, u64> {
        let mut last_flush = self.last_flush.lock();
        if number > *last_flush {
            *last_flush = number;
            self.cache.clear();
        }
        last_flush
    }

    fn last_flush(&self) -> u64 {
        *self.last_flush.lock()
    }
}

/// The source is copied, because a slice would pin the whole buffer of its request.
pub(crate) fn script_of(source: &[u8]) -> Arc<Script> {
    Arc::new(Script::new(Bytes::copy_from_slice(source)))
}
