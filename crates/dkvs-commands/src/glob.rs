//! Glob patterns for `KEYS` and the scans.
//!
//! `*` matches any bytes, `?` one byte, `[a-c]` one byte of a class, and `[^a]` one byte outside it. A backslash
//! escapes the next byte. Malformed patterns, such as one without its `]`, behave as in Redis.

/// Whether the whole text matches the pattern.
///
/// A mismatch backtracks only to the last `*`, so the time is at most the product of the two lengths.
#[must_use]
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    matches_within(pattern, text, &mut { usize::MAX }) == Some(true)
}

/// Like [`matches()`], but spends one unit of `work_left` for each byte of the pattern that it reads. `None` when that
/// runs out.
pub fn matches_within(pattern: &[u8], text: &[u8], work_left: &mut usize) -> Option<bool> {
    let mut rest = pattern;
    let mut tail = text;
    let mut last_star: Option<(&[u8], &[u8])> = None;
    while !tail.is_empty() {
        let (is_match, after) = match_one(rest, tail[0]);
        *work_left = work_left.checked_sub((rest.len() - after.len()).max(1))?;
        if rest.starts_with(b"*") {
            last_star = Some((after, tail));
            rest = after;
        } else if is_match {
            rest = after;
            tail = &tail[1..];
        } else {
            let Some((after, from)) = last_star else { return Some(false) };
            rest = after;
            tail = &from[1..];
            last_star = Some((after, tail));
        }
    }
    let stars = rest.iter().take(*work_left).take_while(|byte| **byte == b'*').count();
    *work_left = work_left.checked_sub(stars + 1)?;
    Some(stars == rest.len())
}

/// Whether the pattern has no special characters, and so matches only itself.
#[must_use]
pub fn is_plain(pattern: &[u8]) -> bool {
    !pattern.iter().any(|byte| b"*?[\\".contains(byte))
}

/// Matches one byte. Also returns the rest of the pattern.
fn match_one(pattern: &[u8], byte: u8) -> (bool, &[u8]) {
    match pattern {
        [] => (false, pattern),
        [b'?', rest @ ..] => (true, rest),
        [b'[', rest @ ..] => class(rest, byte),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte, rest),
    }
}

/// Matches a byte against the class that follows a `[`. Also returns the pattern after the class.
fn class(pattern: &[u8], byte: u8) -> (bool, &[u8]) {
    let (is_negated, mut rest) = match pattern {
        [b'^', rest @ ..] => (true, rest),
        rest => (false, rest),
    };
    let mut is_in = false;
    loop {
        let is_match;
        (is_match, rest) = match rest {
            [] => return (is_in != is_negated, rest),
            [b'\\', escaped, rest @ ..] => (*escaped == byte, rest),
            [b']', rest @ ..] => return (is_in != is_negated, rest),
            [from, b'-', to, rest @ ..] => ((*from.min(to)..=*from.max(to)).contains(&byte), rest),
            [literal, rest @ ..] => (*literal == byte, rest),
        };
        is_in |= is_match;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_redis() {
        let table: &[(&str, &str, bool)] = &[
            ("*", "anything", true),
            ("a??", "age", true),
            ("a??", "ag", false),
            ("a*", "a", true),
            ("a*b*c", "a--b--b-c", true),
            ("a*b*c", "a--b--b-", false),
            ("**a**", "bab", true),
            ("h[ae]llo", "hello", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-c]", "hb", true),
            ("h[c-a]", "hb", true),
            ("h[a-c]", "hd", false),
            ("[]", "a", false),
            ("[", "a", false),
            ("[a", "a", true),
            ("[\\]]", "]", true),
            ("\\*", "*", true),
            ("\\*", "a", false),
            ("a\\", "a\\", true),
            ("", "a", false),
            ("*:session:*", "app:session:1", true),
        ];
        for (pattern, text, expected) in table {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), *expected, "{pattern} {text}");
        }
    }

    #[test]
    fn a_hostile_pattern_takes_no_longer_than_both_lengths_multiplied() {
        let pattern = "a*".repeat(2_000) + "b";
        let (pattern, text) = (pattern.as_bytes(), "a".repeat(30_000));
        assert_eq!(matches_within(pattern, text.as_bytes(), &mut (pattern.len() * text.len())), Some(false));
        assert_eq!(matches_within(pattern, text.as_bytes(), &mut 1_000), None);
    }
}
