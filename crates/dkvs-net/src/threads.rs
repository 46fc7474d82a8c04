//! Spreads the connections of one listener over several threads, each with a runtime of its own.

use std::io;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio::runtime::Handle;

/// The threads of a listener. Each has a `T` that its connections share.
#[derive(Debug)]
pub struct Threads<T>(Vec<Arc<Thread<T>>>);

/// One of the [`Threads`]. Each connection holds a reference to its thread, so the reference count is the thread's
/// load.
#[derive(Debug)]
#[non_exhaustive]
pub struct Thread<T> {
    /// The runtime that runs the thread's connections.
    pub runtime: Handle,
    /// What the thread's connections share.
    pub state: T,
}

impl<T> Threads<T> {
    /// The current thread with the state `own`, and the `others`.
    pub fn new(own: T, others: impl IntoIterator<Item = (Handle, T)>) -> Self {
        let all = std::iter::once((Handle::current(), own)).chain(others);
        Self(all.map(|(runtime, state)| Arc::new(Thread { runtime, state })).collect())
    }

    /// All threads.
    pub fn iter(&self) -> impl Iterator<Item = &Thread<T>> {
        self.0.iter().map(|thread| &**thread)
    }

    /// The thread with the fewest connections.
    #[must_use]
    pub fn pick(&self) -> Arc<Thread<T>> {
        self.0.iter().min_by_key(|thread| Arc::strong_count(thread)).expect("there is the own one").clone()
    }
}

impl<T> Thread<T> {
    /// Moves a socket from the current thread's runtime to this thread's, so that its events wake no other thread.
    ///
    /// # Errors
    /// When the runtime cannot register the socket.
    pub fn adopt(&self, stream: TcpStream) -> io::Result<TcpStream> {
        if self.runtime.id() == Handle::current().id() {
            return Ok(stream);
        }
        let _entered = self.runtime.enter();
        TcpStream::from_std(stream.into_std()?)
    }
}
