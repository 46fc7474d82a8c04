//! The client's *home*, its own datacenter: the one that the user has set, otherwise that of a server in its process,
//! otherwise the nearest.
//!
//! A client keeps its datacenter, even while that is down or after its removal. In another datacenter it could miss its
//! own writes.

use std::sync::Arc;

use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::ServerIndex;

#[derive(Clone, Default)]
pub(crate) struct Home {
    name: Option<Arc<str>>,
    /// Whether the user has set the datacenter, which then never changes.
    is_set_by_user: bool,
    /// The datacenter's number on the snapshot's ring.
    number: Option<u8>,
}

impl Home {
    pub(crate) fn set_by_user(name: &str) -> Self {
        Self { is_set_by_user: true, ..Self::found(name) }
    }

    pub(crate) fn found(name: &str) -> Self {
        Self { name: Some(name.into()), ..Self::default() }
    }

    pub(crate) fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    pub(crate) fn number(&self) -> Option<u8> {
        self.number
    }

    /// Whether the client has yet to choose a datacenter.
    pub(crate) fn is_undecided(&self, ring: &Ring) -> bool {
        self.name.is_none() && ring.datacenters().len() > 1
    }

    /// Updates the datacenter for a new ring. `local` are the servers of this process.
    pub(crate) fn follow(&mut self, ring: &Ring, local: &[ServerIndex]) {
        let only = if let [only] = ring.datacenters() { Some(only.as_str()) } else { None };
        let own = local.first().and_then(|&server| ring.servers()[server].datacenter());
        if let Some(name) = own.or(only)
            && !self.is_set_by_user
        {
            self.name = Some(name.into());
        }
        self.number = self.name.as_ref().and_then(|name| ring.datacenter_named(name));
    }
}
