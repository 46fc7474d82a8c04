//! The queues of clients that are blocked on a plain register, in order of arrival. Those of a bundle wait at its
//! writer.
//!
//! A key's queue watches the number of its elements. It wakes only as many clients as there are elements for, so a push
//! wakes one client of a thousand. Front ends do not know each other's queues: their first clients race.
//!
//! A stream has a queue for each group, and one for each id after which `XREAD` waits. These queues count the stream's
//! new entries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use dkvs_commands::{BlockingPop, Command, Reply, StreamRead};
use dkvs_core::keyspace::RegisterName;
use dkvs_metrics::{Budget, Permit};
use dkvs_transaction::failure::Failure;
use futures::StreamExt;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use crate::keyspace::atomic::Registers;

/// Limit on the keys that one command waits for, because each key needs a watch.
pub(crate) const KEYS_MAX: usize = 1_024;

/// The approximate memory of a queue entry, beside its key.
const WAITER_LEN: usize = 512;

pub(crate) struct Blocked {
    queues: Mutex<BTreeMap<QueueName, WaiterQueue>>,
    tickets: AtomicU64,
    /// The memory budget that the queue entries are charged to.
    waiter_bytes: Budget,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct QueueName {
    register: RegisterName,
    /// The encoded command that counts the key's elements.
    count_command: Bytes,
}

/// What a client waits for.
pub(crate) struct Wanted {
    /// Keys, each with the command that counts its elements.
    count_commands: Vec<(Bytes, Command)>,
    /// How many elements the client consumes, which are then not available to the clients behind it.
    count: usize,
    /// Whether the client is also woken if the counting command fails. A consumer must learn that its group is gone.
    wakes_on_error: bool,
}

struct WaiterQueue {
    /// The waiting clients, by ticket.
    waiters: BTreeMap<u64, QueuedWaiter>,
    /// The number of the key's elements, or the failure of the watch.
    len: Result<usize, Failure>,
    watch: AbortHandle,
}

/// One client's wait for one key.
struct QueuedWaiter {
    count: usize,
    is_woken: bool,
    notify: Arc<Notify>,
}

/// One client's entries in the queues of its keys, until it is dropped.
pub(crate) struct Waiter {
    blocked: Arc<Blocked>,
    names: Vec<QueueName>,
    ticket: u64,
    notify: Arc<Notify>,
}

impl Wanted {
    pub(crate) fn elements(pop: &BlockingPop) -> Self {
        let count_commands = pop.keys.iter().map(|key| (key.clone(), pop.length())).collect();
        Self { count_commands, count: pop.count.unwrap_or(1), wakes_on_error: false }
    }

    pub(crate) fn entries(read: &StreamRead) -> Result<Self, Failure> {
        let count_command =
            |(index, key): (_, &Bytes)| read.backlog(index).map(|backlog| (key.clone(), backlog));
        let count_commands = read.keys.iter().enumerate().map(count_command).collect::<Result<_, _>>()?;
        let is_consumer = read.group.is_some();
        Ok(Self {
            count_commands,
            // `XREAD` consumes nothing, so a new entry wakes all its readers.
            count: if is_consumer { read.count } else { 0 },
            wakes_on_error: is_consumer,
        })
    }
}

impl Blocked {
    pub(crate) fn new(waiter_bytes: Budget) -> Self {
        Self { queues: Mutex::default(), tickets: AtomicU64::new(0), waiter_bytes }
    }

    /// Returns the next ticket, which orders blocked commands by their arrival.
    pub(crate) fn ticket(&self) -> u64 {
        self.tickets.fetch_add(1, Ordering::Relaxed)
    }

    /// The number of clients that wait for this kind of pop on a key. A new client leaves one element for each.
    pub(crate) fn claimed(&self, register: RegisterName, pop: &BlockingPop) -> usize {
        let name = QueueName { register, count_command: pop.length().encode() };
        self.queues.lock().get(&name).map_or(0, |queue| queue.waiters.len())
    }

