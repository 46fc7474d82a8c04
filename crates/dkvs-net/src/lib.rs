//! The transport of DKVS: RPC over UDP, with TCP for messages that do not fit a datagram.
//!
//! UDP drops, duplicates and reorders datagrams, and source addresses can be spoofed. [`Endpoint::call`] hides that. It
//! returns the answer, or an error that says whether the request may have been executed.
//!
//! ```text
//!   call ──> calls in flight ──> outbox (coalesces a tick's messages) ──> seal ──> Socket
//!              ^   retransmit with backoff until the deadline                        │
//!              │                                                                     v
//!   answer <───┴─ matched by id and sender <───────────────────────────── open <── receive
//!                                                                          │
//!   Responder <── Service <── admission queue <── deduplication <── request┘
//! ```
//!
//! Invariants:
//! - an answer is accepted only from the address that was called, and with the request's id;
//! - a put is executed at most once for each calling endpoint and request id, unless the server has to
//!   evict that endpoint's session;
//! - no request is started after its caller has given up on it ([`rpc::lease`]);
//! - only holders of a credential ([`dkvs_auth`]) are answered, and nobody else can read or alter a datagram;
//! - an unverified address is sent fewer bytes than it sent, so a server cannot amplify an attack;
//! - every map and queue is bounded, and has a gauge ([`dkvs_metrics`]). A message over a limit is answered as
//!   *overloaded*, waits until its deadline, or is dropped;
//! - sending a datagram never blocks.
//!
//! Start with [`socket`] and [`rpc`]. Beneath them are the private modules `event_loop`, `admission`, `udp`, `link`
//! (connections that many calls share), `tcp` and `seal` (encryption). [`port`] has the real sockets, and [`addresses`]
//! resolves names. [`scripted`] gives tests byzantine peers.
//!
//! There is no congestion control for UDP. A busy server applies backpressure, but a congested path shows only as loss,
//! to which callers respond by backing off their retransmissions.

pub mod config;

pub mod socket;

mod dyn_socket;

pub mod rpc;

mod packer;

pub mod pacer;

pub mod threads;

pub mod join;

mod event_loop;

mod admission;

mod udp;

mod link;

mod tcp;

mod seal;

mod counters;

pub mod port;

pub mod addresses;

pub mod scripted;

pub use addresses::Addresses;
pub use config::{EndpointConfig, KeyLimits};
pub use counters::Counters;
pub use dkvs_auth::{Credential, Keys, Role, Secrets};
pub use dkvs_metrics::Level;
pub use dyn_socket::DynSocket;
pub use event_loop::{TIMER_INTERVAL, others_first};
pub use link::local::LocalServer;
pub use packer::{Capacity, Packed, Packer};
pub use port::{Bound, Port, resolve};
pub use rpc::client::{Answered, CallError, CallOptions, Calling, Extension, STALL_GRACE};
pub use rpc::endpoint::{Endpoint, Silences};
pub use rpc::lease::Lease;
pub use rpc::server::{Arrived, Reach, Responder, STOP_NOTICE, Server, Service};
pub use socket::Socket;
