//! What only the Redis and HTTP front ends need. A user of the library can skip this folder.
//!
//! A front end runs in a server's process, and reaches that server without the network ([`local`]). It has a read
//! [`cache`], whose hits share one [`barrier`]. The Redis front end also waits for [`progress`] at slow servers, and
//! calls its [`peers`].

mod barrier;
pub(crate) mod cache;
pub(crate) mod cache_metrics;
mod cached_gets;
mod local;
mod peers;
pub(crate) mod progress;
