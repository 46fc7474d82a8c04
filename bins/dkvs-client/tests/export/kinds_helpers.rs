//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use crate::helpers::cluster::Ran;

pub(crate) fn words(ran: &Ran) -> Vec<&str> {
    assert_eq!((ran.code, &*ran.stderr), (0, ""));
    ran.text().split_whitespace().collect()
}
