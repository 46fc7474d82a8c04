//! Quorums: N, R and W (DeCandia et al. 2007, §4.5).
//!
//! A key has `n` copies. A write succeeds when `w` owners hold it, a read when `r` owners agree. If `r + w > n`, every
//! read quorum contains an owner that holds the latest write:
//!
//! ```text
//!   n = 3, w = 2, r = 2      written to   A  B
//!                            read from       B  C
//! ```
//! [`route`] picks the coordinator, [`slots`] tracks owners and stand-ins, and [`mod@write`] and [`read`] are the
//! coordinator's state machines. A request's [`scope`] says in which datacenters it needs a quorum.

pub mod read;
pub mod route;
pub mod scope;
pub mod slots;
pub mod write;

/// Copies kept of a key unless a request or a configuration says otherwise.
pub const N_DEFAULT: usize = 3;

/// Valid values of N, R and W: 1 ≤ r, w ≤ n.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorum {
    n: usize,
    r: usize,
    w: usize,
}

/// N, R or W is invalid. Nothing was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuorumError {
    /// N, R or W is 0.
    #[error("{name} is 0; it must be at least 1")]
    Zero {
        /// `n`, `r` or `w`.
        name: &'static str,
    },
    /// R or W exceeds N.
    #[error("{name} is {value}; it must be at most {n}, the number of copies (n)")]
    MoreThanCopies {
        /// `r` or `w`.
        name: &'static str,
        /// The requested value.
        value: usize,
        /// The number of copies, N.
        n: usize,
    },
    /// More copies than servers.
    #[error("n is {n}; it must be at most {servers}, the number of servers")]
    MoreThanServers {
        /// The requested number of copies.
        n: usize,
        /// Servers on the ring.
        servers: usize,
    },
    /// A request in the scope `global` sets N, which that scope does not allow.
    #[error(
        "n is a number for each datacenter, so the scope global has none: leave it out, or use local or each"
    )]
    GlobalCopies,
    /// More copies than a datacenter has servers.
    #[error("n is {n}; it must be at most {servers}, the number of servers in the datacenter")]
    MoreThanDatacenter {
        /// The requested number of copies.
        n: usize,
        /// Servers in the largest datacenter of the request's scope.
        servers: usize,
    },
}

impl Quorum {
    /// `n` copies, of which a read waits for `r` and a write for `w`.
    ///
    /// # Errors
    /// When a number is zero, or `r` or `w` exceeds `n`.
    pub fn new(n: usize, r: usize, w: usize) -> Result<Self, QuorumError> {
        for (name, value) in [("n", n), ("r", r), ("w", w)] {
            if value == 0 {
                return Err(QuorumError::Zero { name });
            }
            if value > n {
                return Err(QuorumError::MoreThanCopies { name, value, n });
            }
        }
        Ok(Self { n, r, w })
    }

    /// Fills in the defaults for a ring of `servers`: N is 3, capped at `servers`, and R and W are majorities of N.
    ///
    /// # Errors
    /// The errors of [`Quorum::new`], and one when `n` exceeds the number of servers.
    pub fn with_defaults(
        servers: usize,
        n: Option<usize>,
        r: Option<usize>,
        w: Option<usize>,
    ) -> Result<Self, QuorumError> {
        let n = n.unwrap_or(N_DEFAULT.min(servers));
        let majority = n / 2 + 1;
        if n > servers {
            return Err(QuorumError::MoreThanServers { n, servers });
        }
        Self::new(n, r.unwrap_or(majority), w.unwrap_or(majority))
    }

    /// Copies kept.
    #[must_use]
    pub fn n(self) -> usize {
        self.n
    }

    /// Owners a read waits for.
    #[must_use]
    pub fn r(self) -> usize {
        self.r
    }

    /// Owners a write waits for.
    #[must_use]
    pub fn w(self) -> usize {
        self.w
    }
}

/// Whether enough servers have answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Not yet: wait for more answers.
    Pending,
    /// Enough servers have answered.
    Reached,
    /// So many servers have failed that the remaining answers cannot be enough.
    Unreachable,
}

/// One owner's outcome, as reported to the client. `E` is the reason of a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer<E> {
    /// The owner has not answered.
    Waiting,
    /// The owner succeeded.
    Ok,
    /// The owner failed, or its outcome is unknown.
    Failed(E),
}

impl<E> Answer<E> {
    /// Borrows the reason, like `Option::as_ref`.
    #[must_use]
    pub(crate) fn by_reference(&self) -> Answer<&E> {
        match self {
            Self::Waiting => Answer::Waiting,
            Self::Ok => Answer::Ok,
            Self::Failed(reason) => Answer::Failed(reason),
        }
    }
}
