//! One server, as programs see it. `life_cycle` starts and stops it, and `parts` follows the views in between.
//!
//! A [`Server`] stays on the thread that started it, inside a `LocalSet`. [`Hosted`](crate::Hosted) gives it a
//! dedicated thread, and a handle that any thread can use.
//!
//! [`Server::start`] puts the socket and the store behind trait objects. So nothing else in this crate is generic, and
//! the server is compiled once for the program, the tests and the simulator. Its larger futures are boxed, because an
//! `async fn` is compiled again in each crate that awaits it.

mod life_cycle;

mod startup;

mod parts;

pub(crate) mod hosted;

pub use self::life_cycle::Server;
