//! The part of `explain` that reports what kinds of keys have a name: among the quorum keys, among the partition keys,
//! and in each database.
//!
//! That needs reads, and a read triggers read repair. `explain` must leave differences as they are, so it reads the key
//! that it explains only if the copies that it has seen are equal.

use bytes::Bytes;
use dkvs::Client;
use dkvs_browse::{KeyKind, Space};
use dkvs_bulk::terminal::note;
use serde::Serialize;

use crate::args::Common;
use crate::elsewhere::Namesakes;

/// The result of the search for a name. The default value means that there was no search, as when no server answers.
#[derive(Default)]
pub(super) struct Kinds {
    namesakes: Namesakes,
    has_skipped_own: bool,
}

#[derive(Serialize)]
pub(super) struct KindsJson {
    found: Vec<serde_json::Value>,
    found_all: bool,
}

impl Kinds {
    pub(super) async fn ask(client: &Client, space: Space, key: &Bytes, are_copies_equal: bool) -> Self {
        let has_skipped_own = !are_copies_equal;
        Self {
            namesakes: Namesakes::everywhere(client, key, has_skipped_own.then_some(space)).await,
            has_skipped_own,
        }
    }

    pub(super) fn of_quorum_key(&self) -> Option<KeyKind> {
        self.namesakes.kind_in(Space::Keys)
    }

    /// Whether the search has shown that `space` has no such key.
    pub(super) fn is_missing_in(&self, space: Space) -> bool {
        self.has_found_all() && self.namesakes.kind_in(space).is_none()
    }

    pub(super) fn note(&self, common: &Common) {
        self.namesakes.note(common);
        if self.has_skipped_own {
            note("the key was not read for its kind, because that would repair its copies");
        }
        if !self.namesakes.is_complete {
            note("too few servers answered in time to find every key with this name");
        }
    }

    pub(super) fn json(&self, common: &Common) -> KindsJson {
        KindsJson { found: self.namesakes.json(common), found_all: self.has_found_all() }
    }

    fn has_found_all(&self) -> bool {
        self.namesakes.is_complete && !self.has_skipped_own
    }
}
