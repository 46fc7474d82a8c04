//! Decides what follows an attempt. This is pure code: [`step`](crate::step) makes the attempts, and
//! the [queue's task](crate::queue) acts on the decision.
//!
//! An *attempt* takes a snapshot of the register, runs a batch of transactions on it, and commits the result. Repeating
//! an attempt cannot give a transaction its effect twice, because an attempt changes only a working copy, and no reply
//! leaves before the commit is decided. A transaction that is too large or too slow for a batch *becomes long*: it runs
//! alone as a long step, which has higher limits and blocks other writers. A *purge* deletes expired keys of a bundle,
//! in bounded groups called *chunks*.
//!
//! | the attempt ended | and | next |
//! |---|---|---|
//! | decided | | go on, since its transactions have their replies |
//! | outdated | it may be repeated | read again |
//! | | it was too slow, with several transactions | separate them |
//! | | it was too slow, with one | become long, or else reply `TRYAGAIN` |
//! | refused | its one transaction is too large for a short step | become long |
//! | | it had several transactions, or a purge beside its one | separate them |
//! | | otherwise | reply with the error |
//! | unavailable | | reply with the error |
//! | unable to delete keys that have just expired | it had a purge beside its transactions | separate them |
//! | | otherwise | wait |
//! | abandoned | | restart |
//!
//! Two errors are not final, whichever row has led to their reply:
//!
//! | the reply would be | and | next |
//! |---|---|---|
//! | a long step holds the register | the server is not stopping | wait |
//! | the bundle is full | it may still have expired keys, or keys to evict | purge |

use dkvs_commands::transaction::StepKind;

use crate::failure::{Failure, FailureKind};
use crate::jobs::Outcome;

const OUTPACED: Failure = Failure::of(
    FailureKind::Conflict,
    "TRYAGAIN nothing was done: the step takes over 2 s, and other servers change its database meanwhile. Split it",
);

/// The circumstances of an attempt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Circumstances {
    pub(crate) kind: StepKind,
    /// Whether the attempt's batch may also delete expired keys, so that those deletions may be the cause of a refusal.
    pub(crate) may_purge: bool,
    /// Whether the step has reached its limit of slow attempts. Another attempt would probably lose to other writers
    /// again.
    pub(crate) is_outpaced: bool,
    /// How many chunks to purge before a full bundle refuses the transaction. `None` if purging would not help.
    pub(crate) purge_chunks: Option<usize>,
    /// Whether the server is stopping, so that nobody should wait.
    pub(crate) is_stopping: bool,
}

/// How an attempt has ended. `count` refers to the first transactions of the queue.
#[derive(Clone, Debug)]
pub(crate) enum Ended {
    /// The batch has committed, or has changed nothing, and its transactions have their replies.
    Decided {
        /// How many chunks to purge afterwards, to keep pace with what the batch has written.
        chunks_owed: usize,
    },
    /// Another writer has changed the register since the snapshot, or the owners no longer have its pages.
    Outdated { count: usize },
    /// An attempt or a commit has failed at a limit, a lost page or a full disk. One transaction may be the cause.
    Refused { count: usize, failure: Failure },
    /// The owners or the memory are not available, so each transaction would meet the same failure alone.
    Unavailable { count: usize, failure: Failure },
    /// The batch has only read, and a full disk has refused to delete an expired key that another server may still
    /// consider live.
    ExpiryIsFresh { count: usize },
    /// All its commands have blocked, nobody waits for its result any more, or another front end must run them.
    Abandoned,
}

/// What the register's task does next.
#[derive(Debug, PartialEq)]
pub(crate) enum Next {
    /// Purge `chunks_owed` chunks, and begin the next step.
    GoOn { chunks_owed: usize },
    /// Give the first transactions these outcomes.
    Reply(Vec<Outcome>),
    /// Make another attempt in the same step. It *reserves* the register, so that the proposer holds back other changes
    /// for a moment.
    Reread,
    /// Run each of the first transactions in a batch of its own, so that it gets only its own error.
    Separate { count: usize },
    /// Run the first transaction as a [long step](crate::long_step).
    BecomeLong,
    /// Purge this many chunks, and then run the first transaction again.
    Purge { chunks: usize },
    /// Pause, and then run the first transaction again.
    Wait(WaitFor),
    /// Begin a new step with the transactions that are left.
    Restart,
}

