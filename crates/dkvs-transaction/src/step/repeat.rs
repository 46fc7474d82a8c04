//! Decides what follows an attempt. This is pure code: [`step`](crate::step) makes the attempts, and
//! the [queue's task](crate::queue) acts on the decision.
//!
//! An *attempt* reads a snapshot of the register, runs a batch of transactions on it, and commits the result. Repeating
//! an attempt cannot give a transaction its effect twice, because an attempt changes only a working copy, and no reply
//! leaves before the commit is decided. A transaction that is too large or too slow for a batch *becomes long*: it runs
//! alone as a long step, which has higher limits and blocks other writers. A *purge* deletes expired keys of a bundle,
//! in bounded groups called *chunks*.
//!
//! | the attempt ended | and | next |
//! |---|---|---|
//! | decided | | reply |
//! | outdated | it may be repeated | read again |
//! | | it was too slow, with several transactions | separate them |
//! | | it was too slow, with one | become long, or else reply `TRYAGAIN` |
//! | refused | its one transaction is too large for a short step | become long |
//! | | it had several transactions, or a purge beside its one | separate them |
//! | | otherwise | reply with the error |
//! | unavailable | | reply with the error |
//! | unable to delete expired keys | every server considers them expired | reply |
//! | | some may not yet | wait, in a batch of its own |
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

/// How an attempt has ended. `count` and `outcomes` refer to the first transactions of the queue.
#[derive(Clone, Debug)]
pub(crate) enum Ended {
    /// The outcomes are final: the batch has committed, or has changed nothing. A transaction that was rolled back has
    /// its error.
    Decided {
        outcomes: Vec<Outcome>,
        /// How many chunks to purge afterwards, to keep pace with what the batch has written.
        chunks_owed: usize,
    },
    /// Another writer has changed the register since the snapshot. Or the snapshot was only guessed from the previous
    /// commit, and its pages were not cached.
    Outdated { count: usize },
    /// An attempt or a commit has failed at a limit, a lost page or a full disk. One transaction may be the cause.
    Refused { count: usize, failure: Failure },
    /// The owners or the memory are not available, so each transaction would meet the same failure alone.
    Unavailable { count: usize, failure: Failure },
    /// The batch has only read, and a full disk has refused to delete the expired keys that it found.
    ExpiredKeysStay {
        outcomes: Vec<Outcome>,
        /// Whether another server may still consider one of these keys live.
        is_expiry_fresh: bool,
    },
    /// Nobody waits for its result any more.
    Abandoned,
}

/// What the register's task does next.
#[derive(Debug, PartialEq)]
pub(crate) enum Next {
    /// Give the first transactions these outcomes, and then purge `chunks_owed` chunks.
    Reply { outcomes: Vec<Outcome>, chunks_owed: usize },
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
        Ended::Decided { outcomes, chunks_owed } => attempt.reply(outcomes, chunks_owed),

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

        Ended::ExpiredKeysStay { outcomes, is_expiry_fresh: false } => attempt.reply(outcomes, 0),
        Ended::ExpiredKeysStay { .. } if !attempt.may_purge => Next::Wait(WaitFor::Expiry),
        Ended::ExpiredKeysStay { outcomes, .. } => Next::Separate { count: outcomes.len() },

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
        Self::Reply { outcomes: vec![Err(failure); count], chunks_owed: 0 }
    }
}

impl Circumstances {
    fn fail(&self, count: usize, failure: Failure) -> Next {
        self.reply(vec![Err(failure); count], 0)
    }

    /// Replies, unless the first outcome is an error that waiting or purging may cure.
    fn reply(&self, outcomes: Vec<Outcome>, chunks_owed: usize) -> Next {
        let first_error = outcomes.first().and_then(|outcome| outcome.as_ref().err()).map(Failure::kind);
        if first_error == Some(FailureKind::Held) && !self.is_stopping {
            return Next::Wait(WaitFor::LongStep);
        }
        // If later transactions have outcomes too, they have taken effect, so the first can no longer be retried before
        // them.
        if first_error == Some(FailureKind::BundleFull)
            && outcomes.len() == 1
            && let Some(chunks) = self.purge_chunks
        {
            return Next::Purge { chunks };
        }
        Next::Reply { outcomes, chunks_owed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::Applied;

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

    const DONE: Outcome = Ok(Applied { results: None, replies_len: 0, effect: None });
    const OVERSIZED: Failure = Failure::of(FailureKind::Oversized, "ERR too large");
    const DISK_FULL: Failure = Failure::of(FailureKind::NoSpace, "OOM the disk is full");
    const BUNDLE_FULL: Failure = Failure::of(FailureKind::BundleFull, "OOM the bundle is full");
    const HELD: Failure = Failure::of(FailureKind::Held, "TRYAGAIN a long step runs");
    const AWAY: Failure = Failure::of(FailureKind::Unavailable, "CLUSTERDOWN the owners are away");

    fn outpaced(attempt: Circumstances) -> Circumstances {
        Circumstances { is_outpaced: true, ..attempt }
    }

    fn decided(outcomes: &[Outcome]) -> Ended {
        Ended::Decided { outcomes: outcomes.to_vec(), chunks_owed: 0 }
    }

    fn refused(count: usize, failure: Failure) -> Ended {
        Ended::Refused { count, failure }
    }

    fn expired_keys_stay(is_expiry_fresh: bool) -> Ended {
        Ended::ExpiredKeysStay { outcomes: vec![DONE], is_expiry_fresh }
    }

    fn reply(outcomes: &[Outcome]) -> Next {
        Next::Reply { outcomes: outcomes.to_vec(), chunks_owed: 0 }
    }

    #[test]
    fn a_commit_replies_and_leaves_its_debt_of_purges() {
        let outcomes = vec![DONE, Err(Failure::SYNTAX)];
        let ended = Ended::Decided { outcomes: outcomes.clone(), chunks_owed: 3 };
        assert_eq!(next(&outpaced(SHORT), ended), Next::Reply { outcomes, chunks_owed: 3 });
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
    fn a_full_disk_lets_a_read_reply_once_its_keys_have_expired_everywhere() {
        assert_eq!(next(&WITH_PURGE, expired_keys_stay(false)), reply(&[DONE]));
    }

    #[test]
    fn until_then_the_read_waits_in_a_batch_of_its_own() {
        assert_eq!(next(&WITH_PURGE, expired_keys_stay(true)), Next::Separate { count: 1 });
        assert_eq!(next(&SHORT, expired_keys_stay(true)), Next::Wait(WaitFor::Expiry));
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
        let full = [Err(BUNDLE_FULL)];
        assert_eq!(next(&SHORT, decided(&full)), Next::Purge { chunks: 4 });
        assert_eq!(next(&LONG, refused(1, BUNDLE_FULL)), Next::Purge { chunks: 4 });
        assert_eq!(next(&Circumstances { purge_chunks: None, ..SHORT }, decided(&full)), reply(&full));

        let with_another = [Err(BUNDLE_FULL), DONE];
        assert_eq!(next(&SHORT, decided(&with_another)), reply(&with_another));
    }
}
