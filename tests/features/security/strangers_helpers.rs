//! Requests and clients for real servers with a key.

#![allow(dead_code, reason = "each tier uses only a part")]

use dkvs::{Client, ClientConfig, EndpointConfig};
use dkvs_auth::{Credential, Keys};
use dkvs_core::causal::record::OpId;
use dkvs_core::ring::RingId;
use dkvs_proto::message::client::{ClientRequest, Put, PutBody};
use dkvs_proto::message::{Durability, Request};
use dkvs_tests::fleet::Fleet;
use dkvs_tests::{PATIENCE, SILENCE_MAX};

/// A setting for servers that accept only callers with a credential.
pub(crate) const WITH_KEY: &str = "cluster_key = \"cluster.key\"\nmemory = true";

pub(crate) fn put(ring: RingId, client: u64) -> Request {
    Request::Client(ClientRequest::Put(
        Put {
            ring,
            key: "k".into(),
            body: PutBody::Value("v".into()),
            context: None,
            n: 3,
            w: 1,
            op: OpId { client, sequence: 1 },
            timeout_ms: 1_000,
            forwarded: false,
            durability: Durability::default(),
            expires: None,
            sloppy: false,
            written: None,
        },
        Default::default(),
    ))
}

pub(crate) async fn client_with(fleet: &Fleet, credential: Credential) -> Client {
    let endpoint = EndpointConfig { keys: Keys::client(credential), ..EndpointConfig::default() };
    fleet
        .client(ClientConfig {
            timeout: PATIENCE,
            silence_max: SILENCE_MAX,
            endpoint,
            ..ClientConfig::default()
        })
        .await
}
