//! The ring of a server that knows no others.

use dkvs_core::ring::servers::{ServerEntry, ServerList, ServerName};

/// The number of virtual nodes of a server that is alone. One is enough, because it owns every key.
const NODES: u32 = 1;

pub(crate) fn alone(name: &ServerName) -> anyhow::Result<ServerList> {
    Ok(ServerList::new(vec![ServerEntry::new(name.clone(), NODES)])?)
}
