//! Transactions: `MULTI` on one key, and changes whose reply may be long.
//!
//! The front end has one transaction under way for each key. Those that arrive meanwhile run in order on one copy of
//! the value, and share the next write. So many connections on a hot key neither conflict nor each wait for a sync.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dkvs_commands::{Command, Reply, Slot};
use tokio::sync::oneshot;

use super::{Charged, FETCH_SHORT, Name, Registers};
use crate::failure::Failure;
use crate::reply_memory::{self, VALUES_LEN_MAX};

/// No further transaction joins a write once this many commands have run, or their replies have this many bytes.
const COMMANDS_MAX: usize = 4_096;
const REPLIES_LEN_MAX: usize = 16 << 20;

/// Each command comes with how often the client's reply will have its result, as in `MGET a a`.
pub(crate) type Commands = Vec<(Command, usize)>;

/// The replies to a transaction's commands. `None` if the watched key has changed, so that none ran.
type Replies = Option<Vec<Reply>>;

/// For each key with a transaction under way, those that have arrived since.
#[derive(Default)]
pub(super) struct Waiting(Mutex<HashMap<Name, Vec<Transaction>>>);

struct Transaction {
    commands: Commands,
    /// The version that `WATCH` has seen.
    watched: Option<u64>,
    caller: oneshot::Sender<Result<Charged<Replies>, Failure>>,
}

impl Registers {
    /// Runs `commands` in one step, if the register still has the `watched` version.
    pub(crate) async fn transact(
        self: &Arc<Self>,
        name: Name,
        commands: Commands,
        watched: Option<u64>,
    ) -> Result<Charged<Replies>, Failure> {
        let (caller, outcome) = oneshot::channel();
        let transaction = Transaction { commands, watched, caller };
        match self.waiting.lock().entry(name) {
            Entry::Occupied(mut waiting) => waiting.get_mut().push(transaction),
            Entry::Vacant(vacant) => {
                tokio::spawn(self.clone().run_all(vacant.key().clone()));
                vacant.insert(vec![transaction]);
            }
        }
        outcome.await.map_err(|_| Failure::STOPPING)?
    }

    async fn run_all(self: Arc<Self>, name: Name) {
        let mut transactions = VecDeque::new();
        loop {
            {
                let mut waiting = self.waiting.lock();
                transactions.extend(waiting.get_mut(&name).map(std::mem::take).unwrap_or_default());
                if transactions.is_empty() {
                    waiting.remove(&name);
                    return;
                }
            }
            self.run_some(&name, &mut transactions).await;
        }
    }

    /// Answers a non-empty prefix of `transactions` with one write.
    async fn run_some(&self, name: &Name, transactions: &mut VecDeque<Transaction>) {
        let mut outcomes = Vec::new();
        if let Err(failure) = self.write(name, transactions.make_contiguous(), &mut outcomes).await {
            // Without the value, none could run.
            let failed = if outcomes.is_empty() { transactions.len() } else { outcomes.len() };
            outcomes = vec![Err(failure); failed];
        }
        for (transaction, outcome) in transactions.drain(..outcomes.len()).zip(outcomes) {
            let charged = outcome.map(|replies| {
                let charge = reply_memory::charge(&self.budget, transaction.len(&replies));
                (replies, charge)
            });
            // A connection may have ended meanwhile.
            drop(transaction.caller.send(charged));
        }
    }

    /// Leaves the outcomes of the last attempt in `outcomes`, also if its write has failed.
    async fn write(
        &self,
        name: &Name,
        transactions: &[Transaction],
        outcomes: &mut Vec<Result<Replies, Failure>>,
    ) -> Result<(), Failure> {
        if self.budget.is_overdrawn()
            && matches!(self.store.run(name, &FETCH_SHORT, None).await?.result, Reply::Integer(_))
        {
            reply_memory::admit(&self.budget).await?;
        }
        let carried = transactions
            .iter()
            .flat_map(|transaction| &transaction.commands)
            .map(|(command, _)| command.carried_len())
            .max();
        let turn = self.backpressure.write_turn(carried.unwrap_or(0).max(self.transacted_len.get())).await;
        let outcomes = Mutex::new(outcomes);
        let body = |mut slot: Slot, version| -> futures::future::BoxFuture<'_, Slot> {
            self.transacted_len.saw(slot.value.as_ref().map_or(0, |value| value.bytes.len()));
            **outcomes.lock().unwrap_or_else(PoisonError::into_inner) =
                run_prefix(transactions, &mut slot, version);
            Box::pin(std::future::ready(slot))
        };
        Ok(self.store.transact(name, &body, turn.as_ref().map(|turn| turn.timeout)).await?)
    }
}