    /// Reserves the memory for a client's wait, in a bundle too.
    pub(crate) fn reserve(&self, wanted: &Wanted) -> Result<Permit, Failure> {
        let lens =
            wanted.count_commands.iter().map(|(key, command)| WAITER_LEN + key.len() + command.carried_len());
        self.waiter_bytes.try_take(lens.sum()).ok_or(Failure::NO_WAITER_MEMORY)
    }

    pub(crate) fn join(
        self: &Arc<Self>,
        registers: &Registers,
        Wanted { count_commands, count, wakes_on_error }: Wanted,
        db: u8,
        ticket: u64,
    ) -> Waiter {
        let mut names = Vec::with_capacity(count_commands.len());
        let notify = Arc::<Notify>::default();
        let mut queues = self.queues.lock();
        for (key, count_command) in count_commands {
            let name =
                QueueName { register: RegisterName { db, key }, count_command: count_command.encode() };
            let queue = queues.entry(name.clone()).or_insert_with(|| {
                let counts = registers.watch_count(&name.register, count_command);
                let watch =
                    tokio::spawn(self.clone().follow(name.clone(), counts, wakes_on_error)).abort_handle();
                WaiterQueue { waiters: BTreeMap::new(), len: Ok(0), watch }
            });
            queue.waiters.insert(ticket, QueuedWaiter { count, is_woken: false, notify: notify.clone() });
            queue.wake();
            names.push(name);
        }
        Waiter { blocked: self.clone(), names, ticket, notify }
    }

    async fn follow(
        self: Arc<Self>,
        name: QueueName,
        mut counts: BoxStream<'static, Result<Reply, Failure>>,
        wakes_on_error: bool,
    ) {
        while let Some(reply) = counts.next().await {
            let mut queues = self.queues.lock();
            // The queue may have been replaced, because an aborted task can still finish its current poll on another
            // thread.
            let Some(queue) = queues.get_mut(&name).filter(|queue| queue.watch.id() == tokio::task::id())
            else {
                return;
            };
            queue.len = match reply {
                Ok(Reply::Integer(len)) => Ok(usize::try_from(len).unwrap_or(0)),
                Ok(_) if wakes_on_error => Ok(usize::MAX),
                Ok(_) => Ok(0),
                Err(failure) => Err(failure),
            };
            queue.wake();
        }
    }
}

impl WaiterQueue {
    /// Wakes as many clients as there are elements for. After a failure it wakes the first, and each client that leaves
    /// wakes the next.
    fn wake(&mut self) {
        let mut left = *self.len.as_ref().unwrap_or(&1);
        for waiter in self.waiters.values_mut() {
            if left == 0 {
                break;
            }
            left = left.saturating_sub(waiter.count);
            waiter.is_woken = true;
            waiter.notify.notify_one();
        }
    }
}

impl Waiter {
    /// Waits until some key should have elements for this client, and returns the first such key.
    pub(crate) async fn woken(&self) -> Result<Bytes, Failure> {
        loop {
            let woken = |name: &QueueName| {
                let mut queues = self.blocked.queues.lock();
                let WaiterQueue { waiters, len, .. } = queues.get_mut(name)?;
                let is_woken = std::mem::take(&mut waiters.get_mut(&self.ticket)?.is_woken);
                if !is_woken || *len == Ok(0) {
                    return None;
                }
                Some(len.clone().map(|_| name.register.key.clone()))
            };
            if let Some(key) = self.names.iter().find_map(woken) {
                return key;
            }
            self.notify.notified().await;
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut queues = self.blocked.queues.lock();
        for name in &self.names {
            let Some(queue) = queues.get_mut(name) else { continue };
            queue.waiters.remove(&self.ticket);
            queue.wake();
            if queue.waiters.is_empty() {
                queue.watch.abort();
                queues.remove(name);
            }
        }
    }
}
