//! A thread for one piece of work that may take minutes. The thread sends its async task a request for anything that
//! needs the network.
//!
//! Only one of the two runs at a time. On a simulated machine the task blocks until the thread sends a request or ends,
//! so the simulation stays deterministic.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};

use dkvs_commands::transaction::STACK_LEN;
use dkvs_commands::tree::{AskOwners, PageRequest};
use dkvs_proto::page::Page;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::failure::Failure;
use crate::machine;
use crate::machine::workers::LOST;

/// The task's handle to the thread. Once it is dropped, the work gets no more answers.
pub(crate) struct LongWorker<Output> {
    events: Receiver<Event<Output>>,
    has_event: Arc<Notify>,
    answers: Sender<Vec<Page>>,
    /// On a simulated machine: when the current slice of the work finishes.
    busy_until: Option<Instant>,
}

/// Why the work has stopped.
pub(crate) enum Event<Output> {
    Asked(PageRequest),
    Done(Output),
}

/// Wakes the task when the thread ends, also by a panic.
struct WakeOnDrop(Arc<Notify>);

impl<Output: Send + 'static> LongWorker<Output> {
    pub(crate) fn start(work: impl FnOnce(AskOwners) -> Output + Send + 'static) -> Result<Self, Failure> {
        let (tell, events) = channel();
        let (answers, answered) = channel();
        let has_event = Arc::<Notify>::default();
        let ask = {
            let tell = tell.clone();
            let has_event = has_event.clone();
            move |question| {
                tell.send(Event::Asked(question)).ok()?;
                has_event.notify_one();
                answered.recv().ok()
            }
        };
        let wake = WakeOnDrop(has_event.clone());
        let runtime = Handle::current();
        let run = move || {
            let _wake = wake;
            // The sender is dropped before the waker, so that the woken task finds the channel closed.
            let tell = tell;
            // The work reads the runtime's clock.
            let _entered = runtime.enter();
            drop(tell.send(Event::Done(work(Box::new(ask)))));
        };
        let thread = std::thread::Builder::new().name("redis-long-step".into()).stack_size(STACK_LEN);
        thread.spawn(run).map_err(|error| Failure::other(format_args!("cannot start a worker: {error}")))?;
        Ok(Self { events, has_event, answers, busy_until: None })
    }

    /// Waits until the work sends a request or ends. It is cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Event<Output>, Failure> {
        if let Some(machine) = machine::simulated() {
            sleep_until(*self.busy_until.get_or_insert_with(|| Instant::now() + machine.work_time())).await;
            self.busy_until = None;
            return self.events.recv().map_err(|_| LOST);
        }
        loop {
            match self.events.try_recv() {
                Ok(event) => return Ok(event),
                Err(TryRecvError::Empty) => self.has_event.notified().await,
                Err(TryRecvError::Disconnected) => return Err(LOST),
            }
        }
    }

    pub(crate) fn answer(&self, answer: Vec<Page>) {
        // If the thread has ended, `next` reports that.
        drop(self.answers.send(answer));
    }
}

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}
