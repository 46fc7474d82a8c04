//! `LCS`: the longest common subsequence of two strings, by dynamic programming.

use std::ops::Range;

use bytes::Bytes;
use dkvs::register::Kind;
use dkvs_commands::{Command, Reply as OperationReply, integer_argument, is};
use dkvs_resp::{BULK_LEN_MAX, Reply};
use dkvs_transaction::failure::Failure;

use crate::commands::plan::Plan;

/// Limit on the table's cells. It matches the limit of Redis, whose cells have four bytes.
const CELLS_MAX: usize = BULK_LEN_MAX / 4;

#[derive(Default)]
struct Options {
    len: bool,
    indices: bool,
    with_match_len: bool,
    match_len_min: usize,
}

/// `LCS key key [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]`
pub(crate) fn lcs(arguments: &[Bytes]) -> Result<Plan, Failure> {
    // Redis checks the kinds of the values before the options.
    let options = Options::parse(&arguments[3..]);
    Ok(Plan::each(&arguments[1..3], &Command::Fetch, |replies| {
        let a = string(replies[0])?;
        let b = string(replies[1])?;
        let options = options?;
        if (a.len() + 1).saturating_mul(b.len() + 1) > CELLS_MAX {
            return Err(Failure::limit(
                "Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len: the product of the two \
                 lengths may be about 16 million",
            ));
        }
        Ok(options.reply(a, &matches(a, b)))
    }))
}

fn string(reply: &OperationReply) -> Result<&[u8], Failure> {
    let wrong = Failure::fixed("ERR The specified keys must contain string values");
    // Any other reply means that the value is a large collection, which cannot be fetched whole.
    let OperationReply::Whole(value) = reply else { return Err(wrong) };
    let Some(value) = value else { return Ok(&[]) };
    if value.kind == Kind::STRING { Ok(&value.bytes) } else { Err(wrong) }
}

/// The matching ranges of the subsequence in `a` and in `b`, last first. Among equally long subsequences it picks the
/// same as Redis.
fn matches(a: &[u8], b: &[u8]) -> Vec<[Range<usize>; 2]> {
    // The subsequence's length for all prefixes. The limit on cells keeps the shorter string below 2^16 bytes.
    let mut table = vec![0_u16; (a.len() + 1) * (b.len() + 1)];
    let cell = |i: usize, j: usize| i * (b.len() + 1) + j;
    for (i, left) in a.iter().enumerate() {
        for (j, right) in b.iter().enumerate() {
            table[cell(i + 1, j + 1)] = if left == right {
                table[cell(i, j)] + 1
            } else {
                table[cell(i, j + 1)].max(table[cell(i + 1, j)])
            };
        }
    }
    let mut runs = Vec::new();
    let mut i = a.len();
    let mut j = b.len();
    while i > 0 && j > 0 {
        let len =
            a[..i].iter().rev().zip(b[..j].iter().rev()).take_while(|(left, right)| left == right).count();
        if len > 0 {
            runs.push([i - len..i, j - len..j]);
            i -= len;
            j -= len;
        } else if table[cell(i - 1, j)] > table[cell(i, j - 1)] {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    runs
}

impl Options {
    fn parse(arguments: &[Bytes]) -> Result<Self, Failure> {
        let mut options = Self::default();
        let mut words = arguments.iter();
        while let Some(word) = words.next() {
            match () {
                () if is(word, "LEN") => options.len = true,
                () if is(word, "IDX") => options.indices = true,
                () if is(word, "WITHMATCHLEN") => options.with_match_len = true,
                () if is(word, "MINMATCHLEN") => {
                    let len = integer_argument(words.next().ok_or(Failure::SYNTAX)?)?;
                    options.match_len_min = usize::try_from(len).unwrap_or(0);
                }
                () => return Err(Failure::SYNTAX),
            }
        }
        if options.len && options.indices {
            return Err(Failure::fixed("ERR If you want both the length and indexes, please just use IDX."));
        }
        Ok(options)
    }

    fn reply(&self, a: &[u8], runs: &[[Range<usize>; 2]]) -> Reply {
        let common: Vec<u8> = runs.iter().rev().flat_map(|[run, _]| &a[run.clone()]).copied().collect();
        if !self.indices {
            return if self.len { Reply::count(common.len()) } else { Reply::Bulk(common.into()) };
        }
        let ends =
            |run: &Range<usize>| Reply::Array(vec![Reply::count(run.start), Reply::count(run.end - 1)]);
        let shown = runs.iter().filter(|[run, _]| run.len() >= self.match_len_min).map(|runs| {
            let len = self.with_match_len.then(|| Reply::count(runs[0].len()));
            Reply::Array(runs.iter().map(ends).chain(len).collect())
        });
        Reply::fields([("matches", Reply::Array(shown.collect())), ("len", Reply::count(common.len()))])
    }
}
