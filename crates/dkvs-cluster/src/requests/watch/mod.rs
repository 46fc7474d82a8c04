//! Watches: requests that are parked at an owner until one of its copies changes.
//!
//! ```text
//!   commit ──> index: who watches this key? ──> session: mark it ──> parked request: read the copy, answer
//!   expiry ──> the session's timers ──────────────┘
//! ```
//! An owner reports only on its own copies. The client forms the quorums, and orders the states: see `dkvs::watch`.
//! [`dkvs_proto::message::watch`] has the messages. A *session* holds the keys that one client watches here, and a
//! *notice* describes this server's copy of one of them. A key is *marked* while it may have changed since its last
//! notice.
//!
//! Invariants:
//! - After a commit, the client gets a notice of any change. Reading a key unmarks it, and it is marked again if the
//!   next request does not acknowledge the answer.
//! - A session has one task. It serves the last request, and then ends the session unless another request comes.
//! - Nothing here is durable. After a restart or on a new ring, clients add their keys again.

mod session;

mod index;

mod notice;

pub(crate) mod budgets;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::rc::Rc;
use std::time::Duration;

use dkvs_net::Responder;
use dkvs_proto::codec::encoded_len;
use dkvs_proto::message::client::{ClientAnswer, Failure};
use dkvs_proto::message::watch::{Notice, Notices, PARKED_MAX, Watch};
use dkvs_proto::message::{Answer, Refusal};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::budgets::WatchBudgets;
use self::index::Index;
use self::notice::{Copies, Subject};
use self::session::{Arrival, Session};
use crate::requests::register::Registers;
use crate::shared::owners::Owners;

/// A session ends if no request follows an answer within this time.
const SESSION_IDLE_MAX: Duration = Duration::from_secs(5);

/// The client's endpoint, and its number for the session.
type SessionId = (u64, u64);

/// The sessions on one ring.
pub(crate) struct Watches {
    copies: Copies,
    budgets: WatchBudgets,
    index: Rc<Index>,
    sessions: RefCell<BTreeMap<SessionId, Served>>,
    answers: Cell<u64>,
    closed: CancellationToken,
}

struct Served {
    session: Rc<RefCell<Session>>,
    task: Option<AbortOnDropHandle<()>>,
}

impl Watches {
    pub(crate) fn new(owners: Rc<Owners>, registers: Rc<Registers>, budgets: WatchBudgets) -> Rc<Self> {
        let index = Rc::<Index>::default();
        owners.replica.observe(Rc::<Index>::downgrade(&index));
        Rc::new(Self {
            closed: owners.peers.over.child_token(),
            copies: Copies { owners, registers, start: Instant::now() },
            budgets,
            index,
            sessions: RefCell::default(),
            answers: Cell::new(0),
        })
    }

    /// Refuses the parked requests, so that a shutdown need not wait for them.
    pub(crate) fn close(&self) {
        self.closed.cancel();
    }

    /// Applies a watch request to its session, and parks it until there is a notice. The caller has checked role and
    /// ring.
    pub(crate) fn handle(self: &Rc<Self>, watch: &Watch, mut reply: Responder) {
        let added = watch.add.iter().map(|(id, interest)| Ok((*id, Subject::of(interest)?)));
        let added = match added.collect() {
            Ok(added) => added,
            Err(refusal) => return answer(reply, Err(refusal)),
        };
        let id = (reply.session(), watch.session);
        let mut sessions = self.sessions.borrow_mut();
        let served = match sessions.entry(id) {
            Entry::Occupied(served) => served.into_mut(),
            // The revision counts the client's changes to its set of keys. Only the first of them may begin a session.
            // The answer `None` tells the client that its session is lost.
            Entry::Vacant(_) if watch.revision != 1 || watch.add.is_empty() => {
                return answer(reply, Ok(None));
            }
            Entry::Vacant(vacant) => match Session::new(self.index.clone(), &self.budgets) {
                Some(session) => vacant.insert(Served { session: Rc::new(session.into()), task: None }),
                None => return answer(reply, Err(Refusal::Overloaded)),
            },
        };
        let arrival = served.session.borrow_mut().take(watch, added);
        match arrival {
            Arrival::Late => return,
            Arrival::Gap => return answer(reply, Ok(None)),
            Arrival::Repeated => reply.acknowledge(),
            Arrival::New => {}
        }
        reply.park();
        served.task =
            Some(AbortOnDropHandle::new(spawn_local(self.clone().serve(id, served.session.clone(), reply))));
    }

    async fn serve(self: Rc<Self>, id: SessionId, session: Rc<RefCell<Session>>, reply: Responder) {
        let notices = self.closed.run_until_cancelled(self.await_notices(&session)).await;
        let notices = self.copies.owners.peers.check().and(notices.ok_or(Refusal::Stopping));
        let number = self.answers.get() + 1;
        self.answers.set(number);
        session.borrow_mut().note_answer(number);
        answer(reply, notices.map(|notices| Some(Notices { number, notices })));
        self.closed.run_until_cancelled(sleep(SESSION_IDLE_MAX)).await;
        self.sessions.borrow_mut().remove(&id);
    }

    async fn await_notices(&self, session: &RefCell<Session>) -> Vec<(u64, Notice)> {
        let marks = session.borrow().marks.clone();
        let deadline = session.borrow().deadline;
        loop {
            let notices = self.notices(session).await;
            let pause = session.borrow_mut().mark_due(|clock| self.copies.now(clock));
            if !notices.is_empty() || Instant::now() >= deadline {
                return notices;
            }
            let _ = timeout_at(deadline.min(Instant::now() + pause.min(PARKED_MAX)), marks.any()).await;
        }
    }

    /// Reads the marked keys, until their notices fill a datagram.
    async fn notices(&self, session: &RefCell<Session>) -> Vec<(u64, Notice)> {
        let len_max = self.copies.owners.peers.endpoint.batch_capacity().bytes;
        let mut notices = Vec::from_iter(session.borrow().refused.iter().map(|id| (*id, Notice::Full)));
        let mut len = notices.iter().map(encoded_len).sum::<usize>();
        loop {
            let Some((id, subject)) = session.borrow_mut().next_marked() else { return notices };
            let reading = self.copies.read(&subject, len_max).await;
            let notice_len = encoded_len(&(id, &reading.notice));
            if len + notice_len > len_max && !notices.is_empty() {
                session.borrow().marks.put_back(id);
                return notices;
            }
            if session.borrow_mut().note_copy(id, &reading) {
                len += notice_len;
                notices.push((id, reading.notice));
            }
        }
    }
}

fn answer(reply: Responder, notices: Result<Option<Notices>, Refusal>) {
    let refused = |refusal| ClientAnswer::Failed(Failure::Refused(refusal));
    reply.send_owned(Answer::Client(notices.map_or_else(refused, ClientAnswer::Watched)));
}
