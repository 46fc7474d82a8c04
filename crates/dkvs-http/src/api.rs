//! The two versions of the routes, and all that differs between them. They share their handlers.
//!
//! ```text
//!                          /v1                                /v2
//!   an unknown outcome     202, which looks like success      504
//!   bytes in JSON          three forms                        text, or {"base64": "…"}
//!   no context             replaces all values                428, unless the query says `overwrite`
//!   the empty context      no text, which curl leaves out     `none`
//! ```
//! Programs rely on `/v1`, so these differences stay.

use axum::http::{StatusCode, Uri};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use dkvs::Context;
use dkvs_commands::ReadableBytes;
use dkvs_json::hex;
use serde_json::{Value as Json, json};

/// The status of a write whose outcome is unknown. A proxy's own 504 means the same, and by default no proxy retries
/// such a write.
pub(crate) const UNKNOWN: StatusCode = StatusCode::GATEWAY_TIMEOUT;

/// The context of a key that has never had a value.
pub(crate) const NO_CONTEXT: &str = "none";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Api {
    V1,
    V2,
}

impl Api {
    pub(crate) const ALL: [Self; 2] = [Self::V1, Self::V2];

    /// The version in a request's path. Paths without one behave as in the newest version.
    pub(crate) fn of(uri: &Uri) -> Self {
        if uri.path().starts_with("/v1/") { Self::V1 } else { Self::V2 }
    }

    pub(crate) fn prefix(self) -> &'static str {
        match self {
            Self::V1 => "/v1",
            Self::V2 => "/v2",
        }
    }

    /// The rest of a path after its version and `route`, as `color` for `/v2/keys/color` and `/keys/`.
    pub(crate) fn rest_of<'p>(path: &'p str, route: &str) -> Option<&'p str> {
        Self::ALL.into_iter().find_map(|api| path.strip_prefix(api.prefix())?.strip_prefix(route))
    }

    /// Translates a handler's status code for this version.
    pub(crate) fn status(self, status: StatusCode) -> StatusCode {
        if self == Self::V1 && status == UNKNOWN { StatusCode::ACCEPTED } else { status }
    }

    pub(crate) fn context(self, context: &Context) -> String {
        if self == Self::V2 && context.is_empty() { NO_CONTEXT.into() } else { context.to_string() }
    }

    /// An object with a value and its expiry.
    pub(crate) fn value(self, value: &[u8], expires_ms: Option<u64>) -> Json {
        match (self, str::from_utf8(value)) {
            (Self::V2, _) => json!({ "value": ReadableBytes(value), "expires_ms": expires_ms }),
            (Self::V1, Ok(text)) => json!({ "value": text, "encoding": "utf8", "expires_ms": expires_ms }),
            (Self::V1, Err(_)) => {
                json!({ "value_hex": hex(value), "encoding": "hex", "expires_ms": expires_ms })
            }
        }
    }

    /// A key in a listing.
    pub(crate) fn key(self, key: &[u8]) -> Json {
        match (self, str::from_utf8(key)) {
            (Self::V2, _) => json!(ReadableBytes(key)),
            (Self::V1, Ok(text)) => json!({ "key": text }),
            (Self::V1, Err(_)) => json!({ "key_base64": BASE64_STANDARD.encode(key) }),
        }
    }
}
