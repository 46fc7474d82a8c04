//! A thread of a front end, with a runtime of its own.

use std::io;
use std::thread::{self, JoinHandle};

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// The handle of a thread. Dropping it ends the thread and all its tasks.
pub(crate) struct FrontEndThread {
    pub(crate) runtime: Handle,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl FrontEndThread {
    pub(crate) async fn start(name: &str) -> io::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let (ready, is_ready) = oneshot::channel();
        let run = move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                drop(ready.send(Ok(runtime.handle().clone())));
                drop(runtime.block_on(stopped));
            }
            Err(error) => drop(ready.send(Err(error))),
        };
        let thread = thread::Builder::new().name(name.into()).spawn(run)?;
        Ok(Self { runtime: is_ready.await.map_err(io::Error::other)??, running: Some((stop, thread)) })
    }
}

impl Drop for FrontEndThread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            // A panic has been reported already.
            let _ = thread.join();
        }
    }
}

/// The default number of threads for each front end. Two are enough to keep a server busy, and the servers need cores
/// too.
pub(crate) fn default_count(servers: usize) -> usize {
    thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).clamp(1, 2 * servers))
}
