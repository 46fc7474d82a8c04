//! The thread that notices when the process was [paused or cut off](dkvs_driver::absence).

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;

use dkvs::Client;
use dkvs_driver::absence::CHECK_INTERVAL;
use dkvs_metrics::Source;

/// The handle of the thread. Dropping it ends the thread.
pub(crate) struct AbsenceThread {
    _stop: mpsc::Sender<()>,
}

impl AbsenceThread {
    /// `client` belongs to a front end, and `servers` are those of this process.
    pub(crate) fn start(client: Client, servers: Vec<Arc<dyn Source>>) -> io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        client.driver().check_absence(&servers);
        thread::Builder::new().name("absence".into()).spawn(move || {
            while stopped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                client.driver().check_absence(&servers);
            }
        })?;
        Ok(Self { _stop: stop })
    }
}