#[derive(Debug, PartialEq)]
pub(crate) enum WaitFor {
    /// The end of another front end's long step.
    LongStep,
    /// The time when all servers consider the keys expired.
    Expiry,
}

pub(crate) fn next(attempt: &Circumstances, ended: Ended) -> Next {
    match ended {
        Ended::Decided { chunks_owed } => Next::GoOn { chunks_owed },

        Ended::Outdated { .. } if !attempt.is_outpaced => Next::Reread,
        Ended::Outdated { count: 1 } if attempt.kind.can_become_long() => Next::BecomeLong,
        Ended::Outdated { count: 1 } => attempt.fail(1, OUTPACED),
        Ended::Outdated { count } => Next::Separate { count },

        Ended::Refused { count: 1, failure } if attempt.kind.can_become_long() && is_oversized(&failure) => {
            Next::BecomeLong
        }
        Ended::Refused { count: 1, failure } if !attempt.may_purge => attempt.fail(1, failure),
        Ended::Refused { count, .. } => Next::Separate { count },

        Ended::Unavailable { count, failure } => attempt.fail(count, failure),

        Ended::ExpiryIsFresh { .. } if !attempt.may_purge => Next::Wait(WaitFor::Expiry),
        Ended::ExpiryIsFresh { count } => Next::Separate { count },
        Ended::Abandoned => Next::Restart,
    }
}

/// Whether a long step may succeed where a short one has met this failure.
pub(crate) fn is_oversized(failure: &Failure) -> bool {
    failure.kind() == FailureKind::Oversized
}

impl Next {
    /// Fails the first `count` transactions.
    pub(crate) fn failure(count: usize, failure: Failure) -> Self {
        Self::Reply(vec![Err(failure); count])
    }
}

