//! Which N, R and W make a quorum, and their defaults.

use dkvs_core::quorum::{Quorum, QuorumError};

const OWNERS_MAX: usize = 5;

#[test]
fn n_r_and_w_are_accepted_exactly_when_one_to_n() {
    for n in 0..=OWNERS_MAX {
        for r in 0..=OWNERS_MAX + 1 {
            for w in 0..=OWNERS_MAX + 1 {
                let expected =
                    [("n", n), ("r", r), ("w", w)].into_iter().find_map(|(name, value)| match value {
                        0 => Some(QuorumError::Zero { name }),
                        value if value > n => Some(QuorumError::MoreThanCopies { name, value, n }),
                        _ => None,
                    });
                let quorum = Quorum::new(n, r, w);
                assert_eq!(quorum.err(), expected, "n = {n}, r = {r}, w = {w}");
                assert!(quorum.is_ok_and(|q| (q.n(), q.r(), q.w()) == (n, r, w)) || expected.is_some());
            }
        }
    }
}

#[test]
fn what_a_request_leaves_open_becomes_three_copies_and_majorities_of_them() {
    #[rustfmt::skip]
    let table = [
        // servers, n, r, w              n, r, w
        (1, None, None, None,            (1, 1, 1)),
        (2, None, None, None,            (2, 2, 2)),
        (3, None, None, None,            (3, 2, 2)),
        (9, None, None, None,            (3, 2, 2)),
        (9, Some(1), None, None,         (1, 1, 1)),
        (9, Some(2), None, None,         (2, 2, 2)),
        (9, Some(4), None, None,         (4, 3, 3)),
        (9, Some(5), None, None,         (5, 3, 3)),
        (9, Some(9), None, None,         (9, 5, 5)),
        (9, None, Some(1), None,         (3, 1, 2)),
        (9, None, None, Some(3),         (3, 2, 3)),
        (2, None, Some(1), Some(1),      (2, 1, 1)),
        (5, Some(5), Some(5), Some(1),   (5, 5, 1)),
    ];
    for (servers, n, r, w, expected) in table {
        let quorum = Quorum::with_defaults(servers, n, r, w).unwrap();
        assert_eq!((quorum.n(), quorum.r(), quorum.w()), expected, "{servers} servers, {n:?} {r:?} {w:?}");
    }
}

#[test]
fn numbers_that_make_no_quorum_are_refused_with_a_sentence_that_says_why() {
    #[rustfmt::skip]
    let table = [
        // servers, n, r, w
        (3, Some(0), None, None,    "n is 0; it must be at least 1"),
        (3, None, Some(0), None,    "r is 0; it must be at least 1"),
        (3, None, None, Some(0),    "w is 0; it must be at least 1"),
        (0, None, None, None,       "n is 0; it must be at least 1"),
        (5, None, Some(4), None,    "r is 4; it must be at most 3, the number of copies (n)"),
        (5, None, None, Some(4),    "w is 4; it must be at most 3, the number of copies (n)"),
        (2, None, None, Some(3),    "w is 3; it must be at most 2, the number of copies (n)"),
        (5, Some(1), Some(2), None, "r is 2; it must be at most 1, the number of copies (n)"),
        (2, Some(3), None, None,    "n is 3; it must be at most 2, the number of servers"),
        (2, Some(3), Some(9), None, "n is 3; it must be at most 2, the number of servers"),
    ];
    for (servers, n, r, w, message) in table {
        let refused = Quorum::with_defaults(servers, n, r, w).unwrap_err();
        assert_eq!(refused.to_string(), message, "{servers} servers, {n:?} {r:?} {w:?}");
    }
    let huge = Quorum::with_defaults(3, Some(usize::MAX), None, None);
    assert_eq!(huge, Err(QuorumError::MoreThanServers { n: usize::MAX, servers: 3 }));
}
