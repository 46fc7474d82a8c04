//! The ring of a server that knows no others.

use dkvs_core::ring::servers::{ServerEntry, ServerList, ServerName};

/// The virtual nodes of a lone server. One is enough, because it owns every key.
const NODES: u32 = 1;

pub(crate) fn alone(name: &ServerName) -> anyhow::Result<ServerList> {
    Ok(ServerList::new(vec![ServerEntry::new(name.clone(), NODES)])?)
}
