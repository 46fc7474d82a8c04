//! The paths and names of earlier releases.

#![expect(deprecated, reason = "these items name one another")]

use std::net::SocketAddr;

use dkvs_core::ring::servers::ServerIndex;

pub use dkvs_auth as credential;
pub use dkvs_metrics as metrics;
pub use dkvs_metrics::{Gauge, Held};

#[deprecated(note = "use `CallOptions`")]
pub type Patience = crate::CallOptions;

#[deprecated(note = "use `Lease`")]
pub type Validity = crate::Lease;

#[deprecated(note = "use `Responder`")]
pub type Reply = crate::Responder;

#[deprecated(note = "use `rpc::client`")]
pub mod calling {
    pub use crate::{Answered, CallError, Calling, Patience};
}

#[deprecated(note = "use `rpc::endpoint`")]
pub mod endpoint {
    pub use crate::Endpoint;
}

#[deprecated(note = "use the crate dkvs-metrics")]
pub mod gauges {
    pub use dkvs_metrics::{Gauge, Held, Level};
}

#[deprecated(note = "use `rpc::server`")]
pub mod serving {
    pub use crate::{Arrived, Reply, Server, Service};
}

#[deprecated(note = "use `rpc::lease`")]
pub mod validity {
    pub use crate::Validity;
}

#[doc(hidden)]
impl crate::Addresses {
    #[deprecated(note = "use `note_found_at`")]
    pub fn is_at(&self, server: ServerIndex, address: SocketAddr) {
        self.note_found_at(server, address);
    }

    #[deprecated(note = "use `note_address_taken`")]
    pub fn is_not_at(&self, server: ServerIndex, address: SocketAddr) {
        self.note_address_taken(server, address);
    }
}
