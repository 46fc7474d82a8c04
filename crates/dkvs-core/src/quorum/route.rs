//! Failover between coordinators: which server gets an operation next.
//!
//! A client tries one server after another until one answers. So does a server that forwards a put. A read can always
//! be retried. A write must not be applied twice, and above all not after the client's next write. So each failed
//! attempt at a write raises two questions:
//!
//! ```text
//!                                    may it have been done?   may it still be begun?   then
//!   no server there, or overloaded   no                       no                       ask the next server
//!   silent for a while               yes                      no: it has expired       ask the next server
//!   connection broken                yes                      yes                      stop
//! ```
//! A write that may have been applied ends with an unknown outcome. A later refusal does not change that, because an
//! earlier server may have applied it.
//!
//! # Invariants
//! - A write moves to the next server only if no earlier server can still begin it.
//! - Each server is asked once.
//!
//! The caller chooses the order of the servers, and how long to wait for each.

use crate::ring::servers::ServerIndex;

/// The failover state of one operation.
#[derive(Clone, Debug)]
pub struct Route {
    /// The servers left to try, in order.
    servers: std::vec::IntoIter<ServerIndex>,
    is_write: bool,
    maybe_done: bool,
    may_begin: bool,
}

/// The reply of one server, or its silence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteReply {
    /// The server has coordinated the operation, and reports the result.
    Coordinated,
    /// The server refuses the operation, and every other server would refuse it too. It has done nothing.
    Refused,
    /// The server cannot accept the operation now, but another one may. It has done nothing.
    Unable,
    /// The reply does not match the request. The server may have done anything.
    Nonsense,
    /// The server has not answered.
    Unanswered {
        /// Whether the server may have begun the operation.
        maybe_done: bool,
        /// Whether the server may still begin the operation.
        may_begin: bool,
    },
}

/// The outcome of an operation that got no final reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// No server has done the operation, and none will. This is always the outcome of a read.
    NotDone,
    /// A server may have done the write. None will begin it any more.
    MaybeDone,
    /// A server may have done the write, or may still begin it.
    MayBegin,
}

impl Route {
    /// An operation that may be sent to these servers, the best one first.
    #[must_use]
    pub fn new(servers: Vec<ServerIndex>, is_write: bool) -> Self {
        Self { servers: servers.into_iter(), is_write, maybe_done: false, may_begin: false }
    }

    /// The server to ask next. `None` when all were asked, or when one of them may still begin a write.
    pub fn next_server(&mut self) -> Option<ServerIndex> {
        if self.may_begin { None } else { self.servers.next() }
    }

    /// Records a server's reply. Returns whether it ends the operation.
    ///
    /// `maybe_done_before` means that the server restarted during the call. The reply then covers only the new process:
    /// the old one may have begun the operation, and other servers may still be working on it.
    pub fn heard(&mut self, reply: RouteReply, maybe_done_before: bool) -> bool {
        if !self.is_write {
            return matches!(reply, RouteReply::Coordinated | RouteReply::Refused);
        }
        self.maybe_done |= maybe_done_before;
        match reply {
            RouteReply::Coordinated => return true,
            RouteReply::Refused if !self.maybe_done => return true,
            // An earlier attempt may have done the write, so the refusal is not its outcome. But all other servers
            // would refuse too, so `may_begin` ends the failover.
            RouteReply::Refused => self.may_begin = true,
            // After a restart, other servers may still be working on what the old process began.
            RouteReply::Unable => self.may_begin = maybe_done_before,
            RouteReply::Nonsense => self.maybe_done = true,
            RouteReply::Unanswered { maybe_done, may_begin } => {
                self.maybe_done |= maybe_done;
                self.may_begin = may_begin;
            }
        }
        false
    }

    /// Whether a server may have applied the write without confirming it. A retry may then apply it twice.
    #[must_use]
    pub fn maybe_done(&self) -> bool {
        self.maybe_done
    }

    /// How the operation has ended, if no reply was final.
    #[must_use]
    pub fn end(&self) -> End {
        match (self.may_begin, self.maybe_done) {
            (true, _) => End::MayBegin,
            (false, true) => End::MaybeDone,
            (false, false) => End::NotDone,
        }
    }
}