impl Circumstances {
    /// Replies with an error, unless waiting or purging may cure it.
    fn fail(&self, count: usize, failure: Failure) -> Next {
        match (failure.kind(), self.purge_chunks) {
            (FailureKind::Held, _) if !self.is_stopping => Next::Wait(WaitFor::LongStep),
            (FailureKind::BundleFull, Some(chunks)) if count == 1 => Next::Purge { chunks },
            _ => Next::failure(count, failure),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first attempt at a batch on a register.
    const SHORT: Circumstances = Circumstances {
        kind: StepKind::Short,
        may_purge: false,
        is_outpaced: false,
        purge_chunks: Some(4),
        is_stopping: false,
    };
    const LONG: Circumstances = Circumstances { kind: StepKind::Long, ..SHORT };
    const WITH_PURGE: Circumstances = Circumstances { may_purge: true, ..SHORT };

    const OVERSIZED: Failure = Failure::of(FailureKind::Oversized, "ERR too large");
    const DISK_FULL: Failure = Failure::of(FailureKind::NoSpace, "OOM the disk is full");
    const BUNDLE_FULL: Failure = Failure::of(FailureKind::BundleFull, "OOM the bundle is full");
    const HELD: Failure = Failure::of(FailureKind::Held, "TRYAGAIN a long step runs");
    const AWAY: Failure = Failure::of(FailureKind::Unavailable, "CLUSTERDOWN the owners are away");

    fn outpaced(attempt: Circumstances) -> Circumstances {
        Circumstances { is_outpaced: true, ..attempt }
    }

    fn refused(count: usize, failure: Failure) -> Ended {
        Ended::Refused { count, failure }
    }

    fn reply(outcomes: &[Outcome]) -> Next {
        Next::Reply(outcomes.to_vec())
    }

    #[test]
    fn a_commit_leaves_its_debt_of_purges() {
        assert_eq!(next(&outpaced(SHORT), Ended::Decided { chunks_owed: 3 }), Next::GoOn { chunks_owed: 3 });
    }

    #[test]
    fn a_conflict_reads_again() {
        assert_eq!(next(&SHORT, Ended::Outdated { count: 1 }), Next::Reread);
        assert_eq!(next(&SHORT, Ended::Outdated { count: 3 }), Next::Reread);
        assert_eq!(next(&LONG, Ended::Outdated { count: 1 }), Next::Reread);
    }

    #[test]
    fn an_outpaced_batch_is_separated_so_that_only_its_slow_transaction_becomes_long() {
        assert_eq!(next(&outpaced(SHORT), Ended::Outdated { count: 3 }), Next::Separate { count: 3 });
    }

    #[test]
    fn an_outpaced_transaction_becomes_long_or_else_fails() {
        assert_eq!(next(&outpaced(WITH_PURGE), Ended::Outdated { count: 1 }), Next::BecomeLong);
        assert_eq!(next(&outpaced(LONG), Ended::Outdated { count: 1 }), reply(&[Err(OUTPACED)]));
    }

    #[test]
    fn an_oversized_transaction_becomes_long() {
        assert_eq!(next(&SHORT, refused(1, OVERSIZED)), Next::BecomeLong);
        assert_eq!(next(&WITH_PURGE, refused(1, OVERSIZED)), Next::BecomeLong);
    }

    #[test]
    fn a_refusal_that_may_be_for_the_sake_of_another_separates_the_batch() {
        assert_eq!(next(&SHORT, refused(2, OVERSIZED)), Next::Separate { count: 2 });
        assert_eq!(next(&WITH_PURGE, refused(1, DISK_FULL)), Next::Separate { count: 1 });
    }

    #[test]
    fn a_transaction_that_is_refused_alone_gets_its_error() {
        assert_eq!(next(&SHORT, refused(1, DISK_FULL)), reply(&[Err(DISK_FULL)]));
        assert_eq!(next(&LONG, refused(1, OVERSIZED)), reply(&[Err(OVERSIZED)]));
    }

    #[test]
    fn an_outage_fails_the_whole_batch() {
        let ended = Ended::Unavailable { count: 2, failure: AWAY };
        assert_eq!(next(&WITH_PURGE, ended), reply(&[Err(AWAY), Err(AWAY)]));
    }

    #[test]
    fn a_read_that_cannot_delete_a_key_that_has_just_expired_waits_in_a_batch_of_its_own() {
        assert_eq!(next(&WITH_PURGE, Ended::ExpiryIsFresh { count: 2 }), Next::Separate { count: 2 });
        assert_eq!(next(&SHORT, Ended::ExpiryIsFresh { count: 1 }), Next::Wait(WaitFor::Expiry));
    }

    #[test]
    fn an_abandoned_attempt_gives_no_reply() {
        assert_eq!(next(&SHORT, Ended::Abandoned), Next::Restart);
    }

    #[test]
    fn transactions_wait_for_a_long_step_unless_their_server_is_stopping() {
        let held = Ended::Unavailable { count: 2, failure: HELD };
        assert_eq!(next(&SHORT, held.clone()), Next::Wait(WaitFor::LongStep));
        assert_eq!(next(&Circumstances { is_stopping: true, ..SHORT }, held), reply(&[Err(HELD), Err(HELD)]));
    }

    #[test]
    fn a_full_bundle_is_purged_before_it_refuses_a_transaction() {
        assert_eq!(next(&SHORT, refused(1, BUNDLE_FULL)), Next::Purge { chunks: 4 });
        assert_eq!(next(&LONG, refused(1, BUNDLE_FULL)), Next::Purge { chunks: 4 });
        let purged = Circumstances { purge_chunks: None, ..SHORT };
        assert_eq!(next(&purged, refused(1, BUNDLE_FULL)), reply(&[Err(BUNDLE_FULL)]));
        assert_eq!(next(&SHORT, refused(2, BUNDLE_FULL)), Next::Separate { count: 2 });
    }
}
