//! Finds the writer of a bundle, or claims that role.
//!
//! A change of the writer costs a fold of the log, and all that clients have cached. So a front end claims only after
//! the writer was silent on all [routes](crate::relay), or has said that its term is over.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use dkvs_commands::Slot;
use dkvs_commands::transaction::{AttemptPages, Claim, WriterHeader, claim, read_header};
use dkvs_core::keyspace::RegisterName;
use dkvs_core::membership::features::WRITERS_PROTOCOL;
use dkvs_core::numbering;
use dkvs_driver::Error;
use dkvs_driver::attempt::RegisterTransaction;
use tokio::time::{Instant, sleep};

use crate::failure::{Failure, FailureKind};
use crate::jobs::absent_keys::AbsentKeys;
use crate::queue::Queue;
use crate::relay::{Exit, OwnSession, Route, Sessions};
use crate::writer::state::Tip;
use crate::writer::term::Term;
use crate::{RETRY_PAUSE, Transactions};

/// How long a front end goes without a term after it could not claim one.
const EXCUSE: Duration = Duration::from_secs(1);

/// What a front end has found in a bundle.
enum Found {
    /// Another front end is the writer, and answers.
    Writer(Route),
    /// This one has claimed the bundle.
    Claimed(Term, Tip),
    /// The term has changed meanwhile, so the search begins again.
    Rival,
    /// No term is possible now.
    Nobody,
}

impl Transactions {
    /// Relays the queue for as long as another front end is the writer. Returns once this one may run commands, or has
    /// none.
    pub(super) async fn find_role(self: &Arc<Self>, queue: &mut Queue<'_>, session: &mut OwnSession) {
        let mut invitation = None;
        let mut failing_since = None;
        queue.drop_withdrawn();
        while invitation.is_some() || !queue.waiting.is_empty() || self.has_listeners(queue) {
            let count = queue.waiting.len();
            let found = match invitation.take() {
                Some(term) => self.claim(&queue.name, Some(term)).await,
                None => self.find_writer(&queue.name).await,
            };
            match found {
                Ok(Found::Writer(route)) => {
                    failing_since = None;
                    let term = route.term;
                    match self.relay(queue, session, route).await {
                        Exit::Idle | Exit::Ended => {}
                        Exit::Invited => invitation = Some(term),
                        Exit::Failed => sleep(RETRY_PAUSE).await,
                    }
                }
                Ok(Found::Claimed(term, tip)) => return self.begin_term(queue, session, term, tip).await,
                Ok(Found::Rival) => {}
                // The reservation of a dead writer's long step ends soon, and only a writer has the receipts.
                Err(failure) if failure.kind() == FailureKind::Held && queue.has_relayed() => {
                    sleep(RETRY_PAUSE).await;
                }
                Err(failure) if failure.is_outage() => {
                    queue.fail_in_outage(
                        count,
                        &failure,
                        failing_since.get_or_insert_with(Instant::now).elapsed(),
                    );
                    sleep(RETRY_PAUSE).await;
                }
                Ok(Found::Nobody) | Err(_) => {
                    session.abandon(queue);
                    queue.writer.is_lost = false;
                    queue.writer.excused_until = Some(Instant::now() + EXCUSE);
                    return;
                }
            }
            queue.take_arrivals();
            self.take_impatient(queue);
            queue.drop_withdrawn();
        }
    }

    async fn find_writer(&self, name: &RegisterName) -> Result<Found, Failure> {
        let mut opened = self.cluster.register_named(name, None).open().await?;
        if !self.cluster.ring().features().speaks(WRITERS_PROTOCOL) {
            return Ok(Found::Nobody);
        }
        let Some(header) = opened.writer().await? else { return self.claim(name, None).await };
        let own_name = self.hooks.own_name().await;
        if header.server == own_name {
            // Two front ends that nobody can reach would replace each other for ever.
            if own_name.is_empty() {
                return Ok(Found::Nobody);
            }
        } else if let Some(route) = self.find_route(name.db, &header, opened.version).await {
            return Ok(Found::Writer(route));
        }
        self.claim(name, Some(header.term)).await
    }

    /// Begins a new term, if the bundle still has the `replaced` one.
    async fn claim(&self, name: &RegisterName, replaced: Option<u64>) -> Result<Found, Failure> {
        let server = self.hooks.own_name().await;
        let mut transaction = RegisterTransaction::new(self.cluster.register_named(name, None).unless_held());
        loop {
            let snapshot = transaction.read().await?;
            let bundle = snapshot.slot.value.as_ref();
            let Some(before) = transaction.run(|pages| ready(read_header(bundle, &pages))).await? else {
                continue;
            };
            let before = before?;
            if before.as_ref().map(|before| before.term) != replaced {
                transaction.abandon().await;
                return Ok(Found::Rival);
            }
            // A restore replaces a bundle as a whole, so one without a header may have had any earlier session.
            let forgotten_before = before.map_or(snapshot.version + 1, |before| before.forgotten_before);
            let header = WriterHeader { term: snapshot.version, forgotten_before, server: server.clone() };
            let rewrite = |pages: AttemptPages| ready(claim(bundle, &header, &pages));
            let Some(claim) = transaction.run(rewrite).await? else { continue };
            let Claim { value, changes, sessions } = claim?;
            // An origin may read the new header before this front end learns that its claim is decided.
            let sessions = Sessions::new(name.db, header, sessions, self.mailbox(name.db).clone());
            *self.mailbox(name.db).sessions.lock() = Some(sessions.clone());
            let slot = Slot { is_changed: true, ..Slot::new(Some(value.clone()), snapshot.slot.now) };
            let sent = transaction.end(slot, changes).await;
            let Ok(Some(version)) = sent else {
                sessions.end();
                sent.map_err(failure_of_claim)?;
                continue;
            };
            let term = Term { version, sessions, absent_keys: AbsentKeys::new(version) };
            return Ok(Found::Claimed(term, Tip { value: Some(value), version, expiring_count: None }));
        }
    }

    async fn begin_term(&self, queue: &mut Queue<'_>, session: &mut OwnSession, term: Term, tip: Tip) {
        tracing::debug!(
            db = numbering::number_of_stored(queue.name.db),
            "this front end has become the writer of a bundle"
        );
        if queue.writer.tip.replace(tip).is_none_or(|before| before.version != term.sessions.term) {
            self.lose_track(queue).await;
        }
        session.settle(queue, &term.sessions, self);
        queue.writer.term = Some(term);
        queue.writer.is_lost = false;
        queue.writer.failed_at = None;
    }
}

/// A claim that a full disk has refused is no outage, even if some owner has stored it.
fn failure_of_claim(error: Error) -> Failure {
    if let Error::Unknown(report) = error { Error::Unavailable(report).into() } else { error.into() }
}
