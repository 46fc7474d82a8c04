//! The commands that subscribe and unsubscribe, and the delivery of messages to a subscriber.

use bytes::Bytes;
use dkvs_proto::message::front_end::TopicKind;
use dkvs_resp::Reply;
use tokio::time::Instant;

use super::io::WRITE_LEN;
use super::{Connection, End};
use crate::commands::spec::Spec;
use crate::pubsub::Subscriber;

impl Connection {
    /// `SUBSCRIBE`, `PSUBSCRIBE` and `SSUBSCRIBE`
    pub(super) async fn subscribe(
        &mut self,
        spec: &Spec,
        kind: TopicKind,
        arguments: &[Bytes],
    ) -> Result<(), End> {
        self.flush_pipeline().await?;
        let begun = Instant::now();
        let subscribed = arguments[1..].iter().try_for_each(|name| {
            self.session.subscriber().subscribe(kind, name)?;
            self.confirm(spec, kind, Reply::Bulk(name.clone()));
            Ok(())
        });
        self.session.front_end().peers.announce(self.session.client.id).await;
        self.log_if_slow(spec, arguments, begun.elapsed());
        self.show(spec, arguments, subscribed.as_ref().err());
        if let Err(failure) = subscribed {
            return self.answer(Err(failure)).await;
        }
        // A confirmation is sent whatever `CLIENT REPLY` says, but it counts as the reply to skip.
        self.advance_reply_mode();
        Ok(())
    }

    /// `UNSUBSCRIBE`, `PUNSUBSCRIBE` and `SUNSUBSCRIBE`: without names, they end all subscriptions of their kind.
    pub(super) async fn unsubscribe(
        &mut self,
        spec: &Spec,
        kind: TopicKind,
        arguments: &[Bytes],
    ) -> Result<(), End> {
        self.flush_pipeline().await?;
        let begun = Instant::now();
        let mut names = arguments[1..].to_vec();
        if names.is_empty()
            && let Some(subscriber) = &self.session.subscriber
        {
            names = subscriber.names(kind);
        }
        if names.is_empty() {
            self.confirm(spec, kind, Reply::Null);
        }
        for name in names {
            if let Some(subscriber) = &mut self.session.subscriber {
                subscriber.unsubscribe(kind, &name);
            }
            // Pending messages are delivered first, because none may follow the confirmation. The exception is `EXEC`,
            // inside whose reply no message may appear.
            if !self.session.caller.is_in_exec {
                self.deliver().await?;
            }
            self.confirm(spec, kind, Reply::Bulk(name));
        }
        self.session.subscriber.take_if(|subscriber| subscriber.is_empty());
        self.advance_reply_mode();
        self.show(spec, arguments, None);
        self.log_if_slow(spec, arguments, begun.elapsed());
        Ok(())
    }

    /// Appends the messages that are queued now. It ignores later ones, which must not delay the client's requests.
    pub(super) async fn deliver(&mut self) -> std::io::Result<()> {
        for _ in 0..self.session.subscriber.as_deref().map_or(0, Subscriber::waiting) {
            if let Some(message) = self.session.subscriber.as_deref().and_then(Subscriber::pop) {
                self.output.push(&message, self.session.version);
            }
            if self.output.len() >= WRITE_LEN {
                self.write().await?;
            }
        }
        Ok(())
    }

    fn confirm(&mut self, spec: &Spec, kind: TopicKind, name: Reply) {
        let count = self.session.subscriber.as_ref().map_or(0, |subscriber| subscriber.count(kind));
        let parts = vec![Reply::text(spec.name), name, Reply::count(count)];
        self.output.push(&Reply::Push(parts), self.session.version);
    }
}
