//! The limits of *procedures*: scripts, and commands such as `KEYS` that the front end runs on a whole bundle. A
//! procedure first runs as a *short step*. If it exceeds those limits, it runs again as a *long step*, which blocks its
//! register and has higher ones.

use dkvs_commands::transaction::ProcedureLimits;
use dkvs_metrics::memory::{self, Share};

use crate::machine::workers::script_bytes_max;
use crate::pubsub::MESSAGE_LEN_MAX;

/// The most keys in the reply to `KEYS`.
pub(crate) const KEYS_MAX: usize = 2_000_000;

/// The most keys that `KEYS` or `SCAN` returns in a short step.
pub(crate) const SHORT_STEP_KEYS_MAX: usize = 100_000;

pub(crate) fn short() -> ProcedureLimits {
    ProcedureLimits {
        listed_keys_max: SHORT_STEP_KEYS_MAX,
        bitop_len_max: 64 << 20,
        messages_len_max: MESSAGE_LEN_MAX,
        journal_len_max: memory::share(Share::Messages),
        script_memory_max: script_bytes_max(),
        renews_script_limits: false,
    }
}

pub(crate) fn long() -> ProcedureLimits {
    ProcedureLimits {
        listed_keys_max: KEYS_MAX,
        bitop_len_max: usize::MAX,
        // A long step may publish as many bytes as the outbox for another server can hold.
        messages_len_max: memory::share(Share::Messages).max(MESSAGE_LEN_MAX),
        journal_len_max: memory::share(Share::StepValue),
        script_memory_max: memory::share(Share::StepScript),
        renews_script_limits: true,
    }
}
