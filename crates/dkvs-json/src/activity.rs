//! The JSON for the slowest commands and the busiest keys.

use std::time::UNIX_EPOCH;

use dkvs_commands::ReadableBytes;
use dkvs_driver::admin::activity::{Activity, BusyKey, SlowCommand};
use serde_json::{Value, json};

use crate::ms;

/// The whole answer of `/v2/activity` and `top --json`.
#[must_use]
pub fn activity_json(Activity { slowest, busiest, missing }: &Activity) -> Value {
    json!({
        "ok": true,
        "now_ms": ms(UNIX_EPOCH.elapsed().unwrap_or_default()),
        "slowest": Value::from_iter(slowest.iter().map(|(server, command)| slow_command(server, command))),
        "busiest": Value::from_iter(busiest.iter().map(busy_key)),
        // These are the servers that sent no report.
        "missing": Value::from_iter(missing.iter().map(ToString::to_string)),
    })
}

fn slow_command(server: &str, command: &SlowCommand) -> Value {
    let mut fields = json!({
        "server": server,
        "time_ms": command.time_ms,
        "duration_us": command.duration_us,
        "db": command.db,
        "words": Vec::from_iter(command.words.iter().map(|word| ReadableBytes(word))),
        "client": command.client,
        "client_name": ReadableBytes(&command.client_name),
    });
    if !command.script.is_empty() {
        fields["script"] = String::from_utf8_lossy(&command.script).into();
    }
    fields
}

fn busy_key(key: &BusyKey) -> Value {
    let mut fields = json!({
        // The key's space is `keys`, `items`, or the number of a database.
        "space": key.space_name(),
        "key": ReadableBytes(&key.key),
        "per_second": key.per_second(),
    });
    // `is_cut` means that the key was truncated, so `key` is only a prefix of it.
    if key.is_cut {
        fields["is_cut"] = true.into();
    }
    fields
}
