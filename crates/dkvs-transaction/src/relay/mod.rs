//! Brings the transactions of another front end, their *origin*, to the [writer](crate::writer) of their bundle, and
//! their answers back.
//!
//! ```text
//!   origin.rs ── Run 7, Run 8 ──> link.rs ──> the writer's queue ──> commit, with the receipts of 7 and 8
//!             <─ Done 7, Done 8 ──────────────────────────────────────┘
//! ```
//! An origin numbers its transactions within its *session*, which outlasts terms. It sends them in order over a *link*,
//! a pair of [streams](pipe) of [frames](frames) that belongs to one term. It is not a TCP connection, and takes a
//! [route](routes): the direct one, or a detour through an owner.
//!
//! After any failure the origin begins a new link, perhaps to a new writer, and *repeats* the transactions that have no
//! answer. The writer answers a repeated one from its *receipt*, or else runs it. The receipts of a session lie in a
//! page of the bundle, until the origin has acknowledged their answers ([`sessions`]).
//!
//! # Invariants
//! - A write and its receipt share a commit. So do the receipts of the earlier reads of its pipeline, which must not
//!   run again behind it.
//! - A transaction runs only in the term that its link names, and only while that link is its session's last. A new
//!   link opens between two steps, so all that the old one has run is decided by then.
//! - A session is refused if its page may have been removed. Its transactions then have an unknown outcome, unless
//!   their last writer has lived to say that they have not run.
//!
//! A session needs no commit of its own: it is stored with its first write. So reads are relayed on full disks too.

mod frames;
mod link;
mod origin;
mod own_session;
mod pipe;
mod routes;
mod sessions;

pub(crate) use self::frames::encode_answer;
pub(crate) use self::link::Link;
pub(crate) use self::origin::Exit;
pub(crate) use self::own_session::OwnSession;
pub(crate) use self::routes::Route;
pub(crate) use self::sessions::Sessions;
