//! The limits of *procedures*: scripts, and commands such as `KEYS` that the front end runs on a whole bundle. A
//! procedure first runs as a *short step*. If it exceeds those limits, it runs again as a *long step*, which blocks its
//! register and has higher ones.

use dkvs_commands::transaction::ProcedureLimits;
use dkvs_metrics::memory::{self, Share};

use crate::machine::workers::script_bytes_max;

/// The longest published message, with its channel.
pub const MESSAGE_LEN_MAX: usize = 8 << 20;

/// The most keys in the reply to `KEYS`.
pub const KEYS_MAX: usize = 2_000_000;

/// The most keys that `KEYS` or `SCAN` returns in a short step.
pub const SHORT_STEP_KEYS_MAX: usize = 100_000;

/// The limits in a short step.
pub fn short() -> ProcedureLimits {
    ProcedureLimits {
        listed_keys_max: SHORT_STEP_KEYS_MAX,
        bitop_len_max: 64 << 20,
        messages_len_max: MESSAGE_LEN_MAX,
        journal_len_max: memory::share(Share::Messages),
        script_memory_max: script_bytes_max(),
        renews_script_limits: false,
    }
}

/// The limits in a long step.
pub fn long() -> ProcedureLimits {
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
