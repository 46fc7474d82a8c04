//! Keeps one connection's long loops from holding the thread that all connections share.

/// A long `MULTI` yields after this many commands, and a long reply after this many elements.
const COMMANDS_AT_ONCE: usize = 256;
const ELEMENTS_AT_ONCE: usize = 2_048;

/// Yields to other connections periodically. `count` must change by one with each command.
pub(super) async fn pace_commands(count: usize) {
    pace(count, COMMANDS_AT_ONCE).await;
}

/// Like [`pace_commands`], for the elements of a reply.
pub(super) async fn pace_elements(count: usize) {
    pace(count, ELEMENTS_AT_ONCE).await;
}

async fn pace(count: usize, at_once: usize) {
    if count > 0 && count.is_multiple_of(at_once) {
        tokio::task::yield_now().await;
    }
}
