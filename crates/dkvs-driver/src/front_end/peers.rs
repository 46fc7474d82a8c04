//! Calls from one Redis front end to those of other servers.

use std::io;

use dkvs_core::ring::servers::ServerName;
use dkvs_net::{CallError, CallOptions};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::front_end::{ForwardOutcome, ForwardedBatch, FrontEndAnswer, FrontEndAsk};
use dkvs_proto::message::{Answer, Request};
use tokio::time::{Instant, timeout};

use crate::driver::Driver;
use crate::error::Error;

impl Driver {
    /// Returns the servers of the ring that are not in this process, except those whose disks are declared lost.
    #[must_use]
    pub fn remote_servers(&self) -> Vec<ServerName> {
        let snapshot = self.snapshot();
        let ring = &snapshot.ring;
        let local = self.local_servers(&snapshot);
        let counts = |server: &_| ring.layouts().iter().any(|layout| layout.has(*server));
        let remote = ring.servers().indices().filter(|server| counts(server) && !local.contains(server));
        remote.map(|server| snapshot.name(server)).collect()
    }

    /// The servers of the ring that are in this process.
    #[must_use]
    pub fn own_servers(&self) -> Vec<ServerName> {
        let snapshot = self.snapshot();
        self.local_servers(&snapshot).into_iter().map(|server| snapshot.name(server)).collect()
    }

    /// Waits until all servers are known to understand [`Driver::ask_front_end`].
    ///
    /// # Errors
    /// Fails with the reason if that is not known within the client's timeout.
    pub async fn await_protocol(&self) -> Result<(), Error> {
        self.with_registers(Instant::now() + self.timeout()).await.map(drop)
    }

    /// Sends a request to the front end of a server. `None` if there is no answer; the request may still have run.
    pub async fn ask_front_end(&self, server: &ServerName, ask: FrontEndAsk) -> Option<FrontEndAnswer> {
        let snapshot = self.snapshot();
        let server = snapshot.ring.servers().position(server)?;
        // A publish must not run again at a restarted server, whose subscribers may have received it from the previous
        // process.
        let passed_on = ask.is_publish();
        let options = CallOptions { passed_on, ..CallOptions::until(Instant::now() + self.timeout()) };
        let request = Request::Client(ClientRequest::FrontEnd(ask));
        let answered = self.endpoint().ask_owned(snapshot.address_of(server).ok()?, request, options).await;
        if let Ok(Answer::Client(ClientAnswer::FrontEnd(answer))) = answered.map(|answered| answered.answer) {
            return Some(answer);
        }
        snapshot.look_again(server);
        None
    }

    /// Forwards transactions to the front end of a server. It gives up on a silent server as soon as a commit would.
    pub async fn forward(&self, server: &ServerName, batch: ForwardedBatch) -> ForwardOutcome {
        let snapshot = self.snapshot();
        let Some(server) = snapshot.ring.servers().position(server) else { return ForwardOutcome::Refused };
        let options = CallOptions {
            passed_on: true,
            silence: Some(self.silence(self.timeout())),
            ..CallOptions::until(Instant::now() + self.timeout())
        };
        let request = ClientRequest::FrontEnd(FrontEndAsk::Forward(Box::new(batch)));
        let call =
            async { self.call(&snapshot, server, request, options, true)?.fenced().over_link(true).await };
        match call.await.map(|answered| answered.answer) {
            Ok(Answer::Client(ClientAnswer::FrontEnd(FrontEndAnswer::Forwarded(outcome)))) => outcome,
            Ok(_) => ForwardOutcome::Unknown,
            Err(error) => {
                if matches!(error, CallError::Silent(_) | CallError::Absent(_) | CallError::Broken(_)) {
                    // The server is probably the proposer too, and the next commit must not wait for it again.
                    snapshot.suspect(server);
                    self.registers().skip(snapshot.name(server));
                }
                if error.nothing_was_done() { ForwardOutcome::Refused } else { ForwardOutcome::Unknown }
            }
        }
    }

    /// Whether a server's machine refuses connections to its port, so that it is known not to run.
    pub async fn has_stopped(&self, server: &ServerName) -> bool {
        let snapshot = self.snapshot();
        let address = snapshot.ring.servers().position(server).and_then(|at| snapshot.address_of(at).ok());
        let Some(address) = address else { return false };
        let connected = timeout(self.timeout(), self.endpoint().probe_tcp(address)).await;
        matches!(connected, Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused)
    }
}
