//! Calls from one Redis front end to those of other servers.

use std::io;

use dkvs_core::ring::servers::ServerName;
use dkvs_net::{CallError, CallOptions};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::front_end::{FrontEndAnswer, FrontEndAsk};
use dkvs_proto::message::relay::{RelayAnswer, RelayCall};
use dkvs_proto::message::{Answer, Request};
use tokio::time::{Instant, timeout};

use crate::driver::Driver;
use crate::error::Error;

/// A call to a writer may take this many of the client's timeouts. The writer keeps it for a moment, and its front end
/// may be busy.
const RELAY_TIMEOUTS: u32 = 3;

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

    /// Calls the writer of a bundle at a server. It gives up on a silent server as soon as a commit would.
    pub async fn relay(&self, server: &ServerName, call: RelayCall) -> RelayAnswer {
        let snapshot = self.snapshot();
        let Some(index) = snapshot.ring.servers().position(server) else { return RelayAnswer::Silent };
        let options = CallOptions {
            passed_on: true,
            silence: Some(self.silence(self.timeout())),
            ..CallOptions::until(Instant::now() + RELAY_TIMEOUTS * self.timeout())
        };
        let request = ClientRequest::FrontEnd(FrontEndAsk::Relay(Box::new(call)));
        let call =
            async { self.call(&snapshot, index, request, options, true)?.fenced().over_link(true).await };
        match call.await.map(|answered| answered.answer) {
            Ok(Answer::Client(ClientAnswer::FrontEnd(FrontEndAnswer::Relayed(answer)))) => answer,
            Ok(_) => RelayAnswer::Silent,
            Err(error) => {
                if matches!(error, CallError::Silent(_) | CallError::Absent(_) | CallError::Broken(_)) {
                    self.avoid(server);
                }
                RelayAnswer::Silent
            }
        }
    }

    /// Like [`has_stopped`](Self::has_stopped). If so, the next requests do not wait for that server.
    pub async fn avoid_if_stopped(&self, server: &ServerName) -> bool {
        let has_stopped = self.has_stopped(server).await;
        if has_stopped {
            self.avoid(server);
        }
        has_stopped
    }

    /// A silent writer may be the proposer too, and a claim must not wait for it again.
    fn avoid(&self, server: &ServerName) {
        let snapshot = self.snapshot();
        if let Some(index) = snapshot.ring.servers().position(server) {
            snapshot.suspect(index);
            self.registers().skip(snapshot.name(index));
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
