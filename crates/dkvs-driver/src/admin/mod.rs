//! Requests that go to a named server, and not to the owners of a key.

pub mod activity;
pub mod request;
pub mod revoked;
