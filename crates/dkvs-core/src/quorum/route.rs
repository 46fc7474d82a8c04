//! Which server is asked to coordinate an operation, and which one after it.
//!
//! A client sends an operation to one server after the other until one answers. A server that does not own
//! the key does the same with a put. For a read this is simple: if a server does not answer, the next one is
//! asked. A write must not be done twice, and certainly not after the client's next write. So each reply to a
//! write raises two questions:
//!
//! ```text
//!                                    may it have been done?   may it still be begun?   then
//!   no server there, or overloaded   no                       no                       ask the next server
//!   silent for a while               yes                      no: it has expired       ask the next server
//!   connection broken                yes                      yes                      stop
//! ```
//! At the end, a write that may have been done has an unknown outcome. A refusal then proves nothing: it says
//! only that the refusing server has not done the write, while an earlier one may have.
//!
//! # Invariants
//! - A write goes to the next server only if the servers before will not begin it any more.
//! - Each server is asked once.
//!
//! The caller chooses the order of the servers, and how long to wait for each.

use crate::ring::servers::ServerIndex;

/// The way of one operation from server to server.
#[derive(Clone, Debug)]
pub struct Route {
    /// The servers that were not asked yet, in the order in which they are.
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
    /// The server cannot take the operation now. Another one may. It has done nothing.
    Unable,
    /// The server has answered another question. It may have done anything.
    Nonsense,
    /// The server has not answered.
    Unanswered {
        /// Whether it may have begun the operation.
        maybe_done: bool,
        /// Whether it may begin the operation from now on.
        may_begin: bool,
    },
}

/// How an operation ends for which no reply was final.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// No server has done the operation, and none will. Reads always end so.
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

    /// Learns the reply of a server. Returns whether the reply is final: the operation ends with it.
    ///
    /// `maybe_done_before` says that the server was restarted meanwhile. It then speaks for the new process
    /// only: the old one may have begun the operation, and others may be at work on its behalf.
    pub fn heard(&mut self, reply: RouteReply, maybe_done_before: bool) -> bool {
        if !self.is_write {
            return matches!(reply, RouteReply::Coordinated | RouteReply::Refused);
        }
        self.maybe_done |= maybe_done_before;
        match reply {
            RouteReply::Coordinated => return true,
            RouteReply::Refused if !self.maybe_done => return true,
            RouteReply::Refused => self.may_begin = true,
            RouteReply::Unable => self.may_begin = maybe_done_before,
            RouteReply::Nonsense => self.maybe_done = true,
            RouteReply::Unanswered { maybe_done, may_begin } => {
                self.maybe_done |= maybe_done;
                self.may_begin = may_begin;
            }
        }
        false
    }

    /// Whether a server may have done the write without saying so. If another one then does it, it was done
    /// twice.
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