fn run_prefix(transactions: &[Transaction], slot: &mut Slot, version: u64) -> Vec<Result<Replies, Failure>> {
    let (mut outcomes, mut commands, mut replies_len) = (Vec::new(), 0, 0);
    for transaction in transactions {
        let outcome = transaction.run(slot, version);
        commands += transaction.commands.len();
        replies_len += outcome.as_ref().map_or(0, |replies| transaction.len(replies));
        outcomes.push(outcome);
        if commands >= COMMANDS_MAX || replies_len >= REPLIES_LEN_MAX {
            break;
        }
    }
    outcomes
}

impl Transaction {
    /// `version` is that of the slot before any transaction changed it.
    fn run(&self, slot: &mut Slot, version: u64) -> Result<Replies, Failure> {
        if self.watched.is_some_and(|watched| watched != version || slot.is_changed) {
            return Ok(None);
        }
        let (before, mut replies, mut replies_len) =
            (slot.clone(), Vec::with_capacity(self.commands.len()), 0);
        for (command, count) in &self.commands {
            let reply = command.run(slot);
            replies_len += reply.carried_len() * count;
            if replies_len > VALUES_LEN_MAX {
                *slot = before;
                return Err(Failure::aborted(format_args!(
                    "its replies have more than {VALUES_LEN_MAX} bytes"
                )));
            }
            replies.push(reply);
        }
        Ok(Some(replies))
    }

    /// The bytes of values that the client will get.
    fn len(&self, replies: &Replies) -> usize {
        replies
            .iter()
            .flatten()
            .zip(&self.commands)
            .map(|(reply, (_, count))| reply.carried_len() * count)
            .sum()
    }
}

impl Waiting {
    fn lock(&self) -> MutexGuard<'_, HashMap<Name, Vec<Transaction>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use dkvs::register::{VALUE_LEN_MAX, Value};
    use dkvs_commands::StringCommand;

    use super::*;

    const INCR: Command = Command::Add { by: 1, ttl_ms: None };
    const GET: Command = Command::String(StringCommand::Get);

    fn transaction(commands: Vec<Command>, watched: Option<u64>) -> Transaction {
        let commands = commands.into_iter().map(|command| (command, 1)).collect();
        Transaction { commands, watched, caller: oneshot::channel().0 }
    }

    #[test]
    fn a_watch_sees_the_changes_of_transactions_that_share_its_write() {
        let table = [(INCR, Some(6)), (GET, Some(7)), (INCR, Some(7)), (INCR, Some(7)), (INCR, None)];
        let transactions = table.map(|(command, watched)| transaction(vec![command], watched));
        let replies = [None, Some(Reply::Nil), Some(Reply::Integer(1)), None, Some(Reply::Integer(2))];
        let outcomes = run_prefix(&transactions, &mut Slot::new(None, 0), 7);
        assert_eq!(outcomes, replies.map(|reply| Ok(reply.map(|reply| vec![reply]))));
    }

    #[test]
    fn long_replies_end_a_write_and_too_long_ones_undo_their_transaction() {
        let value = Value::string(bytes::Bytes::from(vec![0; VALUE_LEN_MAX]));
        let set = Command::Store { value: Some(value.clone()), ttl_ms: Some(1) };
        let too_long = [vec![set], vec![GET; VALUES_LEN_MAX / VALUE_LEN_MAX + 1]].concat();
        let commands = [too_long, vec![GET; REPLIES_LEN_MAX / VALUE_LEN_MAX], vec![Command::DELETE]];
        let mut slot = Slot::new(Some(value), 0);
        let outcomes = run_prefix(&commands.map(|commands| transaction(commands, None)), &mut slot, 1);
        assert_eq!(outcomes.iter().map(Result::is_ok).collect::<Vec<_>>(), [false, true]);
        assert!(!slot.is_changed && slot.value.is_some_and(|value| value.expires.is_none()));
    }
}
