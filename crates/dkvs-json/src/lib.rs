//! The JSON about servers and keys that `dkvs-client --json` and the HTTP front end share. This crate knows no terminal
//! and no HTTP.
//!
//! The names of the fields are stable, because scripts depend on them.

mod activity;
mod browse;
mod datacenter;
mod key;
mod register;
mod server;

use std::time::Duration;

pub use activity::activity_json;
pub use browse::{Cuts, SummaryJson, contents_json};
pub use datacenter::DatacenterJson;
pub use key::{Copies, CopiesJson, KeyCopy};
pub use register::AcceptorJson;
use serde::Serialize;
pub use server::{ServerJson, liveness, secret_in_use};

/// A server's answer, or why there is none.
#[derive(Serialize)]
struct Answered<T> {
    server: String,
    #[serde(flatten)]
    reach: Reach<T>,
}

#[derive(Serialize)]
#[serde(tag = "state", rename_all = "lowercase")]
enum Reach<T> {
    Up(T),
    Down { error: String },
}

impl<T> Answered<T> {
    fn of<A>(server: &dkvs::ServerName, answer: &Result<A, dkvs::Error>, up: impl FnOnce(&A) -> T) -> Self {
        let reach = match answer {
            Ok(answer) => Reach::Up(up(answer)),
            Err(error) => Reach::Down { error: error.to_string() },
        };
        Self { server: server.to_string(), reach }
    }
}

/// The JSON for a server that gave no answer.
#[must_use]
pub fn down(server: &dkvs::ServerName, error: String) -> impl Serialize + use<> {
    Answered { server: server.to_string(), reach: Reach::<()>::Down { error } }
}

/// The text of a field whose name ends in `_hex`.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(bytes)
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
