//! Hears the names of the keys that change in a Redis, through `CLIENT TRACKING` with broadcasts.
//!
//! That needs no administrator's rights, unlike replication and keyspace notifications. Messages that wait in Redis
//! count against its memory, so a thread of its own reads them, whatever the import is doing. Many names go to a
//! temporary file.

use std::collections::HashSet;
use std::io;
use std::iter::from_fn;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use dkvs::Bytes;
use dkvs::register::Value;
use dkvs_commands::EntryOrder;
use dkvs_commands::transaction::KeyRecord;
use dkvs_core::limits::KEY_LEN_MAX;
use dkvs_resp::Reply;
use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::connection::Redis;
use super::peer::error_in;
use super::replies::Replies;
use super::topology::Topology;
use crate::error::Error;
use crate::large::{Sorted, Sorter};

/// The pause between two pings. The messages before each reply are read with it.
const PING_PAUSE: Duration = Duration::from_millis(10);

/// The bytes of names among which repeats are dropped. Each name is charged `NAME_OVERHEAD` on top.
const RECENT_LEN_MAX: usize = 32 << 20;
const NAME_OVERHEAD: usize = 80;

/// Listens to all masters, until it is dropped.
pub(super) struct Listener(Arc<Mutex<Heard>>);

/// The keys that have changed since the last call of [`Listener::take`].
pub(super) struct Broadcast {
    pub(super) names: Names,
    /// Unless this is set, any other key may have changed too, as after a flush.
    pub(super) is_complete: bool,
    /// How many names Redis has reported.
    pub(super) count: u64,
}

/// Names of keys, in no particular database, because broadcasts do not tell it.
pub(super) struct Names {
    /// Entries of a directory, so that the keys of a batch share their pages. Some may repeat.
    entries: Sorted,
}

struct Heard {
    recent: HashSet<Bytes>,
    recent_len: usize,
    older: Sorter,
    older_count: u64,
    /// Whether keys have changed whose names are not kept.
    lacks_names: bool,
    /// For each master, the moment before which all changes have been heard.
    as_of: Vec<Instant>,
    /// Why changes may have been missed.
    failure: Option<Error>,
}

impl Listener {
    /// Returns once each master reports its changes.
    pub(super) async fn start(topology: Topology) -> Result<Self, Error> {
        let heard = Arc::new(Mutex::new(Heard {
            recent: HashSet::new(),
            recent_len: 0,
            older: Sorter::new(Some(EntryOrder::Directory)),
            older_count: 0,
            lacks_names: false,
            as_of: vec![Instant::now(); topology.servers()],
            failure: None,
        }));
        let shared = Arc::downgrade(&heard);
        let (started, has_started) = oneshot::channel();
        let no_thread = |error| Error::NotChanged(format!("cannot start a thread: {error}"));
        let runtime = Builder::new_current_thread().enable_all().build().map_err(no_thread)?;
        let run = move || {
            let mut started = Some(started);
            let ended = runtime.block_on(listen_to_all(&topology, &shared, &mut started));
            if let Some(heard) = shared.upgrade() {
                heard.lock().failure = ended.err();
            }
        };
        std::thread::Builder::new().name("listener".into()).spawn(run).map_err(no_thread)?;
        // A failure drops the sender, after it is recorded.
        let _has_started = has_started.await;
        let failure = heard.lock().failure.take();
        failure.map_or(Ok(Self(heard)), Err)
    }

    /// Waits until all changes so far are heard, and takes them, together with some `other` names. Fails if the
    /// connection is lost.
    pub(super) async fn take(&self, others: &[Bytes]) -> Result<Broadcast, Error> {
        self.catch_up().await?;
        let (mut entries, count, is_complete) = self.0.lock().take()?;
        others.iter().try_for_each(|name| entries.push(&entry_of(name)))?;
        Ok(Broadcast { names: Names { entries: entries.finish()? }, is_complete, count })
    }

    /// Waits until all changes so far are heard. Returns whether the next broadcast is still complete.
    pub(super) async fn catch_up(&self) -> Result<bool, Error> {
        let moment = Instant::now();
        while !self.0.lock().has_all_before(moment)? {
            sleep(PING_PAUSE).await;
        }
        Ok(!self.0.lock().lacks_names)
    }
}

