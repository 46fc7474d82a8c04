//! Checks a command, and then starts it, answers it, or queues it for `EXEC`.

use bytes::Bytes;
use tokio::time::Instant;

use super::io::WRITE_LEN;
use super::pipeline::UnderWay;
use super::{Connection, End};
use crate::commands::{COMMANDS, checked, refused};
use crate::failure::Failure;
use crate::footprint::Footprint;
use crate::protocol::Reply;
use crate::queue::Queue;
use crate::session::Replies;
use crate::spec::{Answer, Run, Spec};

impl Connection {
    /// Starts a command, which may still be in flight when this returns.
    pub(super) async fn begin(&mut self, arguments: Vec<Bytes>) -> Result<(), End> {
        if speaks_http(&arguments[0]) {
            tracing::warn!(
                client = %self.session.client.address,
                "a Redis client speaks HTTP, so its connection is closed: a web page may try to reach the keys"
            );
            return Err(End::Closed);
        }
        let spec = match checked(&arguments) {
            Ok(spec) => spec,
            Err((spec, failure)) => return self.reject(spec, failure).await,
        };
        if let Err(failure) = spec.check(&self.session) {
            return self.reject(Some(spec), failure).await;
        }
        self.session.client.about().command = spec.name;
        match (&mut self.queue, spec.run) {
            (Some(_), Run::Register) if spec.name == "watch" => {
                self.answer(Err(Failure::fixed("ERR WATCH inside MULTI is not allowed"))).await
            }
            (Some(_), Run::Register) => self.reject(Some(spec), refused(spec)).await,
            (Some(queue), Run::Keys(..) | Run::Session(_) | Run::Commands(_) | Run::Subcommand)
                if !matches!(spec.name, "quit" | "reset") =>
            {
                queue.push(spec, arguments).map_err(End::Protocol)?;
                self.session.client.about().queued = Some(queue.commands.len());
                self.answer(Ok(Reply::Status("QUEUED".into()))).await
            }
            _ => {
                if spec.name == "reset" {
                    self.queue = None;
                }
                self.execute(spec, arguments).await
            }
        }
    }

    /// Rejects a command. Inside `MULTI`, that also makes `EXEC` abort.
    async fn reject(&mut self, spec: Option<&'static Spec>, failure: Failure) -> Result<(), End> {
        let is_exec = spec.is_some_and(|spec| matches!(spec.run, Run::Exec));
        let failure = match &mut self.queue {
            _ if is_exec => {
                self.queue = None;
                let text = failure.into_text();
                Failure::new(format!(
                    "EXECABORT Transaction discarded because of: {}",
                    text.trim_start_matches("ERR ")
                ))
            }
            Some(queue) => {
                queue.is_broken = true;
                failure
            }
            None => failure,
        };
        self.answer(Err(failure)).await
    }

    async fn execute(&mut self, spec: &'static Spec, arguments: Vec<Bytes>) -> Result<(), End> {
        match spec.run {
            Run::Keys(access, start) => {
                let begun = Instant::now();
                let mut footprint = Footprint::new(spec, access, &arguments);
                self.make_way(&mut footprint).await?;
                let running = start(&self.session.keys, &arguments);
                let running = running.unwrap_or_else(|failure| Box::pin(std::future::ready(Err(failure))));
                let version = self.wants_reply().then_some(self.session.version);
                self.under_way.push_back(UnderWay { spec, footprint, running, begun, version });
                Ok(())
            }
            Run::Session(run) => {
                self.settle().await?;
                let front_end = self.session.keys.front_end.clone();
                let answer = run(&mut self.session, &front_end, &arguments);
                self.answer(answer).await
            }
            Run::Commands(run) => self.answer(run(COMMANDS, &arguments)).await,
            Run::Register | Run::Subcommand => self.answer(Err(refused(spec))).await,
            Run::Multi if self.queue.is_some() => {
                self.answer(Err(Failure::fixed("ERR MULTI calls can not be nested"))).await
            }
            Run::Multi => {
                self.queue = Some(Queue::default());
                self.session.client.about().queued = Some(0);
                self.answer(Ok(Reply::OK)).await
            }
            Run::Discard => {
                let answer = match self.queue.take() {
                    Some(_) => Ok(Reply::OK),
                    None => Err(Failure::fixed("ERR DISCARD without MULTI")),
                };
                self.session.client.about().queued = None;
                self.answer(answer).await
            }
            Run::Exec => self.exec().await,
        }
    }

    /// Runs the commands queued since `MULTI`. Their replies form one array.
    async fn exec(&mut self) -> Result<(), End> {
        self.session.client.about().queued = None;
        let Some(queue) = self.queue.take() else {
            return self.answer(Err(Failure::fixed("ERR EXEC without MULTI"))).await;
        };
        if queue.is_broken {
            let text = "EXECABORT Transaction discarded because of previous errors.";
            return self.answer(Err(Failure::fixed(text))).await;
        }
        self.settle().await?;
        if self.wants_reply() {
            self.output.begin_array(queue.commands.len());
        }
        self.session.keys.is_batch = true;
        for (spec, arguments) in queue.commands {
            Box::pin(self.execute(spec, arguments)).await?;
        }
        self.session.keys.is_batch = false;
        self.settle().await
    }

    /// Appends a reply that is ready.
    async fn answer(&mut self, answer: Answer) -> Result<(), End> {
        self.settle().await?;
        if self.wants_reply() {
            self.output.push(&answer.unwrap_or_else(Reply::from), self.session.version);
        }
        if self.output.len() >= WRITE_LEN {
            self.write().await?;
        }
        Ok(())
    }

    /// Whether the client wants the reply to this command (`CLIENT REPLY`).
    fn wants_reply(&mut self) -> bool {
        let (wants, next) = match self.session.replies {
            Replies::On => (true, Replies::On),
            Replies::Off => (false, Replies::Off),
            Replies::SkipNext => (false, Replies::Skip),
            Replies::Skip => (false, Replies::On),
        };
        self.session.replies = next;
        wants
    }
}

/// Detects an HTTP request. A web page can make a browser post commands to any port.
fn speaks_http(command: &[u8]) -> bool {
    command.eq_ignore_ascii_case(b"POST") || command.eq_ignore_ascii_case(b"Host:")
}
