//! The server's end of a [link](crate::link): a task that takes requests from it, and sends their answers.
//!
//! A link applies backpressure: it is not read while its caller leaves answers unread, or while its requests are in
//! progress and half of the budget is taken. TCP then slows the caller, and no request has to be refused.

pub(super) mod local;
pub(super) mod tcp;

use std::rc::Rc;
use std::task::Context;

use super::Serving;
use super::inbound::{Inbound, OnLink};
use crate::link::local::Reply;
use crate::seal::channels::Sender;

/// A guard that keeps a link open while its task runs, and closes it on drop.
struct Served<'a> {
    link: Rc<Inbound>,
    serving: &'a Serving,
}

impl<'a> Served<'a> {
    fn new(sender: Sender, is_local: bool, serving: &'a Serving) -> Self {
        Self { link: Inbound::new(sender, is_local), serving }
    }

    /// The replies for the next *record*, a batch that is sent together. If there are none, the task is woken when a
    /// reply is queued.
    fn take_record(&self, cx: &Context<'_>) -> Vec<Reply> {
        let mut replies = Vec::new();
        self.link.queue.borrow_mut().take_record(|(reply, _permit)| replies.push(reply));
        if replies.is_empty() {
            self.link.task.set(Some(cx.waker().clone()));
            self.all_sent();
        }
        replies
    }

    fn all_sent(&self) {
        if self.link.is_sending.take() {
            self.serving.served();
        }
    }
}

impl Drop for Served<'_> {
    fn drop(&mut self) {
        self.serving.links.close(&self.link);
        self.all_sent();
    }
}
