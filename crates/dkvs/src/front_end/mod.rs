//! What only the Redis and HTTP front ends call. A user of the library can skip this folder, and nothing else in the
//! crate depends on it.
//!
//! A front end runs in a server's process, and reaches that server without the network ([`local`]). It answers
//! [`cached_reads`], and the Redis front end also calls its [`peers`].

pub(crate) mod cache_metrics;
mod cached_reads;
mod local;
mod peers;
