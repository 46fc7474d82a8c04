//! `WATCH` and `EXEC`.
//!
//! If all queued commands that touch a key touch the same register, they run as one transaction on it. Otherwise they
//! are a batch, which others may see half done. A batch cannot honor a `WATCH`, so after one it is refused.

use bytes::Bytes;
use tokio::time::Instant;

use super::pipeline::outcome;
use super::{Connection, End};
use crate::databases::Keyspace;
use crate::failure::Failure;
use crate::plan::Finish;
use crate::protocol::Reply;
use crate::queue::Queued;
use crate::registers::{Commands, Name};
use crate::session::Watch;
use crate::spec::{Answer, Handler, Run};

/// The queued commands, as a transaction on one register.
struct Transaction {
    name: Name,
    commands: Commands,
    /// One for each queued command.
    parts: Vec<Part>,
}

enum Part {
    /// It is the next of the transaction's commands.
    Command(Finish),
    /// Its arguments are wrong.
    Wrong(Failure),
    /// It touches no key, and runs after the transaction.
    Keyless,
}

impl Connection {
    /// `WATCH key [key …]`
    pub(super) async fn watch(&mut self, keys: &[Bytes]) -> Answer {
        let keyspace = self.keyspace(self.session.db).await;
        if keyspace == Ok(Keyspace::Quorum) {
            return Err(self.session.keys.front_end.refuse("WATCH"));
        }
        // A client may send `EXEC` before it reads an error here, so that must not run unguarded.
        let before = self.session.watch.replace(Box::new(Watch::Failed { is_told: false }));
        let db = keyspace.map(|_| self.session.db)?;
        // Copy the key, because a slice would pin the whole request buffer.
        let name = Name { db, key: Bytes::copy_from_slice(&keys[0]) };
        let is_one_key = keys.iter().all(|key| *key == name.key);
        let version = match before.map(|watch| *watch) {
            None | Some(Watch::Failed { is_told: true }) if is_one_key => {
                self.session.keys.front_end.registers.store.version(&name).await?
            }
            Some(Watch::Key(watched, version)) if is_one_key && watched == name => version,
            Some(Watch::Failed { is_told: false }) => {
                return Err(Failure::fixed("ERR an earlier WATCH has failed: send UNWATCH first"));
            }
            None | Some(Watch::Key(..) | Watch::Failed { .. }) => {
                return Err(Failure::fixed(
                    "ERR WATCH takes one key here: DKVS cannot check several keys in one step",
                ));
            }
        };
        self.session.watch = Some(Box::new(Watch::Key(name, version)));
        Ok(Reply::OK)
    }

    /// Runs the commands queued since `MULTI`. Their replies form one array.
    pub(super) async fn exec(&mut self) -> Result<(), End> {
        if self.queue.is_none() {
            return self.answer(Err(Failure::fixed("ERR EXEC without MULTI"))).await;
        }
        let watch = self.session.watch.take();
        let Some(queue) = self.end_multi().filter(|queue| !queue.is_broken) else {
            let text = "EXECABORT Transaction discarded because of previous errors.";
            return self.answer(Err(Failure::fixed(text))).await;
        };
        let (name, watched) = match watch.map(|watch| *watch) {
            None => (None, None),
            Some(Watch::Key(name, version)) => (Some(name), Some(version)),
            Some(Watch::Failed { .. }) => {
                return self.answer(Err(Failure::aborted("a WATCH has failed"))).await;
            }
        };
        self.settle().await?;
        match self.as_transaction(&queue.commands, name).await {
            // A single command is atomic by itself.
            Some(transaction) if watched.is_some() || transaction.commands.len() > 1 => {
                self.transact(transaction, watched, queue.commands).await
            }
            None if watched.is_some() => {
                let reason = "after WATCH all commands must have the watched key and no other: DKVS cannot change \
                              several keys in one step";
                self.answer(Err(Failure::aborted(reason))).await
            }
            None | Some(_) => {
                self.begin_replies(queue.commands.len());
                for queued in queue.commands {
                    self.execute_queued(queued).await?;
                }
                self.settle().await
            }
        }
    }

    /// `None` unless the commands and the watched key, `name`, come to exactly one register.
    async fn as_transaction(&mut self, queued: &[Queued], mut name: Option<Name>) -> Option<Transaction> {
        let (mut commands, mut parts) = (Vec::new(), Vec::new());
        for Queued { spec, db, arguments } in queued {
            if spec.operation().is_none() {
                parts.push(Part::Keyless);
                continue;
            }
            let Run::Keys(_, Handler::Both(plan, _) | Handler::Reads(plan) | Handler::Atomic(plan)) =
                spec.run
            else {
                return None;
            };
            let Ok(Keyspace::Atomic(db)) = self.keyspace(*db).await else { return None };
            parts.push(match plan(arguments) {
                Ok(plan) => {
                    let [step] = plan.steps.into_inner().ok()?;
                    let own = Name { db, key: step.key };
                    if *name.get_or_insert_with(|| own.clone()) != own {
                        return None;
                    }
                    commands.push((step.command, step.count));
                    Part::Command(plan.finish)
                }
                Err(failure) => Part::Wrong(failure),
            });
        }
        Some(Transaction { name: name?, commands, parts })
    }

    async fn transact(
        &mut self,
        transaction: Transaction,
        watched: Option<u64>,
        queued: Vec<Queued>,
    ) -> Result<(), End> {
        let (Transaction { name, commands, parts }, begun) = (transaction, Instant::now());
        let front_end = self.session.keys.front_end.clone();
        let count = |queued: &Queued, answer: &Answer| {
            if let Some(operation) = queued.spec.operation() {
                front_end.config.metrics.answered(operation, outcome(answer), begun.elapsed());
            }
        };
        self.session.keys.unsettled.add_register();
        let (replies, _charge) = match front_end.registers.transact(name, commands, watched).await {
            Ok((Some(replies), charge)) => (replies, charge),
            Ok((None, _)) => return self.answer(Ok(Reply::NullArray)).await,
            Err(failure) => {
                let answer = Err(failure);
                queued.iter().for_each(|queued| count(queued, &answer));
                return self.answer(answer).await;
            }
        };
        self.begin_replies(parts.len());
        let mut replies = replies.into_iter();
        for (part, queued) in parts.into_iter().zip(queued) {
            let answer = match part {
                Part::Command(finish) => finish(replies.next().as_slice()),
                Part::Wrong(failure) => Err(failure),
                Part::Keyless => {
                    self.execute_queued(queued).await?;
                    continue;
                }
            };
            count(&queued, &answer);
            self.answer(answer).await?;
        }
        self.settle().await
    }

    fn begin_replies(&mut self, count: usize) {
        if self.wants_reply() {
            self.output.begin_array(count);
        }
    }

    async fn execute_queued(&mut self, Queued { spec, arguments, .. }: Queued) -> Result<(), End> {
        self.session.keys.is_batch = true;
        Box::pin(self.execute(spec, arguments)).await?;
        self.session.keys.is_batch = false;
        Ok(())
    }
}
