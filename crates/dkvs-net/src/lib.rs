//! The transport of DKVS: requests and their answers over UDP, and over a TCP stream when they do not fit.
//!
//! UDP loses, repeats and reorders, and the sender's address of a datagram may be forged. This crate turns
//! that into one call: [`Endpoint::call`] returns the answer, or an error that says whether the request may
//! have been executed.
//!
//! ```text
//!   call ──> calls in flight ──> outbox ──(a turn's messages share datagrams)──> sealed ───────> Socket
//!              ^   │ repeated with growing pauses until the deadline                               │
//!              │   v                                                                               v
//!   answer <───┴─ matched by id and sender <──────────────────────────────── opened <────────── receive
//!                                                         request ──> at most once ──> Service ──> Reply
//! ```
//!
//! Invariants:
//! - an answer counts only if it comes from the address the request went to, with its id;
//! - a put is executed at most once for each session and id, however often its datagrams are repeated;
//! - no request is begun after its caller stopped counting on it ([`validity`]);
//! - only holders of a credential are answered ([`credential`]), and nobody else can read or change a datagram
//!   (`seal`);
//! - an address that has not proved to receive is sent fewer bytes than it sent;
//! - every table and queue is bounded ([`gauges`]). A message over a bound is answered *overloaded*, waits
//!   for room until its deadline, or is a lost datagram;
//! - sending never waits.
//!
//! Reading order: [`socket`] (the world), [`gauges`] and [`validity`] (how much, and how late), [`metrics`]
//! (numbers for monitoring), [`credential`] and `seal` (the callers that are heard), `path_mtu`, `outbox`,
//! `datagrams`, `turns`, [`endpoint`], [`calling`], [`serving`]; then [`port`] (real sockets), [`addresses`] (where
//! servers are), [`faults`] and [`scripted`] (bad networks and bad peers for tests).
//!
//! It leaves out congestion control for the network. A busy server asks its callers to slow down, but a narrow path
//! shows only as loss, and callers repeat more slowly.

pub mod config;

pub mod gauges;

pub mod metrics;

pub mod socket;

pub mod validity;

mod watched;

pub mod credential;

mod seal;

mod path_mtu;

mod outbox;

mod counters;

mod datagrams;

mod turns;

pub mod endpoint;

mod framing;

pub mod calling;

pub mod serving;

pub mod port;

pub mod addresses;

pub mod faults;

pub mod scripted;

pub use addresses::Addresses;
pub use calling::{Answered, CallError, Calling, Patience};
pub use config::EndpointConfig;
pub use counters::Counters;
pub use credential::{Credential, Keys, Role, Secrets};
pub use endpoint::Endpoint;
pub use gauges::{Gauge, Held, Level};
pub use port::{Bound, Port, resolve};
pub use serving::{Arrived, Reply, Server, Service};
pub use socket::Socket;
pub use turns::others_first;
pub use validity::Validity;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex whose data is valid at every point where a holder could panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
