//! Hears the names of the keys that change in a Redis, through `CLIENT TRACKING` with broadcasts.
//!
//! Managed services allow that, unlike replication and keyspace notifications. Messages that wait in Redis count against its
//! memory, so a thread of its own reads them, whatever the import is doing. Many names go to a temporary file.

use std::collections::HashSet;
use std::io;
use std::iter::from_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use dkvs::Bytes;
use dkvs::register::Value;
use dkvs_commands::EntryOrder;
use dkvs_commands::transaction::KeyRecord;
use dkvs_core::limits::KEY_LEN_MAX;
use dkvs_resp::Reply;
use futures::future::try_join_all;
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

/// The keys that have changed since the last call of [`Listener::take`]. Broadcasts do not tell their databases.
pub(super) struct Changes {
    /// Entries of a directory, so that the keys of a batch share their pages. Some may repeat.
    entries: Sorted,
    pub(super) count: u64,
    /// All changes before this moment have been heard.
    pub(super) as_of: Instant,
}

struct Heard {
    recent: HashSet<Bytes>,
    recent_len: usize,
    older: Sorter,
    older_count: u64,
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
                lock(&heard).failure = ended.err();
            }
        };
        std::thread::Builder::new().name("listener".into()).spawn(run).map_err(no_thread)?;
        // A failure drops the sender, after it is recorded.
        let _has_started = has_started.await;
        let failure = lock(&heard).failure.take();
        failure.map_or(Ok(Self(heard)), Err)
    }

    /// Waits until all changes before `moment` are heard, and takes them. Fails if some may have been missed.
    pub(super) async fn take(&self, moment: Instant) -> Result<Changes, Error> {
        loop {
            let taken = lock(&self.0).take(moment)?;
            if let Some((entries, count, as_of)) = taken {
                return Ok(Changes { entries: entries.finish()?, count, as_of });
            }
            sleep(PING_PAUSE).await;
        }
    }
}

impl Changes {
    pub(super) fn names(&self) -> io::Result<impl Iterator<Item = io::Result<Bytes>>> {
        let mut entries = self.entries.reader()?;
        let name = |entry: Vec<u8>| Bytes::copy_from_slice(EntryOrder::Directory.name(&entry));
        Ok(from_fn(move || entries.next().map(|entry| entry.map(name)).transpose()))
    }
}

impl Heard {
    fn add(&mut self, name: Bytes) -> Result<(), Error> {
        if name.len() > KEY_LEN_MAX {
            return Err(Error::Redis(format!("a key with a name of more than {KEY_LEN_MAX} bytes")));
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
        let record = KeyRecord { value: Value::string(Bytes::new()), revision: 0, timekeeper: 0 };
        std::mem::take(&mut self.recent).iter().try_for_each(|name| self.older.push(&record.encode(name)))
    }

    fn take(&mut self, moment: Instant) -> Result<Option<(Sorter, u64, Instant)>, Error> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let Some(&as_of) = self.as_of.iter().min().filter(|as_of| **as_of >= moment) else { return Ok(None) };
        self.spill()?;
        let entries = std::mem::replace(&mut self.older, Sorter::new(Some(EntryOrder::Directory)));
        Ok(Some((entries, std::mem::take(&mut self.older_count), as_of)))
    }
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

/// The connection gets its own invalidations, so they end only if it does.
async fn subscribe(redis: Redis) -> Result<Redis, Error> {
    let ask = async |line: &str| {
        let reply = redis.reply_to(&Vec::from_iter(line.split(' ').map(str::as_bytes))).await?;
        let Some(reason) = error_in(&reply) else { return Ok(reply) };
        Err(redis.peer.failed(&format!(
            "--follow needs {line}, as in Redis 6 and later. Allow it, or stop the application and import without \
             --follow: {reason}"
        )))
    };
    let id: u64 = redis.peer.parse(ask("CLIENT ID").await?)?;
    ask(&format!("CLIENT TRACKING ON BCAST REDIRECT {id}")).await?;
    ask("SUBSCRIBE __redis__:invalidate").await?;
    Ok(redis)
}

async fn listen(server: usize, redis: &Redis, heard: &Weak<Mutex<Heard>>) -> Result<(), Error> {
    let mut last_sent = None;
    while let Some(heard) = heard.upgrade() {
        let sent = Instant::now();
        redis.exchange(&[vec!["PING"]], async |replies| read_until_pong(replies, &heard).await).await?;
        // Redis broadcasts at the end of its event loop's turn, so a change may follow the first pong, but not the second.
        if let Some(last_sent) = last_sent.replace(sent) {
            lock(&heard).as_of[server] = last_sent;
        }
        sleep(PING_PAUSE).await;
    }
    Ok(())
}

async fn read_until_pong(replies: &mut Replies<'_>, heard: &Mutex<Heard>) -> Result<(), Error> {
    let peer = replies.peer;
    loop {
        let mut message: Vec<Reply> = peer.expect(replies.whole().await?)?;
        match (message.pop(), message.len()) {
            (Some(Reply::Bulk(_)), 1) => return Ok(()),
            (Some(Reply::Null), 2) => return Err(peer.failed("a database was flushed")),
            (Some(names @ Reply::Array(_)), 2) => {
                let mut heard = lock(heard);
                peer.parse::<Vec<Bytes>>(names)?.into_iter().try_for_each(|name| heard.add(name))?;
            }
            _ => return Err(peer.bad_reply()),
        }
    }
}

fn lock(heard: &Mutex<Heard>) -> MutexGuard<'_, Heard> {
    heard.lock().unwrap_or_else(PoisonError::into_inner)
}
