//! What a server reports about itself. These modules read the state and counters of the other mechanisms, which do not
//! depend on them.
//!
//! | module | job |
//! |---|---|
//! | [`health`] | judges whether the server is well |
//! | [`status`] | answers an operator's requests |
//! | [`activity`] | finds the busiest keys |
//! | [`metrics`] | lists the counters of all mechanisms |

pub(crate) mod health;

pub(crate) mod status;

pub(crate) mod activity;

pub(crate) mod metrics;
