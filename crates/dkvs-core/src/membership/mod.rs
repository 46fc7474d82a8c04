//! Membership and failure detection (DeCandia et al. 2007, §4.8).
//!
//! A [`view`] lists the servers, and [`paxos`] decides the next view. The [`failure_detector`] is local to each server:
//! it changes the order in which peers are asked, never the membership. Other servers, as [`witnesses`], confirm that a
//! disk was not rolled back, and so still has all its Paxos votes on registers.

pub mod failure_detector;
pub mod features;
pub mod neighbors;

pub mod paxos;
pub mod view;
pub mod witnesses;
