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
//! - no request is begun after its caller stopped counting on it ([`lease`]);
//! - only holders of a credential are answered ([`credential`]), and nobody else can read or change a datagram
//!   (`seal`);
//! - an address that has not proved to receive is sent fewer bytes than it sent;
//! - every table and queue is bounded ([`gauges`]). A message over a bound is answered *overloaded*, waits
//!   for room until its deadline, or is a lost datagram;
//! - sending never waits.
//!
//! Reading order: [`socket`] (the world), [`gauges`] and [`lease`] (how much, and how late), [`metrics`]
//! (numbers for monitoring), [`credential`] and `seal` (the callers that are heard), `path_mtu`, `outbox`,
//! `datagrams`, `ticks`, [`endpoint`], [`calling`], [`serving`]; then [`port`] (real sockets), [`addresses`] (where
//! servers are), [`faults`] and [`scripted`] (bad networks and bad peers for tests).
//!
//! It leaves out congestion control for the network. A busy server asks its callers to slow down, but a narrow path
//! shows only as loss, and callers repeat more slowly.

pub mod config;

pub mod socket;

pub mod rpc;

mod event_loop;

mod admission;

mod udp;

mod tcp;

mod seal;

mod counters;

pub mod port;

pub mod addresses;

pub mod faults;

pub mod scripted;

pub use addresses::Addresses;
pub use config::EndpointConfig;
pub use counters::Counters;
pub use dkvs_auth::{Credential, Keys, Role, Secrets};
pub use dkvs_metrics::Level;
pub use event_loop::others_first;
pub use port::{Bound, Port, resolve};
pub use rpc::client::{Answered, CallError, CallOptions, Calling};
pub use rpc::endpoint::Endpoint;
pub use rpc::lease::Lease;
pub use rpc::server::{Arrived, Responder, Server, Service};
pub use socket::Socket;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex whose data is valid at every point where a holder could panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
