//! How many copies a key has, and how many servers must answer (DeCandia et al. 2007, §4.5).
//!
//! A key is kept `n` times. A write is done when `w` owners hold it, a read when `r` owners agree. If `r + w
//! > n`, every read meets at least one owner that holds the latest write:
//!
//! ```text
//!   n = 3, w = 2, r = 2      written to   A  B
//!                            read from       B  C
//! ```
//! Invariant: a [`Quorum`] is possible, 1 ≤ r, w ≤ n.
//!
//! [`crate::quorum::write`] and [`crate::quorum::read`] count the answers.

pub mod read;
pub mod route;
pub mod slots;
pub mod write;

/// Copies kept of a key unless a request or a configuration says otherwise.
pub const N_DEFAULT: usize = 3;

/// How many copies, and how many of them a read and a write wait for: 1 ≤ r, w ≤ n.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorum {
    n: usize,
    r: usize,
    w: usize,
}

/// Numbers that make no quorum. Nothing was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuorumError {
    /// A quorum of nothing.
    #[error("{name} is 0; it must be at least 1")]
    Zero {
        /// `n`, `r` or `w`.
        name: &'static str,
    },
    /// A quorum of more copies than there are.
    #[error("{name} is {value}; it must be at most {n}, the number of copies (n)")]
    MoreThanCopies {
        /// `r` or `w`.
        name: &'static str,
        /// The requested value.
        value: usize,
        /// The copies.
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
}

impl Quorum {
    /// `n` copies, of which a read waits for `r` and a write for `w`.
    ///
    /// # Errors
    /// When one is zero, or `r` or `w` exceeds `n`.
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

    /// Adds defaults to a request, on a ring of `servers`: 3 copies, or fewer if there are fewer servers, and
    /// majorities of them.
    ///
    /// # Errors
    /// As [`Quorum::new`], and when `n` exceeds the number of servers.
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

/// One owner's part in a request, as a report to the client names it. `E` is the reason of a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer<E> {
    /// Nothing was heard of it.
    Waiting,
    /// The server has done its part.
    Ok,
    /// It did not, or nobody knows whether it did.
    Failed(E),
}

impl<E> Answer<E> {
    /// The same answer, with the reason left where it is.
    #[must_use]
    pub fn by_reference(&self) -> Answer<&E> {
        match self {
            Self::Waiting => Answer::Waiting,
            Self::Ok => Answer::Ok,
            Self::Failed(reason) => Answer::Failed(reason),
        }
    }
}
