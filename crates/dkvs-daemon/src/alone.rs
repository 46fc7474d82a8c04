//! The ring of a server that knows no others.

use dkvs_core::ring::servers::{ServerEntry, ServerList, ServerName};

/// A single server owns every key, with any number of virtual nodes.
const NODES: u32 = 1;

pub(crate) fn alone(name: &ServerName) -> anyhow::Result<ServerList> {
    Ok(ServerList::new(vec![ServerEntry::new(name.clone(), NODES)])?)
}
