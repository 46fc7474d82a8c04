//! Helpers of `kinds.rs` in both tiers.

use crate::common::cluster::Ran;

pub(crate) fn words(ran: &Ran) -> Vec<&str> {
    assert_eq!((ran.code, &*ran.stderr), (0, ""));
    ran.text().split_whitespace().collect()
}
