//! Messages about the [pages](crate::page) of large collections.
//!
//! These messages name no ring: a page is the same wherever it comes from, and has no effect until Paxos accepts a tree
//! that contains it.

use bytes::Bytes;
use dkvs_core::register::Kind;
use serde::{Deserialize, Serialize};

use crate::page::{Page, PageId};
use crate::wire;

/// An answer gets no more pages once it has this many bytes, so that it fits a link.
pub const PAGES_LEN_MAX: usize = 256 << 10;

/// Most ids in a request.
pub const IDS_MAX: usize = 512;

/// Most collections that a server lists as its largest.
pub const LARGEST_MAX: usize = 100;

/// Asks for pages. The answer has those that the server holds, as far as they fit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadPages {
    /// The register.
    #[serde(with = "wire::bytes")]
    pub name: Bytes,
    /// The root of a tree that the caller will keep reading. The server keeps that tree's pages for some more seconds.
    pub pin: Option<PageId>,
    /// The pages, the most urgent first.
    #[serde(with = "wire::list")]
    pub ids: Vec<PageId>,
    /// Empty, or a descriptor with commands, as `dkvs-commands` encodes them. The server adds the pages that those
    /// commands would read to its answer.
    #[serde(with = "wire::bytes")]
    pub prefetch: Bytes,
}

/// Uploads a part of a tree. Once a majority has the tree's root, a change may store a descriptor that names it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WritePages {
    /// The register.
    #[serde(with = "wire::bytes")]
    pub name: Bytes,
    /// The root of the whole tree, which identifies the upload, so that the server keeps its pages meanwhile. Until the
    /// root itself is sent, any unused id may stand in.
    pub root: PageId,
    /// Pages whose children came in earlier requests.
    #[serde(with = "wire::list")]
    pub pages: Vec<Page>,
}

/// The pages that a proposal adds to a tree.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delta {
    /// The root of the tree that has all other pages. `None` if there are no others.
    pub base: Option<PageId>,
    /// The new pages, children first.
    #[serde(with = "wire::list")]
    pub pages: Vec<Page>,
}

/// One of a server's largest collections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectionSize {
    /// The register.
    #[serde(with = "wire::bytes")]
    pub name: Bytes,
    /// The collection's type.
    pub kind: Kind,
    /// The collection's size in bytes, as the size limit measures it.
    pub len: u64,
}
