//! Starts the store's threads.

use std::io;
use std::thread::{self, JoinHandle};

/// Starts a thread whose panic aborts the process, as any panic does in a server. The WAL recovers the store.
pub(crate) fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    struct AbortAtPanic;

    impl Drop for AbortAtPanic {
        fn drop(&mut self) {
            if thread::panicking() {
                std::process::abort();
            }
        }
    }

    thread::Builder::new().name(name.into()).spawn(|| {
        let _guard = AbortAtPanic;
        work();
    })
}

/// Lowers the scheduling priority of the current thread.
///
/// Compactions take hundreds of milliseconds of CPU time. Servers that hold the same keys begin them together, and at
/// normal priority they would make requests wait for a core.
pub(crate) fn lower_priority() {
    // The lowest priority is 19, and that of requests is 0. Outside Linux the call would affect the whole process.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::setpriority_process(None, 10);
}