impl Names {
    /// All names, in batches of at most `count`.
    pub(super) fn batches(&self, count: usize) -> io::Result<impl Iterator<Item = io::Result<Vec<Bytes>>>> {
        let mut entries = self.entries.reader()?;
        let name = |entry: Vec<u8>| Bytes::copy_from_slice(EntryOrder::Directory.name(&entry));
        let mut names = from_fn(move || entries.next().map(|entry| entry.map(name)).transpose()).peekable();
        Ok(from_fn(move || names.peek().is_some().then(|| names.by_ref().take(count).collect())))
    }
}

impl Heard {
    fn add(&mut self, name: Bytes) -> Result<(), Error> {
        if name.len() > KEY_LEN_MAX {
            self.lacks_names = true;
            return Ok(());
        }
        let len = name.len() + NAME_OVERHEAD;
        if self.recent.insert(name) {
            self.recent_len += len;
        }
        if self.recent_len > RECENT_LEN_MAX { Ok(self.spill()?) } else { Ok(()) }
    }

    fn spill(&mut self) -> io::Result<()> {
        self.recent_len = 0;
        self.older_count += self.recent.len() as u64;
        std::mem::take(&mut self.recent).iter().try_for_each(|name| self.older.push(&entry_of(name)))
    }

    fn has_all_before(&mut self, moment: Instant) -> Result<bool, Error> {
        self.failure.take().map_or(Ok(self.as_of.iter().all(|as_of| *as_of >= moment)), Err)
    }

    /// The names, their number, and whether they are complete.
    fn take(&mut self) -> io::Result<(Sorter, u64, bool)> {
        self.spill()?;
        let entries = std::mem::replace(&mut self.older, Sorter::new(Some(EntryOrder::Directory)));
        Ok((entries, std::mem::take(&mut self.older_count), !std::mem::take(&mut self.lacks_names)))
    }
}

fn entry_of(name: &[u8]) -> Vec<u8> {
    KeyRecord { value: Value::string(Bytes::new()), revision: 0, timekeeper: 0 }.encode(name)
}

async fn listen_to_all(
    topology: &Topology,
    heard: &Weak<Mutex<Heard>>,
    started: &mut Option<oneshot::Sender<()>>,
) -> Result<(), Error> {
    let mut masters = Vec::new();
    for server in 0..topology.servers() {
        masters.push(subscribe(topology.connect(server).await?).await?);
    }
    started.take();
    try_join_all(masters.iter().enumerate().map(|(server, redis)| listen(server, redis, heard)))
        .await
        .map(drop)
}

/// With RESP3, the connection gets its own invalidations. So they end only if it does.
async fn subscribe(redis: Redis) -> Result<Redis, Error> {
    let ask = async |line: &str| redis.reply_to(&Vec::from_iter(line.split(' ').map(str::as_bytes))).await;
    let require = async |line: &str| match error_in(&ask(line).await?) {
        None => Ok(()),
        Some(reason) => Err(redis.peer.failed(&format!("it refuses {line} of Redis 6 ({reason})"))),
    };
    require("HELLO 3").await?;
    // By default, Redis limits only the buffer of a subscriber. That protects it from an import that is frozen.
    let _may_be_denied = ask("SUBSCRIBE __redis__:invalidate").await?;
    require("CLIENT TRACKING ON BCAST").await?;
    Ok(redis)
}

async fn listen(server: usize, redis: &Redis, heard: &Weak<Mutex<Heard>>) -> Result<(), Error> {
    let mut last_sent = None;
    while let Some(heard) = heard.upgrade() {
        let sent = Instant::now();
        redis.exchange(&[vec!["PING"]], async |replies| read_until_pong(replies, &heard).await).await?;
        // Redis broadcasts at the end of its event loop's turn, so a change may follow the first pong, but not the
        // second.
        if let Some(last_sent) = last_sent.replace(sent) {
            heard.lock().as_of[server] = last_sent;
        }
        sleep(PING_PAUSE).await;
    }
    Ok(())
}

async fn read_until_pong(replies: &mut Replies<'_>, heard: &Mutex<Heard>) -> Result<(), Error> {
    let peer = replies.peer;
    loop {
        let message = replies.whole().await?;
        if matches!(message, Reply::Status(_)) {
            return Ok(());
        }
        // An invalidation has names, or a null after a flush. Any other push has a text there.
        match peer.expect::<Vec<Reply>>(message)?.pop() {
            Some(Reply::Null) => heard.lock().lacks_names = true,
            Some(names @ Reply::Array(_)) => {
                let mut heard = heard.lock();
                peer.parse::<Vec<Bytes>>(names)?.into_iter().try_for_each(|name| heard.add(name))?;
            }
            Some(_) | None => {}
        }
    }
}
