//! Operations on keys. `put`, `get` and `delete` are the cluster's own; `cat`, `substr` and `find` are built
//! from them.
//!
//! Those three read, compute locally, and (except `find`) put the result. They are not transactions: the client does
//! not notice if a source changes after it was read. Each read and write uses the quorum of a single get or put.

use bytes::{Bytes, BytesMut};
use dkvs::Got;
use dkvs_bulk::terminal::escaped;

use crate::args::{Common, DataOp};
use crate::connect::{Cluster, config, with_context};
use crate::failure::Failure;
use crate::merging::check_plain;
use crate::output::{Output, note_siblings};
use crate::{elsewhere, input};

/// Some users expect `find` to search for a text.
const FIND_HINT: &str = " (HAYSTACK and NEEDLE are names of keys, whose values are used)";

pub(crate) async fn run(op: &DataOp, common: &Common, out: &mut Output) -> Result<(), Failure> {
    let len_max = config(common).value_len_max;
    match op {
        DataOp::Put { key, value, context, ttl } => {
            let value = input::load(value, len_max)?;
            let cluster = Cluster::open(common).await?;
            let put = with_context(cluster.put(key, value), context.as_ref());
            let written = match ttl {
                Some(ttl) => put.ttl(*ttl).await?,
                None => put.await?,
            };
            out.written(&written)
        }
        DataOp::Delete { key, context } => {
            let cluster = Cluster::open(common).await?;
            let written = with_context(cluster.delete(key), context.as_ref()).await?;
            out.written(&written)?;
            elsewhere::note_left(&cluster.client, key, common).await;
            Ok(())
        }
        DataOp::Get { key, siblings, after } => {
            let cluster = Cluster::open(common).await?;
            let got = match after {
                Some(context) => cluster.get_any(key).after(context).await?,
                None => cluster.get_any(key).await?,
            };
            check_plain(key, &got, common)?;
            match if *siblings { show_siblings(key, got, out) } else { show_latest(got, out) } {
                Err(Failure::NotFound(got)) => {
                    Err(elsewhere::missing_key(got, &cluster.client, key, common).await)
                }
                shown => shown,
            }
        }
        DataOp::Cat { keys } => {
            let Some((dest, keys)) = keys.split_last() else {
                unreachable!("clap takes no fewer than 2 keys")
            };
            let cluster = Cluster::open(common).await?;
            let whole = cat(&cluster, keys, len_max, common).await?;
            out.written(&cluster.put(dest, whole).await?)
        }
        DataOp::Substr { key, pos, len, dest } => {
            let cluster = Cluster::open(common).await?;
            let part = part(&read(&cluster, key, "", common).await?, *pos, *len)?;
            out.written(&cluster.put(dest, part).await?)
        }
        DataOp::Find { haystack, needle } => {
            let cluster = Cluster::open(common).await?;
            let haystack = read(&cluster, haystack, FIND_HINT, common).await?;
            let needle = read(&cluster, needle, FIND_HINT, common).await?;
            out.index(leftmost(&haystack, &needle))
        }
    }
}

fn show_latest(got: Got, out: &mut Output) -> Result<(), Failure> {
    match got.latest() {
        Some(value) => out.value(value, &got),
        None => Err(Failure::NotFound(Box::new(got))),
    }
}

fn show_siblings(key: &[u8], got: Got, out: &mut Output) -> Result<(), Failure> {
    if got.live() > 0 { out.siblings(key, &got) } else { Err(Failure::NotFound(Box::new(got))) }
}

/// Reads the value of a key that the operation needs. If the key has siblings, it returns the latest.
async fn read(cluster: &Cluster, key: &Bytes, hint: &'static str, common: &Common) -> Result<Bytes, Failure> {
    let got = cluster.get_any(key).await?;
    check_plain(key, &got, common)?;
    note_siblings(&format!("{}: ", escaped(key)), &got);
    got.latest().cloned().ok_or_else(|| Failure::SourceNotFound { key: key.clone(), hint })
}

/// Joins the values of the keys.
async fn cat(cluster: &Cluster, keys: &[Bytes], len_max: usize, common: &Common) -> Result<Bytes, Failure> {
    let mut whole = BytesMut::new();
    for key in keys {
        let value = read(cluster, key, "", common).await?;
        // Check after each value, so that a thousand long values do not fill the memory.
        if whole.len() + value.len() > len_max {
            return Err(Failure::TooLong { len_max });
        }
        whole.extend_from_slice(&value);
    }
    Ok(whole.freeze())
}

/// Takes `len` bytes from `pos`. A negative `pos` counts from the end.
fn part(value: &Bytes, pos: i64, len: u64) -> Result<Bytes, Failure> {
    let outside = || Failure::OutOfRange { pos, len, value_len: value.len() };
    let distance = usize::try_from(pos.unsigned_abs()).map_err(|_| outside())?;
    let start = if pos < 0 { value.len().checked_sub(distance) } else { Some(distance) };
    let start = start.ok_or_else(outside)?;
    let end = usize::try_from(len).ok().and_then(|len| start.checked_add(len));
    let end = end.filter(|&end| end <= value.len()).ok_or_else(outside)?;
    Ok(value.slice(start..end))
}

/// Finds the first occurrence of `needle` in `haystack`; an empty needle is at 0. It takes linear time for all inputs.
/// A simple search could take hours on two values of 8 MiB.
fn leftmost(haystack: &[u8], needle: &[u8]) -> Option<usize> {
    memchr::memmem::find(haystack, needle)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_lies_inside_the_value() {
        let value = Bytes::from("hello");
        let taken = |pos, len| part(&value, pos, len).ok();
        for (pos, len, expected) in [
            (0, 5, "hello"),
            (0, 0, ""),
            (1, 3, "ell"),
            (4, 1, "o"),
            (5, 0, ""),
            (-1, 1, "o"),
            (-1, 0, ""),
            (-5, 5, "hello"),
            (-3, 2, "ll"),
        ] {
            assert_eq!(taken(pos, len).as_deref(), Some(expected.as_bytes()), "{pos} {len}");
        }
        for (pos, len) in
            [(0, 6), (5, 1), (6, 0), (-1, 2), (-6, 1), (-6, 0), (i64::MIN, 0), (i64::MAX, 1), (1, u64::MAX)]
        {
            assert_eq!(taken(pos, len), None, "{pos} {len}");
        }
        assert_eq!(
            part(&value, -6, 1).unwrap_err().to_string(),
            "POS -6, LEN 1 is not inside the value, which has 5 bytes"
        );
    }

    #[test]
    fn the_leftmost_match_is_the_one_a_comparison_at_every_place_finds() {
        let word = |bits: usize, len: usize| (0..len).map(|i| b'a' + u8::from(bits >> i & 1 == 1)).collect();
        let words = |len: usize| (0..1 << len).map(move |bits| word(bits, len));
        for haystack in (0..=7).flat_map(words) {
            let haystack: Vec<u8> = haystack;
            for needle in (0..=4).flat_map(words) {
                let needle: Vec<u8> = needle;
                let starts = haystack.len() + 1;
                let expected = (0..starts).find(|&offset| haystack[offset..].starts_with(&needle));
                assert_eq!(leftmost(&haystack, &needle), expected, "{haystack:?} {needle:?}");
            }
        }
    }

    #[test]
    fn a_search_that_nearly_matches_everywhere_is_quick() {
        let haystack = vec![b'a'; 4 << 20];
        let mut needle = vec![b'a'; 2 << 20];
        needle.push(b'b');
        assert_eq!(leftmost(&haystack, &needle), None);
    }
}
