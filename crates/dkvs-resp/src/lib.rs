//! RESP, the Redis protocol: decodes requests and encodes replies. It knows nothing of commands.
//!
//! A request is an array of bulk strings, or an inline command typed as a line of words. RESP3 adds reply types to
//! RESP2, such as maps.

mod decoder;
mod inline;
mod nested;
mod packed;
mod reply;
mod slots;
mod version;

pub use decoder::{BULK_LEN_MAX, Decoder, ProtocolError, REQUEST_LEN_MAX};
pub use packed::{Grouping, Packed};
pub use reply::Reply;
pub use slots::{SLOTS, key_slot};
pub use version::Version;
