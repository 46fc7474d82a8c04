//! Finds the *writer* of a bundle, the front end that runs its commands, for `status` and the live page.

use std::time::Duration;

use dkvs::Client;
use dkvs_core::membership::features::WRITERS_PROTOCOL;
use tokio::time::timeout;

/// The name of the server whose front end writes the bundle with this stored number. That front end may have ended.
///
/// `None` if the bundle has no writer or no server leads to it, and if it cannot be read within `time_max`.
pub async fn writer_of(client: &Client, stored: u8, time_max: Duration) -> Option<String> {
    if !client.ring().features().speaks(WRITERS_PROTOCOL) {
        return None;
    }
    let bundle = client.driver().bundle(stored);
    let read = async { bundle.open().await?.writer().await };
    let header = timeout(time_max, Box::pin(read)).await.ok()?.ok()??;
    Some(header.server).filter(|server| !server.is_empty())
}
